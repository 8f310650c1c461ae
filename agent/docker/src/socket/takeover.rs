//! `skep docker-socket on` and `off`. Both restart Docker, and both can be repeated after a failed step. The
//! switch is refused if Docker is in Swarm mode, `docker.socket` is missing, or dockerd opens its own socket.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use skep_common::{default_if_not_found, text_file};
use skep_host::docker_socket::{
    DEFAULT_SOCKET, DROP_IN, ENGINE_SOCKET, current_engine_socket, engine_socket, is_taken,
    swarm_mode_message,
};
use skep_host::io::systemd::{is_active, systemctl};
use skep_host::say;

use super::dockerd_unit::{
    dockerd_command, has_unit, is_running_or_starting, listen_config, settings_file, settings_file_in,
    starts_in_swarm_mode,
};
use super::listen_addresses::{self, ListenConfig, TCP_BYPASS_REMEDY, tcp_bypass_warning};
use super::live_restore_switch::{self, Marker};
use super::restart::{Consent, Restart};
use super::{daemon_json, live_restore};
use crate::engine::Engine;
use crate::swarm_mode_cleanup;

/// The path that the systemd drop-in is renamed to while [`release`] runs. systemd ignores the file under
/// this name.
const RELEASED_DROP_IN: &str = "/etc/systemd/system/docker.socket.d/skep.released";
const RELAY_UNIT: &str = "skep-docker.socket";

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

/// Checks the preconditions of [`take`]. Changes nothing.
///
/// # Errors
/// Fails if [`take`] would refuse for any reason other than Swarm mode.
pub async fn check() -> anyhow::Result<()> {
    check_host()?;
    live_restore::configured(&settings_file().await?)?;
    check_listen_config().await.map(drop)
}

async fn check_listen_config() -> anyhow::Result<ListenConfig> {
    // The unit may have been fixed since Docker started.
    systemctl(&["daemon-reload"]).await?;
    let listening = listen_config().await?;
    if let Some((text, remedy)) = &listening.blocker {
        bail!("{text}. To fix it, {remedy}");
    }
    Ok(listening)
}

fn check_host() -> anyhow::Result<()> {
    skep_ebpf_loader::check_programs()?;
    if let Err(findings) = skep_ebpf_loader::check_kernel() {
        bail!("Skep cannot run on this host:\n  {}", findings.join("\n  "));
    }
    ensure!(
        sd_notify::booted()?,
        "this host was not started by systemd, which holds the sockets"
    );
    ensure!(
        has_unit(RELAY_UNIT),
        "there is no systemd unit {RELAY_UNIT}, which the package of Skep has"
    );
    Ok(())
}

/// Fails if the Engine is in Swarm mode. If the Engine is stopped, looks for its swarm state file instead.
async fn refuse_swarm_mode(engine: &Engine) -> anyhow::Result<()> {
    let is_in_swarm_mode = match engine.info().await {
        Ok(info) => info.swarm_active,
        Err(_) => starts_in_swarm_mode().await,
    };
    ensure!(!is_in_swarm_mode, swarm_mode_message(engine.socket()));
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

/// Moves the Engine's socket and starts the relay. `opens_own` is true if dockerd does not use systemd's socket
/// activation yet.
async fn move_engine_socket(marker: Marker, restart: &Restart, opens_own: bool) -> anyhow::Result<()> {
    let before = fs::read_to_string(DROP_IN).unwrap_or_default();
    let settings = &settings_file().await?;
    let planned = if opens_own {
        listen_addresses::plan_socket_activation(settings)?
    } else {
        None
    };
    let hosts = match &planned {
        Some((_, marker)) => marker,
        // Keep the undo comment of an earlier attempt, if there is one.
        None => listen_addresses::undo_comment(&before).unwrap_or_default(),
    };
    let text = format!(
        "# Made by `skep docker-socket on`, removed by `skep docker-socket off`.\n{}\n{hosts}\n\
         [Socket]\nListenStream=\nListenStream={ENGINE_SOCKET}\n",
        marker.comment()
    );
    let dir = Path::new(DROP_IN)
        .parent()
        .context("the drop-in has a directory")?;
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    fs::write(DROP_IN, text).with_context(|| format!("write {DROP_IN}"))?;
    if let Some((text, _)) = planned {
        daemon_json::replace(settings, &text)?;
    }
    restart.run(&["enable", "--now", RELAY_UNIT]).await
}

/// `has_turned_on` is true if this command has turned live-restore on. It may have failed to record that.
async fn restore_engine_socket(restart: &Restart, has_turned_on: bool) -> anyhow::Result<()> {
    if is_taken() {
        fs::rename(DROP_IN, RELEASED_DROP_IN).with_context(|| format!("rename {DROP_IN}"))?;
    }
    let drop_in = fs::read_to_string(RELEASED_DROP_IN).unwrap_or_default();
    listen_addresses::restore(&settings_file().await?, &drop_in)?;
    let relay = ["disable", "--now", RELAY_UNIT, "skep-docker.service"];
    restart.run(&relay).await?;
    // systemd leaves the stale socket file behind.
    remove(Path::new(ENGINE_SOCKET).parent(), |dir| fs::remove_dir_all(dir))?;
    if has_turned_on || Marker::parse(&drop_in) == Marker::On {
        live_restore_switch::turn_off().await?;
    }
    remove(Some(Path::new(RELEASED_DROP_IN)), |file| fs::remove_file(file))?;
    // Fails harmlessly if the directory has other drop-ins.
    drop(Path::new(DROP_IN).parent().map(fs::remove_dir));
    Ok(())
}

fn remove(path: Option<&Path>, remove_fn: impl Fn(&Path) -> std::io::Result<()>) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    default_if_not_found(remove_fn(path)).with_context(|| format!("remove {}", path.display()))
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
