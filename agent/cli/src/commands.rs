//! Defines the top-level subcommands of `skep`, and parses the command line. Each command's options are in
//! its file in `commands/`, and those of `skep agent` in `agent/host/src/options.rs`. `commands/help.rs` has
//! the groups and examples of `--help`. `commands/tests/grammar.rs` checks the rules that every command
//! follows.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use skep_client::endpoint::{Endpoint, HostOptions};
use skep_client::output::Output;
use skep_host::config::ConfigFile;
use skep_host::options;
use skep_host::say_error;
use skep_process::logging::LogOptions;

pub mod alert;
pub mod backup;
pub mod config;
pub mod cron;
pub mod dashboard;
mod direct_paths;
pub mod dns;
pub mod drain;
mod experimental;
pub mod explain;
pub mod floating_ip;
pub mod flows;
pub mod gateway;
mod help;
pub mod ingress;
pub mod install;
mod join_token;
pub mod json;
mod labeled_secrets;
pub mod licences;
pub mod man_pages;
pub mod metrics;
pub mod migrate;
pub mod net;
mod network_egress;
mod network_policy;
pub mod network_test;
pub mod port_forward;
pub mod ps;
pub mod restore;
pub mod secret_versions;
mod service_lookup;
pub mod silence;
pub mod socket_switch;
pub mod stack;
pub mod stats;
pub mod status;
mod suggestions;
pub mod swarm;
mod tables;
#[cfg(test)]
mod tests;
pub mod upgrade;
pub mod version;
pub mod volume;

/// Docker Swarm mode on an eBPF data plane.
#[derive(Debug, Parser)]
#[command(name = "skep", version = skep_common::version::get(), about)]
pub struct Cli {
    #[command(flatten)]
    host: HostOptions,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the node agent (as root, usually by systemd)
    Agent(options::Options),
    /// Run a user-space WireGuard device; started by the agent if the kernel has no WireGuard
    #[command(hide = true)]
    Tunnel {
        /// Source address for packets to other nodes
        #[arg(long)]
        address: IpAddr,
        /// Socket for configuring keys and peers
        #[arg(long)]
        control: PathBuf,
        #[command(flatten)]
        log: LogOptions,
    },
    /// Serve the socket that plain docker commands use; started by systemd
    #[command(hide = true)]
    Relay {
        /// Socket of the agent
        #[arg(long, env = "SKEP_SOCKET", default_value = options::DEFAULT_SOCKET)]
        socket: PathBuf,
        #[command(flatten)]
        log: LogOptions,
    },
    /// Prepare a start of Docker; started by systemd
    #[command(hide = true)]
    BeforeDocker(options::Options),
    /// End all containers when Docker is stopped; started by systemd
    #[command(hide = true)]
    Shutdown(options::Options),
    /// End all containers when Docker is stopped after it has failed; started by systemd
    #[command(hide = true)]
    StopSurvivors(options::Options),
    /// Take this node out of its swarm and remove what Skep created here; run by the package
    #[command(hide = true)]
    Uninstall {
        /// Only save what a later run needs
        #[arg(long)]
        keep: bool,
        #[command(flatten)]
        agent: options::Options,
    },
    /// Install the programs that cargo built as a systemd service (as root)
    Install(install::Options),
    /// Let docker commands reach Skep without DOCKER_HOST (as root)
    DockerSocket {
        #[command(subcommand)]
        command: socket_switch::DockerSocketCommand,
    },
    /// Show whether the swarm works, and what is wrong
    Status(status::Options),
    /// Explain why a task is pending or failed, and what a service lacks
    Explain(explain::Options),
    /// List the containers of tasks on all nodes
    Ps(ps::Options),
    /// Show CPU, memory and traffic of tasks on all nodes
    Stats(stats::Options),
    /// List, move, back up and restore the volumes of all nodes
    Volume {
        #[command(subcommand)]
        command: volume::VolumeCommand,
    },
    /// Deploy a Compose project, roll it back, or export a running stack
    Stack {
        #[command(subcommand)]
        command: stack::StackCommand,
    },
    /// Show who talks to whom, and which packets are dropped and why
    Flows(flows::Options),
    /// Forward local ports to a task on any node
    Forward(port_forward::Options),
    /// Check this host for problems, and suggest fixes (as root)
    Doctor(skep_doctor::Options),
    /// Show the agent's settings, and check the configuration file
    Config(Output),
    /// List third-party components with their licences and sources
    Licences(Output),
    /// Write man pages and completions for a package
    #[command(hide = true)]
    Manuals {
        /// Directory to use instead of /usr/share
        share: PathBuf,
    },
    /// Isolate networks, and inspect this node's data plane
    Net {
        #[command(subcommand)]
        command: net::NetCommand,
    },
    /// Test the swarm with temporary containers
    Test {
        #[command(subcommand)]
        command: network_test::TestCommand,
    },
    /// Manage swarm settings that the docker CLI has no option for
    Swarm {
        #[command(subcommand)]
        command: swarm::SwarmCommand,
    },
    /// Drain a node, and wait until its tasks run elsewhere
    Drain(drain::Options),
    /// Save the swarm's state (not its volumes) to an encrypted file
    Backup(backup::Options),
    /// Restore a swarm from a backup, with this host as its only manager
    Restore(restore::Options),
    /// Migrate a running or a dead swarm from Docker's Swarm mode
    Migrate {
        #[command(subcommand)]
        command: skep_migrate_common::command::MigrateCommand,
    },
    /// Finish an upgrade of the swarm to a new version of Skep
    Upgrade {
        #[command(subcommand)]
        command: upgrade::UpgradeCommand,
    },
    /// Route HTTP and HTTPS to services by their labels
    Gateway {
        #[command(subcommand)]
        command: gateway::GatewayCommand,
    },
    /// Manage services that run on a schedule (label skep.cron.schedule)
    Cron {
        #[command(subcommand)]
        command: cron::CronCommand,
    },
    /// Replace or revoke the content of a secret or config
    Secret {
        #[command(subcommand)]
        command: secret_versions::SecretCommand,
    },
    /// Serve metrics for Prometheus
    Metrics {
        #[command(subcommand)]
        command: metrics::MetricsCommand,
    },
    /// Serve DNS names of services to clients outside the swarm
    Dns {
        #[command(subcommand)]
        command: dns::DnsCommand,
    },
    /// Send alerts to a webhook, such as Slack or Mattermost
    Alert {
        #[command(subcommand)]
        command: alert::AlertCommand,
    },
    /// Keep a known problem out of the swarm's health and alerts
    Silence {
        #[command(subcommand)]
        command: silence::SilenceCommand,
    },
    /// Serve the web dashboard, and print links to it
    Ui {
        #[command(subcommand)]
        command: dashboard::UiCommand,
    },
    /// Manage floating IPs, which move when their node dies
    FloatingIp {
        #[command(subcommand)]
        command: floating_ip::FloatingIpCommand,
    },
    /// Show the versions of this program, the agent and its Docker Engine
    Version(Output),
    /// Choose which clients may connect to published ports
    Ingress {
        #[command(subcommand)]
        command: ingress::IngressCommand,
    },
}

