//! `skep docker-socket`: chooses whether plain docker commands reach Skep or the Docker Engine.
//! `agent/docker/src/socket/takeover.rs` moves the socket.

use clap::Subcommand;
use skep_client::output::Output;
use skep_docker::socket::takeover;
use skep_host::docker_socket::{DEFAULT_SOCKET, is_taken};

use super::json;

#[derive(Debug, Subcommand)]
pub enum DockerSocketCommand {
    /// Move the Docker Engine's socket, and take /var/run/docker.sock. Containers keep running
    On,
    /// Give the Docker Engine its socket back. Containers keep running
    Off,
    /// Show whether /var/run/docker.sock belongs to Skep or to the Docker Engine
    Status(Output),
}

/// # Errors
/// Fails if the socket cannot be moved on this host.
pub async fn run(command: DockerSocketCommand) -> anyhow::Result<()> {
    match command {
        DockerSocketCommand::On => takeover::take().await,
        DockerSocketCommand::Off => takeover::release().await,
        DockerSocketCommand::Status(output) => {
            let is_on = is_taken();
            let owner = if is_on { "Skep" } else { "the Docker Engine" };
            output.format.print(json::Switch { on: is_on }, || {
                format!("{DEFAULT_SOCKET} belongs to {owner}")
            })
        }
    }
}
