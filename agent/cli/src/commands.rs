//! Defines the subcommands of `skep` and their help texts. The options of `skep agent` are in
//! `agent/host/src/options.rs`. The options of `skep ingress`, `swarm` and `upgrade` are in `commands/`.
//! `commands/tables.rs` prints the tables.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use skep_host::config::ConfigFile;
use skep_host::logging::LogOptions;
use skep_host::options;
use skep_host::say_error;

pub mod alert;
pub mod backup;
pub mod config;
pub mod cron;
pub mod dashboard;
pub mod dns;
pub mod explain;
pub mod flows;
pub mod forward;
pub mod gateway;
pub mod ingress;
pub mod licences;
pub mod man_pages;
pub mod metrics;
pub mod network_test;
mod objects;
pub mod ps;
pub mod restore;
pub mod stack;
pub mod stats;
pub mod status;
pub mod swarm;
mod tables;
mod token;
pub mod upgrade;
pub mod volume;

use skep_client::output::Output;

/// Docker Swarm mode on an eBPF data plane.
#[derive(Debug, Parser)]
#[command(name = "skep", version, about)]
pub struct Cli {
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
    /// Make Docker stop all containers when the host shuts down; started by systemd
    #[command(hide = true)]
    Shutdown,
    /// Take this node out of its swarm and remove what Skep made here; run by the package
    #[command(hide = true)]
    Uninstall {
        /// Only save what a later run needs
        #[arg(long)]
        keep: bool,
        #[command(flatten)]
        agent: options::Options,
    },
    /// Let plain docker commands reach Skep, without DOCKER_HOST (as root)
    DockerSocket {
        #[command(subcommand)]
        command: DockerSocketCommand,
    },
    /// Show whether the swarm works, and what is wrong
    Status(status::Options),
    /// Say why a task waits or failed, and what a service lacks
    Explain(explain::Options),
    /// List the containers of the swarm's tasks on all nodes (docker ps lists those of one node)
    Ps(ps::Options),
    /// Show CPU, memory and traffic of the swarm's tasks on all nodes (docker stats shows those of one node)
    Stats(stats::Options),
    /// List, move, back up and restore the volumes of all nodes (docker volume covers one node)
    Volume {
        #[command(subcommand)]
        command: volume::VolumeCommand,
    },
    /// Write a stack file from the running services (docker stack has the other commands)
    Stack {
        #[command(subcommand)]
        command: stack::StackCommand,
    },
    /// Show who talks to whom, and which packets are dropped and why
    Flows(flows::Options),
    /// Forward local ports to a task on any node
    Forward(forward::Options),
    /// Check this node for problems that stop or slow it, and suggest fixes (as root)
    Doctor(skep_doctor::Options),
    /// Show the agent's settings and where each comes from, and check the configuration file
    Config(Output),
    /// List the third-party components of this program, with their licences and sources
    Licences(Output),
    /// Write man pages and completions for a package
    #[command(hide = true)]
    Manuals {
        /// Directory to use in place of /usr/share
        share: PathBuf,
    },
    /// Inspect this node's data plane
    Net {
        #[command(subcommand)]
        command: NetCommand,
    },
    /// Test the swarm with temporary containers
    Test {
        #[command(subcommand)]
        command: network_test::TestCommand,
    },
    /// Settings of the swarm that the docker CLI has no option for
    Swarm {
        #[command(subcommand)]
        command: swarm::SwarmCommand,
    },
    /// Save the swarm to an encrypted file: services, networks, secrets, configs and nodes, but not the data
    /// of volumes
    Backup(backup::Options),
    /// Restore a swarm from a backup, with this host as its only manager
    Restore(restore::Options),
    /// Migrate a swarm from Docker's Swarm mode to Skep, even from the files of a dead swarm
    Migrate {
        #[command(subcommand)]
        command: skep_migrate::engine::MigrateCommand,
    },
    /// Finish an upgrade of the swarm to a new version of Skep
    Upgrade {
        #[command(subcommand)]
        command: upgrade::UpgradeCommand,
    },
    /// Route HTTP and HTTPS on every node, configured by service labels
    Gateway {
        #[command(subcommand)]
        command: gateway::GatewayCommand,
    },
    /// Services that run on a schedule (label skep.cron.schedule)
    Cron {
        #[command(subcommand)]
        command: cron::CronCommand,
    },
    /// Show or set where Prometheus metrics of all nodes and services are served
    Metrics(metrics::Options),
    /// Serve DNS names of services to clients outside the swarm
    Dns {
        #[command(subcommand)]
        command: dns::DnsCommand,
    },
    /// Send alerts to a webhook (Slack, Mattermost, your own) when something is wrong in the swarm
    Alert {
        #[command(subcommand)]
        command: alert::AlertCommand,
    },
    /// Print a link to the dashboard, which shows the swarm in a browser
    Ui(dashboard::Options),
    /// Manage floating IPs, which fail over to another node when their node dies
    Ingress {
        #[command(subcommand)]
        command: ingress::IngressCommand,
    },
}

/// Parses the command line. Missing options come from the environment, the configuration file, or a default.
///
/// # Errors
/// The command is `agent` and the configuration file is invalid. The agent's helper processes and all other
/// commands fall back to the defaults.
pub fn parse() -> anyhow::Result<Cli> {
    let file = ConfigFile::read();
    let command = match &file {
        Ok(file) => file.apply_defaults(Cli::command()),
        Err(_) => Cli::command(),
    };
    let matches = command.get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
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

#[derive(Debug, Subcommand)]
pub enum DockerSocketCommand {
    /// Move the Docker Engine's socket, and take /var/run/docker.sock. Containers keep running
    Take,
    /// Give the Docker Engine its socket back. Containers keep running
    Release,
}

#[derive(Debug, Subcommand)]
pub enum NetCommand {
    /// Packets dropped so far, by reason
    Drops(Output),
    /// How full the flow tables are
    Flows(Output),
    /// The nodes that this one encrypts for, and its own WireGuard keys
    Tunnel(Output),
    /// Replace this node's WireGuard keys now, and wait until every node uses the new ones
    Rekey,
}

/// Runs `skep net`.
///
/// # Errors
/// The agent cannot be reached, or rejects the request.
pub async fn net(command: NetCommand) -> anyhow::Result<()> {
    match command {
        NetCommand::Drops(Output { output }) => {
            output.print(&skep_client::get("/skep/net/drops").await?, tables::drops)
        }
        NetCommand::Flows(Output { output }) => {
            output.print(&skep_client::get("/skep/net/flows").await?, tables::flows)
        }
        NetCommand::Tunnel(Output { output }) => {
            output.print(&skep_client::get("/skep/net/tunnel").await?, tables::tunnel)
        }
        NetCommand::Rekey => swarm::rekey().await,
    }
}

#[cfg(test)]
fn from_json<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).unwrap()
}
