//! `skep shutdown`: runs when the host shuts down or reboots. Other nodes stop using this node's tasks, then
//! Docker stops each container with its own stop signal and grace period. This file sets how long the node
//! waits for the other nodes.
//!
//! With `live-restore`, containers keep running when Docker stops. Without this command, systemd would end
//! the containers only after the network is gone. systemd would also ignore their configured stop signals,
//! and would wait 90 s for containers that do not react.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde::de::IgnoredAny;
use skep_docker::engine::Engine;
use skep_docker::socket::live_restore;
use skep_docker::socket::takeover::{DAEMON_JSON, reload};
use skep_host::docker_socket::engine_socket;
use skep_host::io::systemd;
use skep_host::say_error;

/// How long the shutdown waits for other nodes to stop sending new connections to this node's tasks. They
/// learn of the shutdown from the next probe.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);
/// A copy of Docker's settings without `live-restore`. It is in memory, so a reboot removes it.
const TEMP_SETTINGS: &str = "/run/skep/daemon.json";

/// Runs before Docker stops.
///
/// # Errors
/// When Docker cannot be configured to stop the containers.
pub async fn run() -> anyhow::Result<()> {
    // systemd also runs this command when the package is removed. Do nothing unless the host is shutting
    // down.
    if !systemd::is_stopping().await? {
        return Ok(());
    }
    match skep_client::post_empty::<IgnoredAny>("/skep/shutdown").await {
        Ok(_) => tokio::time::sleep(PROPAGATION_DELAY).await,
        Err(error) => say_error!("cannot notify the other nodes: {error:#}"),
    }
    let engine = Engine::new(engine_socket(None));
    let has_settings = Path::new(DAEMON_JSON).exists();
    if !has_settings || !engine.info().await?.live_restore {
        return Ok(());
    }
    // Turn `live-restore` off by mounting a modified copy over `daemon.json` while Docker reloads it. The
    // real file stays unchanged, because the option must be on again at the next boot.
    fs::write(
        TEMP_SETTINGS,
        live_restore::render_disabled(Path::new(DAEMON_JSON))?,
    )
    .with_context(|| format!("write {TEMP_SETTINGS}"))?;
    let none = None::<&str>;
    mount(Some(TEMP_SETTINGS), DAEMON_JSON, none, MsFlags::MS_BIND, none)
        .with_context(|| format!("mount over {DAEMON_JSON}"))?;
    let reloaded = reload(&engine, false).await;
    umount2(DAEMON_JSON, MntFlags::MNT_DETACH).with_context(|| format!("unmount {DAEMON_JSON}"))?;
    reloaded
}
