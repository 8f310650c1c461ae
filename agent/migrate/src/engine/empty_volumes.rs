//! Records for the agent which of this host's volumes are empty. The agent would otherwise take them for the
//! mount points of missing disks, and their tasks would wait.

use std::path::Path;

use anyhow::Context;
use skep_client::json_accessors::text;
use skep_host::say;
use skep_migrate_common::port_forwarding::state_dir;
use skep_model::volume_inventory::is_anonymous;
use skep_volume::local::last_seen::LastSeen;

use super::inventory;

/// Call this before the tasks stop, and again afterwards, because a task may write or delete files as it stops.
/// A call after a reboot does not mistake a disk that is not mounted for an empty volume.
pub async fn record() -> anyhow::Result<()> {
    let last_seen = LastSeen::new(&state_dir()?);
    for volume in inventory::local_volumes().await.context("list the volumes")? {
        let name = text(&volume["Name"]);
        // An unreadable volume must not stop the migration of all others.
        if !is_anonymous(&name)
            && let Err(error) = last_seen.update(&name, Path::new(&text(&volume["Mountpoint"])))
        {
            say!("cannot record whether volume {name} is empty, so its tasks may wait: {error:#}");
        }
    }
    Ok(())
}
