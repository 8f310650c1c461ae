//! Compares a volume on this node with what the managers expect, and marks its data. The rules are in
//! `control/orchestrator/src/volume_data/records/verify_on_node.rs`.

use std::path::PathBuf;

use skep_common::FileError;
use skep_common::blocking::{blocking, in_place};
use skep_host::error_format::chain;
use skep_manager::ClientError;
use skep_model::{ReportVolumes, VolumeAssignment, VolumeMarker, VolumeReportKind};
use skep_orchestrator::volume_data::bind_mounts::is_dir;
use skep_orchestrator::volume_data::records::verify_on_node::{self, DiskState, Step, step};

use super::last_seen::LastSeen;
use super::marker;
use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::{Store, VolumeLocation};
use crate::local::paths::{exists, is_blank};

/// Reads a volume's state from disk. The outer error comes from Docker, and the inner one from the disk.
pub async fn inspect(store: &Store, name: &str) -> Result<Result<DiskState, FileError>, VolumeError> {
    Ok(read_state(store, name, store.find(name).await?).await)
}

/// Reads the state of the volume at this location.
pub async fn read_state(
    store: &Store,
    name: &str,
    found: Option<VolumeLocation>,
) -> Result<DiskState, FileError> {
    let Some(found) = found else {
        return Ok(DiskState::default());
    };
    let name = name.to_string();
    let last_seen = LastSeen::new(&store.state_dir);
    let read = move || {
        // A volume is external if its data is not on this node, or if it is a bind mount of a single file.
        if !found.is_local || found.live.is_file() {
            return Ok(DiskState {
                is_external: true,
                ..DiskState::default()
            });
        }
        let compared = last_seen.compare(&name, &found.live);
        Ok(DiskState {
            is_external: false,
            exists: exists(&found.live)?,
            has_data: !is_blank(&found.live)?,
            marker: marker::read(&name, &found.live)?,
            is_other_dir: compared.is_other_dir || marker::is_for_other_dir(&name, &found.live)?,
            is_former_dir: compared.is_former_dir,
            was_empty: compared.was_empty,
            was_seen: false,
        })
    };
    blocking(read).await
}

/// Stores what the volume's directory looks like now.
pub async fn remember(store: &Store, name: &str) -> Result<(), VolumeError> {
    if let Some(found) = store.find(name).await? {
        in_place(|| LastSeen::new(&store.state_dir).replace(name, &found.live));
    }
    Ok(())
}

/// Writes a marker beside the volume's data, and remembers the directory as the right one.
pub async fn mark(store: &Store, marker: VolumeMarker) -> Result<(), VolumeError> {
    let name = marker.name.clone();
    let found = store.find(&name).await?;
    let found = found.ok_or_else(|| VolumeError::permanent(format!("there is no volume {name}")))?;
    let data_root: Option<PathBuf> = match is_dir(&name) {
        true => Some(store.engine.info().await?.data_root),
        false => None,
    };
    let last_seen = LastSeen::new(&store.state_dir);
    let write = move || {
        last_seen.replace(&name, &found.live);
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
    let disk = inspect(store, name).await??;
    match step(&assignment, &disk) {
        Step::Use => {}
        Step::Mark => mark(store, verify_on_node::marker(&assignment, &disk)).await?,
        Step::Create => return Err(VolumeError::permanent(format!("there is no volume {name}"))),
        Step::Reset | Step::Restore => {
            return Err(VolumeError::transient(format!("{name} waits for its new data")));
        }
        Step::Wait(reason) => return Err(VolumeError::transient(reason)),
    }
    Ok(assignment)
}

/// Reads the marker of the volume that `expected` describes, and returns the result of `check` for it.
async fn checked_marker(
    store: &Store,
    expected: &VolumeMarker,
    check: impl FnOnce(VolumeMarker) -> Option<VolumeMarker>,
) -> Result<VolumeMarker, VolumeError> {
    let name = &expected.name;
    let disk = inspect(store, name).await??;
    let is_mounted =
        disk.exists && !disk.is_former_dir && (disk.has_data || disk.was_empty || !disk.is_other_dir);
    let marker = disk.marker.filter(|_| is_mounted).and_then(check);
    marker.ok_or_else(|| VolumeError::permanent(format!("{name} was replaced while it was being copied")))
}

/// Asks the managers whether the volumes on disk have the current data. The node's assignments cannot tell,
/// because a host that returns from a snapshot has old assignments too.
///
/// # Errors
/// Fails if the data is not current, or if no manager responds.
pub async fn confirm_current(
    store: &Store,
    context: &NodeContext,
    expected: &[VolumeMarker],
) -> Result<(), VolumeError> {
    let mut markers = Vec::new();
    for expected in expected {
        let check = |marker: VolumeMarker| marker.satisfies(expected).then_some(marker);
        markers.push(checked_marker(store, expected, check).await?);
    }
    let confirmed = report_copying(context, markers).await;
    confirmed.map_err(|error| VolumeError::transient(chain(&error)))
}

/// Raises the volumes' versions on disk, and then reports them. Call this after the data was read, and before
/// the copy becomes a backup or a recovery point. Returns the new markers.
///
/// Succeeds without a manager, so that replication goes on. The next scan then reports the versions.
///
/// # Errors
/// Fails if the data on disk is not the `expected` data, or if a marker cannot be written.
pub async fn advance_versions(
    store: &Store,
    context: &NodeContext,
    expected: &[VolumeMarker],
) -> Result<Vec<VolumeMarker>, VolumeError> {
    let mut markers = Vec::new();
    for expected in expected {
        let marker = checked_marker(store, expected, |marker| marker.advanced(expected)).await?;
        mark(store, marker.clone()).await?;
        markers.push(marker);
    }
    if !context.desired.borrow().complete {
        return Ok(markers);
    }
    match report_copying(context, markers.clone()).await {
        Ok(()) => {}
        Err(error @ ClientError::Refused(_)) => return Err(VolumeError::transient(chain(&error))),
        Err(error) => tracing::debug!(error = %chain(&error), "cannot report the versions of volumes"),
    }
    Ok(markers)
}

async fn report_copying(context: &NodeContext, markers: Vec<VolumeMarker>) -> Result<(), ClientError> {
    let report = ReportVolumes {
        kind: VolumeReportKind::Copying.into(),
        markers,
        ..ReportVolumes::default()
    };
    context.client.report_volumes(report).await
}
