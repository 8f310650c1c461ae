//! Turns Docker's `live-restore` on for the Engines on which it works, and off for older ones. Skep never changes
//! a value that the administrator has set. `live_restore.rs` edits dockerd's file.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skep_host::docker_socket::{DROP_IN, engine_socket, is_taken};
use skep_host::say;
use tokio::time::sleep;

use super::dockerd_unit::{
    dockerd_command, dockerd_pid, installed_version, settings_file, settings_file_in, split,
    starts_in_swarm_mode,
};
use super::{daemon_json, live_restore};
use crate::core::engine_version::has_reliable_live_restore;
use crate::engine::Engine;

/// The max number of polls while waiting for Docker to reload its settings. That normally takes milliseconds.
const MAX_RELOAD_POLLS: u32 = 50;

/// Who has set the option. A comment in the drop-in of `docker.socket` records that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Marker {
    /// The administrator has set the option, or Skep does not have the socket.
    Unmanaged,
    /// Skep has turned the option on.
    On,
    /// Skep turns the option on at the first start of an Engine on which it works.
    Deferred,
}

impl Marker {
    pub fn current() -> Marker {
        Marker::parse(&fs::read_to_string(DROP_IN).unwrap_or_default())
    }

    pub(super) fn parse(drop_in: &str) -> Marker {
        let mut markers = [Marker::On, Marker::Deferred].into_iter();
        let found = markers.find(|marker| drop_in.contains(marker.comment()));
        found.unwrap_or(Marker::Unmanaged)
    }

    pub(super) fn comment(self) -> &'static str {
        match self {
            Marker::Unmanaged => "",
            Marker::On => "# live-restore was off before.",
            Marker::Deferred => "# live-restore is off until Docker 26 or later starts.",
        }
    }

    /// Replaces this marker in the drop-in. The file keeps its time, or systemd would ask for a reload.
    fn replace_with(self, new: Marker) -> anyhow::Result<()> {
        let modified = fs::metadata(DROP_IN).and_then(|file| file.modified());
        let modified = modified.with_context(|| format!("read {DROP_IN}"))?;
        let text = daemon_json::read(Path::new(DROP_IN))?;
        daemon_json::replace(Path::new(DROP_IN), &text.replace(self.comment(), new.comment()))?;
        let restored = File::open(DROP_IN).and_then(|file| file.set_modified(modified));
        restored.with_context(|| format!("set the time of {DROP_IN}"))
    }
}

/// Returns the option's value on dockerd's command line or in its file.
pub(super) async fn configured() -> anyhow::Result<Option<bool>> {
    let command_line = dockerd_command().await?;
    let in_file = live_restore::configured(&settings_file_in(&command_line))?;
    Ok(split(&command_line).switch("live-restore").or(in_file))
}

/// Returns the marker for a takeover of the socket, and whether that must call [`turn_on`]. Changes nothing.
pub(super) async fn plan(engine: &Engine) -> anyhow::Result<(Marker, bool)> {
    let is_reliable = dockerd_pid().await?.is_some()
        && has_reliable_live_restore(&engine.info().await?.description.engine_version);
    Ok(match configured().await? {
        // An earlier attempt may have set the option.
        Some(is_on) => (Marker::current(), is_on && is_reliable),
        None if is_reliable => (Marker::On, true),
        None => (Marker::Deferred, false),
    })
}

/// Sets the option if it is missing, and has the running dockerd apply it. Changes nothing if that fails.
pub(super) async fn turn_on(engine: &Engine) -> anyhow::Result<()> {
    if configured().await?.is_some() {
        return reload(engine, true).await;
    }
    let path = settings_file().await?;
    live_restore::set(&path, true)?;
    if let Err(error) = reload(engine, true).await {
        live_restore::remove(&path)?;
        return Err(error);
    }
    say!(
        "switched live-restore on in {}: containers keep running while Docker restarts",
        path.display()
    );
    Ok(())
}

/// Removes the option, also from a running dockerd. Leaves it while Docker is stopped.
///
/// # Errors
/// Fails if the settings cannot be changed, or if Docker does not reload them.
pub async fn turn_off() -> anyhow::Result<()> {
    let path = settings_file().await?;
    if live_restore::configured(&path)?.is_none() {
        return Ok(());
    }
    if dockerd_pid().await?.is_none() {
        say!(
            "live-restore stays on in {}: without it, Docker would stop running containers at its start",
            path.display()
        );
        return Ok(());
    }
    // A reload ignores the options that are missing in the file.
    live_restore::set(&path, false)?;
    reload(&Engine::new(engine_socket(None)), false).await?;
    live_restore::remove(&path)?;
    say!("switched live-restore off in {}", path.display());
    Ok(())
}

/// Turns the option off if Skep has turned it on for a running Engine that is too old. Stops no container.
///
/// # Errors
/// See [`turn_off`].
pub async fn update_running() -> anyhow::Result<()> {
    if Marker::current() != Marker::On || dockerd_pid().await?.is_none() {
        return Ok(());
    }
    let info = Engine::new(engine_socket(None)).info().await?;
    let version = info.description.engine_version;
    if has_reliable_live_restore(&version) {
        return Ok(());
    }
    say!("with live-restore, a restart of Docker {version} would end the health checks of all containers");
    turn_off().await?;
    Marker::On.replace_with(Marker::Deferred)
}

/// Sets or removes the option for the Engine that is about to start. Its version may have changed.
///
/// # Errors
/// Fails if that version is unknown, or if the settings cannot be changed.
pub async fn update_before_start() -> anyhow::Result<()> {
    let marker = Marker::current();
    if marker == Marker::Unmanaged {
        return Ok(());
    }
    let path = settings_file().await?;
    match (marker, has_reliable_live_restore(&installed_version().await?)) {
        (Marker::On, false) => {
            live_restore::remove(&path)?;
            marker.replace_with(Marker::Deferred)
        }
        // dockerd does not start with the option in two places, or in Swarm mode.
        (Marker::Deferred, true) if configured().await?.is_none() && !starts_in_swarm_mode().await => {
            // The marker comes first. Without it, the option would count as the administrator's.
            marker.replace_with(Marker::On)?;
            live_restore::set(&path, true)
        }
        _ => Ok(()),
    }
}

/// Whether the next start of dockerd ends the containers that still run.
///
/// # Errors
/// Fails if dockerd's settings cannot be read.
pub async fn is_off_at_start() -> anyhow::Result<bool> {
    Ok(match configured().await? {
        Some(is_on) => !is_on,
        // The takeover saw an option that is not visible now, so a script may pass it to dockerd.
        None => !(is_taken() && Marker::current() == Marker::Unmanaged),
    })
}

/// Makes Docker reload its settings, and waits until live-restore equals `is_on`.
///
/// # Errors
/// Fails if the option does not change.
pub async fn reload(engine: &Engine, is_on: bool) -> anyhow::Result<()> {
    if engine.info().await?.live_restore == is_on {
        return Ok(());
    }
    // Send SIGHUP directly, which is what `systemctl reload docker` does. That command would fail while the
    // host shuts down, because systemd then accepts no reload job.
    let pid = dockerd_pid().await?.context("Docker does not run")?;
    kill(Pid::from_raw(pid), Signal::SIGHUP).context("have Docker read its settings")?;
    for _ in 0..MAX_RELOAD_POLLS {
        if engine.info().await?.live_restore == is_on {
            return Ok(());
        }
        sleep(Duration::from_millis(100)).await;
    }
    bail!("Docker was reloaded, but did not change live-restore")
}
