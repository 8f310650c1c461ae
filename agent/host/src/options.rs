//! The options of `skep agent`, with their defaults. `config.rs` reads the same options from the
//! configuration file.

use std::path::PathBuf;

use skep_ebpf_loader::{Hook, MAX_FLOWS, MIN_FLOWS};
use skep_model::api::setting::Setting;
use skep_model::feature_level;
use skep_process::logging::LogOptions;

pub const DEFAULT_STATE_DIR: &str = "/var/lib/skep";
pub const DEFAULT_SOCKET: &str = "/run/skep/docker.sock";

#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Directory for this node's persistent state
    #[arg(long, env = "SKEP_STATE_DIR", default_value = DEFAULT_STATE_DIR)]
    pub state_dir: PathBuf,
    /// In-memory directory for data that must not outlive a reboot: secrets and configs of running tasks
    #[arg(long, env = "SKEP_RUN_DIR", default_value = "/run/skep")]
    pub run_dir: PathBuf,
    /// Socket of Skep's own Docker API
    #[arg(long, env = "SKEP_SOCKET", default_value = DEFAULT_SOCKET)]
    pub socket: PathBuf,
    /// Socket of this node's Docker Engine [default: /var/run/docker.sock, or where `skep docker-socket on`
    /// moved it]
    #[arg(long, env = "SKEP_DOCKER_SOCKET")]
    pub docker_socket: Option<PathBuf>,
    /// Directory where the Docker Engine looks for network drivers
    #[arg(long, env = "SKEP_PLUGIN_DIR", default_value = "/run/docker/plugins")]
    pub plugin_dir: PathBuf,
    /// Directory for pinned programs and maps; its file system becomes a bpffs
    #[arg(long, env = "SKEP_PIN_DIR", default_value = "/sys/fs/bpf/skep")]
    pub pin_dir: PathBuf,
    /// How eBPF programs are attached to interfaces
    #[arg(long, env = "SKEP_ATTACH", value_enum, default_value_t = Attach::Auto)]
    pub attach: Attach,
    /// Whether packets between nodes may bypass the host's network stack and firewall
    #[arg(long, value_name = "BOOL", env = "SKEP_FAST_PATH", action = clap::ArgAction::Set, default_value_t = true)]
    pub fast_path: bool,
    /// Whether new connections to the routing mesh pass the host's firewall
    #[arg(long, env = "SKEP_MESH_FIREWALL", value_enum, default_value_t = MeshFirewall::Auto)]
    pub mesh_firewall: MeshFirewall,
    /// Whether this node keeps a history of who talked to whom
    #[arg(long, value_name = "BOOL", env = "SKEP_FLOW_HISTORY", action = clap::ArgAction::Set, default_value_t = true)]
    pub flow_history: bool,
    /// Max number of established connections on this node, from its next reboot on
    #[arg(long, value_name = "NUMBER", env = "SKEP_MAX_CONNECTIONS", value_parser = clap::value_parser!(u32).range(i64::from(MIN_FLOWS)..=i64::from(MAX_FLOWS)))]
    pub max_connections: Option<u32>,
    /// Program that moves floating IPs through a cloud provider's API, e.g. /usr/share/skep/hooks/hetzner
    #[arg(long, value_name = "COMMAND", env = "SKEP_FLOATING_IP_HOOK")]
    pub floating_ip_hook: Option<PathBuf>,
    /// The newest feature level that this agent claims to support. Only for tests: a later release defines
    /// the next level differently
    #[arg(long, env = "SKEP_NEWEST_LEVEL", hide = true, default_value_t = feature_level::LATEST, value_parser = clap::value_parser!(u32).range(1..=i64::from(feature_level::TEST_ONLY)))]
    pub newest_level: u32,
    #[command(flatten)]
    pub log: LogOptions,
    /// All options with their origin, for `skep config`
    #[arg(skip)]
    pub settings: Vec<Setting>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum MeshFirewall {
    /// If the host has rules that could refuse them
    Auto,
    /// Always
    #[value(name = "true")]
    On,
    /// Never
    #[value(name = "false")]
    Off,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Attach {
    /// Use tcx links if the kernel has them (6.6 and later), otherwise clsact filters
    Auto,
    /// Use clsact filters on any kernel
    Clsact,
}

impl Attach {
    /// How eBPF programs are attached to this host's interfaces.
    pub fn hook(self) -> Hook {
        match self {
            Attach::Auto => skep_ebpf_loader::kernel_hook(),
            Attach::Clsact => Hook::Clsact,
        }
    }
}
