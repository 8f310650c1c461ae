//! Steps that the `skep migrate` commands share. The commands read the old swarm's files, using that swarm's
//! unlock key, and ask the user for confirmation. They then pass the translated swarm to the agent, which
//! restores it like a backup.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use skep_client::prompt::{confirm, prompt_hidden};
use skep_client::restore;
use skep_common::disk;
use skep_docker::engine::Engine;
use skep_docker::socket::takeover;
use skep_host::docker_socket::engine_socket;
use skep_host::io::firewall::{ip6tables_save, iptables_save, run};
use skep_host::io::system::hostname;
use skep_host::{say, say_error};
use skep_manager::{Clock, new_keys};
use skep_model::Node;
use skep_model::id::object_id;
use skep_model::restore::AddressOptions;
use skep_orchestrator::backup::{Backup, BackupKey};

use super::engine_api::EngineApi;
use crate::core::decrypt::KeyError;
use crate::core::firewall::{AllowRule, HostRules, Listings};
use crate::core::inventory::HostVolumes;
use crate::core::loss_notes::Loss;
use crate::core::plan;
use crate::core::store::{Store, StoreError, UnconfirmedPolicy};
use crate::core::swarmkit::OldSwarm;
use crate::core::translate::{TranslateOptions, Translation, translate};
use crate::io::swarm_dir;

/// The file that stores the path of Docker's data root while `skep migrate` has Docker stopped. The file need
/// not survive a reboot, because Docker then runs again.
const DATA_ROOT_FILE: &str = "/run/skep-migrate.data-root";

#[derive(Clone, Debug, clap::Args)]
pub struct SourceOptions {
    /// Read the unlock key of a swarm with autolock from this file, instead of from standard input
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Also include the last changes, which a majority of the old managers may not have confirmed
    #[arg(long)]
    with_unconfirmed: bool,
    /// Who may connect to published ports, overriding the rules in DOCKER-USER: `all`, or networks separated
    /// by commas. Can be repeated
    #[arg(long, value_name = "[SERVICE=]NETWORKS")]
    allow: Vec<AllowRule>,
}

impl SourceOptions {
    /// Returns options that also read the swarm's last, possibly unconfirmed change. The old manager would
    /// also apply that change when it restarts.
    pub fn newest(key_file: Option<PathBuf>) -> SourceOptions {
        SourceOptions {
            key_file,
            with_unconfirmed: true,
            allow: Vec::new(),
        }
    }
}

#[derive(Debug, clap::Args)]
pub struct ConsentOptions {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub yes: bool,
    /// Continue although the plan lists these kinds of loss, such as `containers,jobs`. The plan shows the
    /// kinds in brackets
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    pub accept_loss: Vec<Loss>,
}

/// The `swarm` directory of this host's Docker Engine.
pub async fn docker_swarm_dir() -> PathBuf {
    let root = match Engine::new(engine_socket(None)).info().await {
        Ok(info) => info.data_root,
        Err(_) => {
            std::fs::read_to_string(DATA_ROOT_FILE).map_or_else(|_| takeover::data_root(), PathBuf::from)
        }
    };
    root.join("swarm")
}

/// Saves the path of Docker's data root. Call this before stopping Docker, because a stopped Engine cannot be
/// queried. Reading daemon.json is not enough, because the path may be set with `dockerd --data-root`.
pub async fn remember_data_root() -> anyhow::Result<()> {
    let root = Engine::new(engine_socket(None)).info().await?.data_root;
    disk::replace_unsynced(Path::new(DATA_ROOT_FILE), root.as_os_str().as_encoded_bytes())
        .with_context(|| format!("write {DATA_ROOT_FILE}"))
}

/// Whether an Engine with this `swarm` directory starts in Swarm mode.
pub fn is_in_docker_swarm(swarm_dir: &Path) -> bool {
    swarm_dir.join("docker-state.json").exists()
}

/// The allow rules, firewalls and volumes of all hosts. A multi-host migration persists them, because a host
/// can lose its firewall rules in a restart.
#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct TranslationInputs {
    pub allow: Vec<AllowRule>,
    /// The result of [`host_rules`] on each host.
    pub firewalls: Vec<HostRules>,
    pub volumes: HostVolumes,
}

/// Reads this host's firewall and routes.
pub async fn host_rules() -> anyhow::Result<HostRules> {
    let listings = async |filters: Vec<String>, family: &str| {
        let routes = run("ip", &[family, "-oneline", "route", "show", "table", "all"]).await?;
        let routes = routes.context("the command ip is missing: install iproute2")?;
        anyhow::Ok(Listings { filters, routes })
    };
    // A kernel without IPv6 has neither its rules nor its routes.
    let v6 = match Path::new("/proc/net/if_inet6").exists() {
        true => listings(ip6tables_save().await?, "-6").await?,
        false => Listings::default(),
    };
    Ok(HostRules {
        host: hostname()?,
        v4: listings(iptables_save().await?, "-4").await?,
        v6,
        nat: run("iptables-save", &["-t", "nat"]).await?.unwrap_or_default(),
        dockerd_flags: dockerd_flags()
            .context("read the command line of dockerd")?
            .into_iter()
            .collect(),
    })
}

/// Returns the names of dockerd's command-line options, or nothing if dockerd is not running. Values are
/// omitted, because they may contain passwords.
fn dockerd_flags() -> std::io::Result<Vec<String>> {
    let read = |path: &str| skep_common::default_if_not_found(std::fs::read_to_string(path));
    let Ok(pid) = read("/var/run/docker.pid")?.trim().parse::<u32>() else {
        return Ok(Vec::new());
    };
    let command = read(&format!("/proc/{pid}/cmdline"))?;
    let names = command
        .split('\0')
        .filter_map(|argument| argument.split('=').next());
    Ok(names
        .filter(|name| name.starts_with("--"))
        .map(String::from)
        .collect())
}

