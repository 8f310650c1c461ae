//! Moves the Engine's socket with a drop-in for `docker.socket`, and moves it back. The drop-in's comments record
//! what else must be undone.

use std::fs;
use std::path::Path;

use anyhow::Context;
use skep_common::default_if_not_found;
use skep_host::docker_socket::{DROP_IN, ENGINE_SOCKET, is_taken};

use super::dockerd_unit::settings_file;
use super::live_restore_switch::{self, Marker};
use super::restart::Restart;
use super::{daemon_json, listen_addresses};

/// The path that the systemd drop-in is renamed to while the socket moves back. systemd ignores the file under
/// this name.
pub const RELEASED_DROP_IN: &str = "/etc/systemd/system/docker.socket.d/skep.released";
pub const RELAY_UNIT: &str = "skep-docker.socket";

/// Moves the Engine's socket and starts the relay. `opens_own` is true if dockerd does not use systemd's socket
/// activation yet.
pub async fn move_engine_socket(marker: Marker, restart: &Restart, opens_own: bool) -> anyhow::Result<()> {
    let before = read(DROP_IN)?;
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
pub async fn restore_engine_socket(restart: &Restart, has_turned_on: bool) -> anyhow::Result<()> {
    if is_taken() {
        fs::rename(DROP_IN, RELEASED_DROP_IN).with_context(|| format!("rename {DROP_IN}"))?;
    }
    let drop_in = read(RELEASED_DROP_IN)?;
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

/// A missing drop-in counts as empty. An unreadable one is an error, because its comments say what to undo.
fn read(path: &str) -> anyhow::Result<String> {
    default_if_not_found(fs::read_to_string(path)).with_context(|| format!("read {path}"))
}

fn remove(path: Option<&Path>, remove_fn: impl Fn(&Path) -> std::io::Result<()>) -> anyhow::Result<()> {
    let Some(path) = path else { return Ok(()) };
    default_if_not_found(remove_fn(path)).with_context(|| format!("remove {}", path.display()))
}
