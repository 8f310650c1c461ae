//! Compares a volume on this node with what the managers expect, and marks its data. The rules are in
//! `control/orchestrator/src/volume_data/records/verify_on_node.rs`.

use std::path::PathBuf;

use skep_common::FileError;
use skep_common::blocking::blocking;
use skep_model::{VolumeAssignment, VolumeMarker};
use skep_orchestrator::volume_data::bind_mounts::is_dir;
use skep_orchestrator::volume_data::records::verify_on_node::{DiskState, Step, step};

use super::marker;
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::local::paths::{exists, has_data};

/// Reads a volume's state from disk. The outer error comes from Docker, and the inner one from the disk.
pub async fn inspect(store: &Store, name: &str) -> Result<Result<DiskState, FileError>, VolumeError> {
    let Some(found) = store.find(name).await? else {
        return Ok(Ok(DiskState::default()));
    };
    let name = name.to_string();
    let read = move || {
        // A volume is external if its data is not on this node, or if it is a bind mount of a single file.
        if !found.is_local || found.live.is_file() {
            return Ok(DiskState {
                is_external: true,
                ..DiskState::default()
            });
        }
        Ok(DiskState {
            is_external: false,
            exists: exists(&found.live)?,
            has_data: has_data(&found.live)?,
            marker: marker::read(&name, &found.live)?,
        })
    };
    Ok(blocking(read).await)
}

/// Writes a marker beside the volume's data.
pub async fn mark(store: &Store, marker: VolumeMarker) -> Result<(), VolumeError> {
    let name = marker.name.clone();
    let found = store.find(&name).await?;
    let found = found.ok_or_else(|| VolumeError::permanent(format!("there is no volume {name}")))?;
    let data_root: Option<PathBuf> = match is_dir(&name) {
        true => Some(store.engine.info().await?.data_root),
        false => None,
    };
    let write = move || {
        data_root.map_or(Ok(()), |root| marker::index_dir(&root, &name))?;
        marker::write(&marker, &found.live)
    };
    Ok(blocking(write).await?)
}

/// Checks that the volume holds the expected data, so that a backup, replication or move may read it. Returns
/// its assignment.
///
/// # Errors
/// Fails if the volume is missing, holds other data, or waits for an operator's decision. The message is
/// shown to users.
pub async fn verify(
    store: &Store,
    context: &NodeContext,
    name: &str,
) -> Result<VolumeAssignment, VolumeError> {
    let assignment = context.desired.borrow().assignments.volumes.get(name).cloned();
    let assignment = assignment.ok_or_else(|| {
        VolumeError::transient(format!("the managers have no record of {name} on this node"))
    })?;
    match step(&assignment, &inspect(store, name).await??) {
        Step::Use => {}
        Step::Mark => mark(store, assignment.expected.clone()).await?,
        Step::Create => return Err(VolumeError::permanent(format!("there is no volume {name}"))),
        Step::Reset | Step::Restore => {
            return Err(VolumeError::transient(format!("{name} waits for its new data")));
        }
        Step::Wait(reason) => return Err(VolumeError::transient(reason)),
    }
    Ok(assignment)
}

/// Records in the marker that the volume's data is at least as new as backup `number`.
///
/// # Errors
/// Fails if the data on disk no longer matches the assignment.
pub async fn record_backup(
    store: &Store,
    assignment: &VolumeAssignment,
    number: u64,
) -> Result<VolumeMarker, VolumeError> {
    let name = &assignment.expected.name;
    let disk = inspect(store, name).await??;
    let marker = disk
        .marker
        .filter(|marker| disk.exists && marker.satisfies(&assignment.expected));
    let mut marker =
        marker.ok_or_else(|| VolumeError::permanent(format!("{name} was replaced during the backup")))?;
    marker.backup_number = marker.backup_number.max(number);
    mark(store, marker.clone()).await?;
    Ok(marker)
}