#[derive(Clone)]
pub struct SwarmReader {
    /// Set while a running swarm is migrated host by host.
    is_following: bool,
    /// Set if the swarm is known to have a leader.
    has_leader: bool,
    source: SourceOptions,
    /// The cached unlock key, so that the user is prompted only once.
    unlock_key: Option<String>,
    /// The firewalls whose rules in `DOCKER-USER` become allow lists. Initially only this host's.
    firewalls: Vec<HostRules>,
    volumes: HostVolumes,
}

impl SwarmReader {
    pub async fn new(source: SourceOptions) -> anyhow::Result<SwarmReader> {
        ensure!(
            nix::unistd::geteuid().is_root(),
            "only root can read the old swarm and the firewall: use sudo"
        );
        let read = |path: &PathBuf| {
            std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
        };
        Ok(SwarmReader {
            unlock_key: source.key_file.as_ref().map(read).transpose()?,
            firewalls: vec![host_rules().await?],
            volumes: HostVolumes::new(),
            is_following: false,
            has_leader: false,
            source,
        })
    }

    /// Switches to reading a running swarm whose services are being migrated one by one. Adds the user's
    /// `--allow` options to `choices`, and returns the result.
    pub fn follow(&mut self, mut choices: TranslationInputs) -> TranslationInputs {
        choices
            .allow
            .retain(|earlier| !self.source.allow.contains(earlier));
        choices.allow.append(&mut self.source.allow);
        self.source.allow.clone_from(&choices.allow);
        self.firewalls.clone_from(&choices.firewalls);
        self.volumes.clone_from(&choices.volumes);
        self.is_following = true;
        choices
    }

    /// Records whether this host's Docker swarm has a leader. If so, the swarm's last change will be
    /// committed. The files alone cannot show that.
    pub async fn detect_leader(&mut self, swarm_dir: &Path) {
        self.has_leader =
            is_in_docker_swarm(swarm_dir) && EngineApi(&engine_socket(None)).get("/nodes").await.is_ok();
    }

    pub fn read(&mut self, path: &Path) -> anyhow::Result<OldSwarm> {
        say_error!("reading {}", path.display());
        self.read_quietly(path)
    }

    pub fn read_quietly(&mut self, path: &Path) -> anyhow::Result<OldSwarm> {
        let files = swarm_dir::read(path)?;
        let unconfirmed = match self.source.with_unconfirmed {
            _ if self.is_following || self.has_leader => UnconfirmedPolicy::Trust,
            true => UnconfirmedPolicy::Apply,
            false => UnconfirmedPolicy::Skip,
        };
        let mut store = Store::read(&files, self.unlock_key.as_deref(), unconfirmed);
        if let Err(StoreError::Key(KeyError::Locked)) = store {
            let key = prompt_hidden("This swarm locks its managers. Enter its unlock key (SWMKEY-1-...):")?;
            ensure!(
                !key.is_empty(),
                "{}: enter it, or use --key-file",
                KeyError::Locked
            );
            store = Store::read(&files, Some(self.unlock_key.insert(key).as_str()), unconfirmed);
        }
        Ok(OldSwarm::read(
            &store.with_context(|| path.display().to_string())?,
        ))
    }

    /// Translates the old swarm. `local_node` is this host's node in that swarm.
    pub fn translate(&self, old: &OldSwarm, local_node: Option<&Node>) -> anyhow::Result<Translation> {
        let mut allowed = self.source.allow.clone();
        if self.is_following {
            let exists = |name: &String| old.services.iter().any(|service| service.spec.name == *name);
            allowed.retain(|allowed| allowed.service.as_ref().is_none_or(exists));
        }
        let options = TranslateOptions {
            keys: new_keys()?,
            node_id: local_node.map_or_else(|| object_id(rand::random()).into(), |node| node.id.clone()),
            allowed,
            firewalls: self.firewalls.clone(),
            volumes: self.volumes.clone(),
            now: Clock::default().now(),
        };
        Ok(translate(old, &options)?)
    }

    pub fn plan(&self, old: &OldSwarm, translated: &Translation) -> String {
        plan::render(old, translated)
    }

    /// Shows the plan, and fails unless the user has agreed to all of it.
    pub fn confirm_plan(
        &self,
        old: &OldSwarm,
        translated: &Translation,
        consent: &ConsentOptions,
        prompt: &str,
    ) -> anyhow::Result<()> {
        say!("{}\n", self.plan(old, translated));
        self.check(translated, consent)?;
        confirm(consent.yes, prompt)
    }

    /// Fails if the migration would open ports or lose something, and the options do not allow that.
    pub fn check(&self, translated: &Translation, consent: &ConsentOptions) -> anyhow::Result<()> {
        ensure!(
            translated.firewall.unresolved.is_empty(),
            "Skep cannot translate all rules in DOCKER-USER (the plan lists them as UNRESOLVED): use --allow to specify who may connect"
        );
        Ok(translated.notes.check(&consent.accept_loss)?)
    }
}

/// Makes the agent start the swarm from `backup`. The backup and its key exist only in memory.
pub async fn start_in_skep(backup: &Backup, addresses: AddressOptions) -> anyhow::Result<()> {
    say!("starting the swarm in Skep");
    let key = BackupKey::new(rand::random());
    restore::send(backup.seal(&key, rand::random())?, &key, addresses).await?;
    let cluster = backup.state.cluster.as_ref();
    if cluster.is_some_and(|cluster| !cluster.unlock_key.is_empty()) {
        say!(
            "This swarm still locks its managers. Check that you have the key that `docker swarm unlock-key` shows."
        );
    }
    Ok(())
}
