//! `skep docker-socket on` and `off`. Both restart Docker, and both can be repeated after a failed step.

use std::path::Path;

use skep_common::text_file;
use skep_host::docker_socket::{
    DEFAULT_SOCKET, ENGINE_SOCKET, current_engine_socket, engine_socket, is_taken,
};
use skep_host::io::systemd::is_active;
use skep_host::say;

use super::dockerd_unit::{dockerd_command, is_running_or_starting, settings_file_in};
use super::drop_in::{RELAY_UNIT, RELEASED_DROP_IN, move_engine_socket, restore_engine_socket};
use super::listen_addresses::{TCP_BYPASS_REMEDY, tcp_bypass_warning};
use super::live_restore_switch::{self, Marker};
use super::preconditions::{check_host, check_listen_config, refuse_swarm_mode};
use super::restart::{Consent, Restart};
use crate::engine::Engine;
use crate::swarm_mode_cleanup;

/// Lets plain `docker` commands reach Skep.
///
/// # Errors
/// Fails if `consent` refuses the restart, or if the socket cannot be moved on this host. The changes are then
/// rolled back.
pub async fn take(consent: Consent) -> anyhow::Result<()> {
    if is_taken() && is_active(RELAY_UNIT).await? && is_active("docker.socket").await? {
        say!("plain docker commands reach Skep already");
        return Restart::finish_interrupted().await;
    }
    check_host()?;
    let engine = Engine::new(current_engine_socket(None));
    refuse_swarm_mode(&engine).await?;
    let listening = check_listen_config().await?;
    let (marker, turns_on) = live_restore_switch::plan(&engine).await?;
    // After an interrupted attempt (`is_taken`), treat Docker as running even if it is stopped. That attempt
    // may have stopped it.
    let was_running = is_taken() || is_running_or_starting("docker.service").await?;
    let restart = Restart::plan(&engine, was_running, turns_on, consent).await?;
    remove_swarm_leftovers(&dockerd_command().await?).await?;
    if turns_on {
        live_restore_switch::turn_on(&engine).await?;
    }
    say!("moving the Docker Engine's socket to {ENGINE_SOCKET}");
    if let Err(error) = move_engine_socket(marker, &restart, listening.opens_own_socket).await {
        return match restore_engine_socket(&restart, marker == Marker::On).await {
            Ok(()) => Err(error.context("everything is as before")),
            Err(undo) => Err(undo.context(format!("{error:#}. Run skep docker-socket off to undo the rest"))),
        };
    }
    say!("docker commands reach Skep now, without DOCKER_HOST. `skep docker-socket off` ends that");
    print_containers_with_stale_socket(&restart).await;
    if !listening.tcp.is_empty() {
        say!("{}. {}", tcp_bypass_warning(&listening.tcp), TCP_BYPASS_REMEDY);
    }
    Ok(())
}

/// Gives the Docker Engine its socket back.
///
/// # Errors
/// Fails if `consent` refuses the restart, or if a step fails. The call can then be repeated.
pub async fn release(consent: Consent) -> anyhow::Result<()> {
    if !is_taken() && !Path::new(RELEASED_DROP_IN).exists() {
        say!("plain docker commands reach the Docker Engine already");
        return Ok(());
    }
    let was_running = !is_taken() || is_running_or_starting("docker.service").await?;
    let engine = Engine::new(current_engine_socket(None));
    let restart = Restart::plan(&engine, was_running, false, consent).await?;
    say!("moving the Docker Engine's socket back to {DEFAULT_SOCKET}");
    restore_engine_socket(&restart, false).await?;
    say!("docker commands reach the Docker Engine now");
    print_containers_with_stale_socket(&restart).await;
    Ok(())
}

/// Removes what Docker's Swarm mode has left on this host. This is part of the socket takeover, because every
/// migration from Swarm mode includes that step.
async fn remove_swarm_leftovers(command_line: &str) -> anyhow::Result<()> {
    // Remove nothing if `cluster-store` is set. Up to Engine 20.10, that option enables overlay networks
    // outside of Swarm mode. Their namespaces are not leftovers.
    let settings = text_file::read(settings_file_in(command_line)).unwrap_or_default();
    if command_line.contains("cluster-store") || settings.contains("cluster-store") {
        return Ok(());
    }
    let removed = swarm_mode_cleanup::remove_leftovers().await?;
    if !removed.is_empty() {
        say!(
            "removed what Docker's Swarm mode left behind: {}",
            removed.join(", ")
        );
    }
    Ok(())
}

/// Lists the containers that mounted the old socket, on which nothing listens any more. The socket has
/// already moved, so an error is only printed.
async fn print_containers_with_stale_socket(restart: &Restart) {
    // Do not query a stopped Docker, because the request would start it through socket activation.
    if restart.ends_containers() || !matches!(is_active("docker.service").await, Ok(true)) {
        return;
    }
    match Engine::new(engine_socket(None))
        .containers_that_mount(&skep_host::docker_socket::DEFAULT_SOCKET_PATHS)
        .await
    {
        Ok(names) if names.is_empty() => {}
        Ok(names) => say!(
            "restart these containers, which have mounted Docker's socket: {}",
            names.join(", ")
        ),
        Err(error) => say!("restart all containers that have mounted Docker's socket ({error})"),
    }
}
