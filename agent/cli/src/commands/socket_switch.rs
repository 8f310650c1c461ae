//! `skep docker-socket`: chooses whether plain docker commands reach Skep or the Docker Engine.
//! `agent/docker/src/socket/takeover.rs` moves the socket.

use clap::Subcommand;
use skep_client::output::Output;
use skep_client::prompt::confirm;
use skep_docker::socket::restart::Consent;
use skep_docker::socket::{live_restore_switch, takeover};
use skep_host::docker_socket::{DEFAULT_SOCKET, is_taken};

use super::json;

#[derive(Debug, Subcommand)]
pub enum DockerSocketCommand {
    /// Move the Docker Engine's socket, and take /var/run/docker.sock. Restarts Docker
    On(RestartOptions),
    /// Give the Docker Engine its socket back. Restarts Docker
    Off(RestartOptions),
    /// Turn live-restore off if the running Engine is too old for it; run by the package
    #[command(hide = true)]
    Update,
    /// Show whether /var/run/docker.sock belongs to Skep or to the Docker Engine
    Status(Output),
}

#[derive(Debug, clap::Args)]
pub struct RestartOptions {
    /// Do not ask before a container that runs with --rm is deleted
    #[arg(short, long)]
    yes: bool,
    /// Fail if the restart would disturb a container, as it does before Docker 26
    #[arg(long, conflicts_with = "yes")]
    keep_containers: bool,
}

impl RestartOptions {
    fn consent(&self) -> Consent {
        match self {
            RestartOptions { yes: true, .. } => Consent::Given,
            RestartOptions {
                keep_containers: true,
                ..
            } => Consent::Withheld,
            _ => Consent::Ask(|question| confirm(false, question)),
        }
    }
}

/// # Errors
/// Fails if the socket cannot be moved on this host.
pub async fn run(command: DockerSocketCommand) -> anyhow::Result<()> {
    match command {
        DockerSocketCommand::On(options) => takeover::take(options.consent()).await,
        DockerSocketCommand::Off(options) => takeover::release(options.consent()).await,
        DockerSocketCommand::Update => live_restore_switch::update_running().await,
        DockerSocketCommand::Status(output) => {
            let is_on = is_taken();
            let owner = if is_on { "Skep" } else { "the Docker Engine" };
            output.format.print(json::Switch { on: is_on }, || {
                format!("{DEFAULT_SOCKET} belongs to {owner}")
            })
        }
    }
}
