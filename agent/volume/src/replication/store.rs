//! The standbys on this node's disk. Each is in `skep-standby/SWARM/ID` in Docker's data root, because that
//! disk has the space for volumes, and a failover can link files there instead of copying them. A standby is
//! not a Docker volume, so `docker volume prune` ignores it.
//!
//! | path | what it holds |
//! |---|---|
//! | `copy/` | the copy itself (`agent/storage/src/replication/layout.rs`) |
//! | `handshake` | the source's description of the volumes |
//! | `generation` | the swarm's generation at the last session |

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use skep_common::blocking::{blocking, in_place};
use skep_common::{FileContext, FileError, disk, if_found};
use skep_model::{ClusterId, MoveAssignment, ReplicationId};
use skep_orchestrator::conditions::{DISK_FREE_DIVISOR, DISK_MIN_FREE_BYTES};
use skep_storage::Options;
use skep_storage::replication::{StandbyStatus, read_status};

use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::local::paths::transfer_path;
use crate::process::TRANSFER;
use crate::transport::connection::Handshake;

/// A standby that the managers dropped while the agent was down is kept for this long after its last change.
const ORPHAN_RETENTION: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct StandbyStore {
    store: Store,
    cluster_id: ClusterId,
}

impl StandbyStore {
    pub fn new(store: Store, cluster_id: ClusterId) -> StandbyStore {
        StandbyStore { store, cluster_id }
    }

    async fn root(&self) -> Result<PathBuf, VolumeError> {
        let docker = self.store.engine.info().await?.data_root;
        let docker = in_place(|| fs::canonicalize(&docker)).on_file("resolve", &docker)?;
        Ok(standbys_dir(&docker, &self.cluster_id))
    }

    pub async fn load_state(&self, id: &ReplicationId) -> Result<StandbyStatus, VolumeError> {
        let location = self.root().await?.join(id.as_str()).join("copy");
        match in_place(|| read_status(&location)) {
            // A damaged copy counts as empty, because the next session starts the replication from scratch.
            Err(skep_storage::Error::Damaged(_)) => Ok(StandbyStatus::default()),
            other => Ok(other?),
        }
    }

    /// Creates the directory for the source's session. Returns that directory and its limits.
    pub async fn prepare(
        &self,
        handshake: &Handshake,
        state: StandbyStatus,
        generation: u64,
    ) -> Result<(PathBuf, Options), VolumeError> {
        let dir = self.root().await?.join(&handshake.id);
        self.store.ensure_same_users(handshake.root_uid)?;
        let location = dir.join("copy");
        let handshake_path = dir.join("handshake");
        in_place(|| {
            disk::create_dir_all(&location).on_file("create", &location)?;
            if handshake.recovery_point.is_none() {
                write_generation(&dir, generation)?;
                disk::replace(&handshake_path, &handshake.encode_to_vec())
                    .on_file("write", &handshake_path)?;
            }
            // Replication stops before the disk counts as nearly full, because the node's own tasks have
            // priority.
            let defaults = Options::default();
            let disk_space = skep_storage::disk_space(&location)?;
            let keep_free = DISK_MIN_FREE_BYTES
                .min(disk_space.total / DISK_FREE_DIVISOR)
                .max(defaults.keep_free);
            let needed = handshake.bytes.saturating_sub(state.bytes);
            let spare = disk_space.available(keep_free);
            if state.times.is_none() && needed > spare {
                let [needed, spare] = [needed, spare].map(|bytes| bytes >> 20);
                return Err(VolumeError::permanent(format!(
                    "not enough disk space: the standby copy needs {needed} MiB, and {spare} MiB may be used"
                )));
            }
            Ok((
                location.clone(),
                Options {
                    keep_free,
                    ..defaults
                },
            ))
        })
    }

    /// Frees the space of an initial sync that cannot complete.
    pub async fn discard(&self, id: &ReplicationId) -> Result<(), VolumeError> {
        let dir = self.root().await?.join(id.as_str());
        Ok(blocking(move || disk::remove_dir_all(&dir).on_file("remove", &dir)).await?)
    }

