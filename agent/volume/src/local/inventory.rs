//! Measures this node's volumes and free space for `skep volume ls` and `skep volume move`, within a time
//! limit.

use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use skep_common::blocking::in_place;
use skep_model::api::volumes::InventoryResponse;
use skep_model::volume_inventory::{ALL_VOLUMES, Inventory, InventoryVolume};
use skep_orchestrator::volume_data::bind_mounts::is_dir;
use skep_storage::Options;
use tokio::time::{Instant, timeout_at};

use super::data_dirs::{EngineSnapshot, RETAINED_LABEL, Store, VolumeLocation};
use super::paths::{device_id, exists, has_data, nearest_existing};
use crate::error::VolumeError;
use crate::process::TRANSFER;

/// Volumes that are not measured within this time have no size. The manager waits for the response.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_CONCURRENT_MEASUREMENTS: usize = 4;

/// The response to `GET /skep/inventory/NAMES`. `names` are volumes and directories, separated by commas.
pub async fn respond(store: &Store, names: &str) -> InventoryResponse {
    match collect_inventory(store, names).await {
        Ok(inventory) => InventoryResponse::Inventory(inventory),
        Err(error) => InventoryResponse::Error(error.text),
    }
}

async fn collect_inventory(store: &Store, names: &str) -> Result<Inventory, VolumeError> {
    let mut inventory = Inventory::default();
    let mut present = Vec::new();
    let data_root = store.engine.known_data_root().await?;
    let snapshot = store.engine_snapshot(data_root).await?;
    let new_volumes = snapshot.data_root.join("volumes");
    for name in names.split(',') {
        if name == ALL_VOLUMES {
            let volumes = store.engine.volumes().await?.into_iter();
            present.extend(volumes.map(|volume| (volume.name.clone(), VolumeLocation::from(volume))));
            continue;
        }
        let found = store.find(name).await?;
        let local = found.as_ref().filter(|found| found.is_local);
        let dir = local.map_or(&new_volumes, |found| &found.live);
        in_place(|| add_disk(&mut inventory, name, dir))?;
        present.extend(found.map(|found| (name.to_string(), found)));
    }
    let deadline = Instant::now() + MEASURE_TIMEOUT;
    let measured: Vec<_> = present
        .into_iter()
        .map(|(name, found)| inspect_volume(store, &snapshot, name, found, deadline))
        .collect();
    let measured: Vec<_> = stream::iter(measured)
        .buffer_unordered(MAX_CONCURRENT_MEASUREMENTS)
        .collect()
        .await;
    for result in measured {
        inventory.volumes.extend(result?);
    }
    Ok(inventory)
}

fn add_disk(inventory: &mut Inventory, name: &str, dir: &Path) -> Result<(), VolumeError> {
    // `disk_space` fails if the path is not a directory, or is behind a symlink. The error is ignored here,
    // because `inspect_volume` reports both cases as a failed precondition.
    if let Ok(disk_space) = skep_storage::disk_space(nearest_existing(dir)) {
        let disk = device_id(dir)?;
        inventory.disks.insert(name.to_string(), disk);
        inventory
            .free
            .insert(disk, disk_space.free.saturating_sub(Options::default().keep_free));
    }
    Ok(())
}

/// Returns `None` for a directory that does not exist and that a move could create.
async fn inspect_volume(
    store: &Store,
    snapshot: &EngineSnapshot,
    name: String,
    found: VolumeLocation,
    deadline: Instant,
) -> Result<Option<(String, InventoryVolume)>, VolumeError> {
    let mut info = InventoryVolume {
        failed_precondition: store.failed_precondition(&name, &found, snapshot).await?,
        is_empty: !found.is_local,
        is_retained: found.labels.contains_key(RETAINED_LABEL),
        ..InventoryVolume::default()
    };
    if !found.is_local || is_dir(&name) && info.failed_precondition.is_some() {
        return Ok(Some((name, info)));
    }
    if !in_place(|| exists(&found.live))? {
        return Ok(None);
    }
    info.is_empty = !in_place(|| has_data(&found.live))?;
    match timeout_at(deadline, TRANSFER.measure(found.live)).await {
        Ok(Ok(size)) => {
            info.bytes = Some(size.bytes);
            let mount = size
                .mounts
                .first()
                .map(|mount| format!("has another file system mounted at {mount}"));
            info.failed_precondition = info.failed_precondition.or(mount);
        }
        Ok(Err(error)) => {
            info.failed_precondition = info
                .failed_precondition
                .or(Some(format!("cannot be read: {error}")))
        }
        Err(_) => tracing::debug!(volume = name, "measuring a volume took too long"),
    }
    Ok(Some((name, info)))
}
