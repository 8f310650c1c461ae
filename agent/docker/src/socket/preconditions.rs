//! Checks whether Skep can take Docker's socket. It cannot if Docker is in Swarm mode, `docker.socket` is missing,
//! or dockerd opens its own socket.

use anyhow::{bail, ensure};
use skep_host::docker_socket::swarm_mode_message;
use skep_host::io::systemd::systemctl;

use super::dockerd_unit::{has_unit, listen_config, settings_file, starts_in_swarm_mode};
use super::drop_in::RELAY_UNIT;
use super::listen_addresses::ListenConfig;
use super::live_restore;
use crate::engine::Engine;

/// Checks the preconditions of the takeover. Changes nothing.
///
/// # Errors
/// Fails if it would refuse for any reason other than Swarm mode.
pub async fn check() -> anyhow::Result<()> {
    check_host()?;
    live_restore::configured(&settings_file().await?)?;
    check_listen_config().await.map(drop)
}

pub(super) async fn check_listen_config() -> anyhow::Result<ListenConfig> {
    // The unit may have been fixed since Docker started.
    systemctl(&["daemon-reload"]).await?;
    let listening = listen_config().await?;
    if let Some((text, remedy)) = &listening.blocker {
        bail!("{text}. To fix it, {remedy}");
    }
    Ok(listening)
}

pub(super) fn check_host() -> anyhow::Result<()> {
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
pub(super) async fn refuse_swarm_mode(engine: &Engine) -> anyhow::Result<()> {
    let is_in_swarm_mode = match engine.info().await {
        Ok(info) => info.swarm_active,
        Err(_) => starts_in_swarm_mode().await,
    };
    ensure!(!is_in_swarm_mode, swarm_mode_message(engine.socket()));
    Ok(())
}