    /// Restores a standby's newest recovery point into the move's incoming directories, for a failover.
    /// Idempotent.
    pub async fn unpack(&self, id: &ReplicationId, assignment: &MoveAssignment) -> Result<(), VolumeError> {
        let dir = self.root().await?.join(id.as_str());
        let mut dirs = Vec::new();
        let handshake = in_place(|| stored_handshake(&dir))?;
        self.store.ensure_same_users(handshake.root_uid)?;
        let mut labels = handshake.volumes.into_iter();
        for volume in &assignment.volumes {
            let incoming = self
                .store
                .create_incoming(assignment, volume, labels.next().unwrap_or_default().labels)
                .await?;
            let volume = volume.clone();
            let emptied = incoming.clone();
            blocking(move || disk::remove_dir_all(&emptied).and_then(|()| disk::create_dir_all(&emptied)))
                .await
                .on_file("empty", &incoming)?;
            dirs.push(in_place(|| transfer_path(&volume, &incoming))?);
        }
        let options = Options {
            may_link: true,
            ..Options::default()
        };
        Ok(TRANSFER.unpack(dir.join("copy"), i64::MAX, dirs, options).await?)
    }

    /// Removes the standbys that the managers have `dropped`. Also removes unassigned standbys that have long
    /// been unchanged, if they belong to the swarm's current `generation`.
    pub async fn sweep(
        &self,
        is_assigned: impl Fn(&str) -> bool,
        dropped: &BTreeSet<ReplicationId>,
        generation: u64,
    ) -> Result<(), VolumeError> {
        let root = self.root().await?;
        for dir in in_place(|| if_found(disk::list(&root)))
            .on_file("list", &root)?
            .unwrap_or_default()
        {
            let id = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if !is_assigned(&id)
                && (dropped.contains(id.as_str()) || in_place(|| is_abandoned(&dir, generation)))
            {
                tracing::info!(id, "removing a standby copy");
                blocking(move || disk::remove_dir_all(&dir).on_file("remove", &dir)).await?;
            }
        }
        Ok(())
    }
}

/// The directory with the swarm's standbys.
pub fn standbys_dir(data_root: &Path, cluster_id: &ClusterId) -> PathBuf {
    data_root.join("skep-standby").join(cluster_id.as_str())
}

/// Reads the source's handshake, which names the volumes of the standby in this directory. This function
/// blocks.
pub fn stored_handshake(dir: &Path) -> Result<Handshake, VolumeError> {
    let path = dir.join("handshake");
    let bytes = disk::read(&path).on_file("read", &path)?;
    Handshake::decode(bytes.as_slice())
        .map_err(|_| VolumeError::permanent(format!("{} is damaged", path.display())))
}

fn write_generation(dir: &Path, generation: u64) -> Result<(), FileError> {
    let path = dir.join("generation");
    disk::replace(&path, generation.to_string().as_bytes()).on_file("write", &path)
}

/// Whether an unassigned standby may be removed. A standby from another generation of the swarm is kept. The
/// generation changes when the managers are restored from a backup. Restored managers may not know this
/// standby, although it may hold the last copy of a dead node's data.
fn is_abandoned(dir: &Path, generation: u64) -> bool {
    // The modification time of `copy/` shows the last replication round, because each round replaces a file
    // in it.
    match if_found(fs::metadata(dir.join("copy")).and_then(|found| found.modified())) {
        // `copy/` is missing, so an earlier removal of this standby was interrupted.
        Ok(None) => true,
        Ok(Some(changed)) => {
            let stored = fs::read_to_string(dir.join("generation"));
            changed.elapsed().is_ok_and(|age| age > ORPHAN_RETENTION)
                && stored.is_ok_and(|text| text == generation.to_string())
        }
        Err(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn a_restored_swarm_keeps_the_copies_that_it_has_forgotten() {
        let dir = tempfile::tempdir().unwrap();
        let copy = dir.path().join("copy");
        fs::create_dir(&copy).unwrap();
        write_generation(dir.path(), 1).unwrap();
        assert!(!is_abandoned(dir.path(), 1));
        let last_round = SystemTime::now() - 2 * ORPHAN_RETENTION;
        fs::File::open(&copy).unwrap().set_modified(last_round).unwrap();
        assert!(is_abandoned(dir.path(), 1));
        assert!(!is_abandoned(dir.path(), 2));
    }
}