/// The definition of the command line, with Docker's aliases and the groups and examples of `--help`.
pub fn command() -> clap::Command {
    help::decorate(experimental::mark(add_aliases(Cli::command()), "skep"))
}

/// Accepts `list` for `ls` and `remove` for `rm`, as the docker CLI does.
fn add_aliases(command: clap::Command) -> clap::Command {
    let command = command.mut_subcommands(add_aliases);
    match command.get_name() {
        "ls" => command.visible_alias("list"),
        "rm" => command.visible_alias("remove"),
        _ => command,
    }
}

/// Parses the command line. Missing options come from the environment, the configuration file, or a default.
///
/// # Errors
/// Fails if the user typed a command of the docker CLI, or if the command cannot work on the selected host.
/// `skep agent` also fails if the configuration file is invalid. All other commands ignore an invalid file,
/// and use the defaults.
pub fn parse() -> anyhow::Result<Cli> {
    let file = ConfigFile::read();
    let mut command = match &file {
        Ok(file) => file.apply_defaults(command()),
        Err(_) => command(),
    };
    let matches = match command.try_get_matches_from_mut(std::env::args_os()) {
        Ok(matches) => matches,
        Err(error) => {
            let is_unknown = matches!(
                error.kind(),
                ErrorKind::InvalidSubcommand | ErrorKind::UnknownArgument
            );
            let words = std::env::args_os().skip(1);
            let words: Vec<String> = words.map(|word| word.to_string_lossy().into_owned()).collect();
            match help::docker_command(&words).filter(|_| is_unknown) {
                Some(docker) => {
                    bail!("use '{docker}': the docker CLI manages the swarm, and skep adds what it lacks")
                }
                None => error.exit(),
            }
        }
    };
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    select_host(&cli, is_hidden(&command, &matches))?;
    match (&mut cli.command, file) {
        (Command::Agent(options), file) => {
            let agent = matches.subcommand_matches("agent");
            options.settings = agent
                .map(|agent| file.map(|file| file.settings(agent)))
                .transpose()?
                .unwrap_or_default();
        }
        (Command::Relay { .. } | Command::Tunnel { .. }, Err(error)) => {
            say_error!("{error:#}\nthe defaults are used");
        }
        _ => {}
    }
    Ok(cli)
}

fn is_hidden(command: &clap::Command, matches: &ArgMatches) -> bool {
    let chosen = matches.subcommand();
    let chosen = chosen.and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    chosen.is_some_and(|(command, matches)| command.is_hide_set() || is_hidden(command, matches))
}

/// Selects the agent that this process sends its requests to. Fails if that agent is remote and the command
/// needs this host's files or services. `skep agent` and the hidden commands ignore Docker's contexts,
/// because programs start them, not users.
fn select_host(cli: &Cli, is_hidden: bool) -> anyhow::Result<()> {
    if is_hidden || matches!(cli.command, Command::Agent(_)) {
        ensure!(
            cli.host.host.is_none() && cli.host.context.is_none(),
            "this command works only on this host: omit --host and --context"
        );
        return Ok(());
    }
    cli.host.clone().select();
    let is_local = matches!(
        cli.command,
        Command::Config(_)
            | Command::DockerSocket { .. }
            | Command::Doctor(_)
            | Command::Install(_)
            | Command::Migrate { .. }
            | Command::Test { .. }
            | Command::Volume {
                command: volume::VolumeCommand::Replication {
                    command: volume::ReplicationCommand::Unpack(_)
                }
            }
    );
    if is_local {
        let endpoint = Endpoint::current()?;
        ensure!(
            !endpoint.is_remote(),
            "this command works only on the host where it runs, but {endpoint} is selected. Run it there, or select this host with 'skep -H unix://{}'",
            options::DEFAULT_SOCKET
        );
    }
    Ok(())
}

#[cfg(test)]
fn from_json<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).unwrap()
}
