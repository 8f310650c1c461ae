//! The standbys on this node's disk. Each is in `skep-copies/SWARM/ID` in Docker's data root, because that disk has the space for volumes, and a failover can link files there instead of copying them. A standby is not a Docker volume, so `docker volume prune` ignores it.
//!
//! | path | what it holds |
//! |---|---|
//! | `copy/` | the copy itself (`volume/src/replication/layout.rs`) |
//! | `handshake` | what the source has said about the volumes |
//! | `generation` | the swarm's generation at the last session |

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use prost::Message;
use skep_common::blocking::{blocking, in_place};
use skep_common::{FileContext, FileError, disk, if_found};
use skep_model::MoveItem;
use skep_orchestrator::faults::{DISK_BYTES, DISK_PART};
use skep_storage::Options;
use skep_storage::replication::{Held, held};

use crate::error::VolumeError;
use crate::local::paths::transfer_path;
use crate::local::store::Store;
use crate::process::TRANSFER;
use crate::transport::link::Handshake;

/// A standby that the managers dropped while the agent was down is kept for this long after its last change.
const UNKNOWN: Duration = Duration::from_secs(24 * 3600);

#[derive(Clone)]
pub struct StandbyStore {
    store: Store,
    swarm_id: String,
}

impl StandbyStore {
    pub fn new(store: Store, swarm_id: String) -> StandbyStore {
        StandbyStore { store, swarm_id }
    }

    async fn root(&self) -> Result<PathBuf, VolumeError> {
        let docker = self.store.engine.info().await?.data_root;
        let docker = in_place(|| fs::canonicalize(&docker)).on_file("resolve", &docker)?;
        Ok(docker.join("skep-copies").join(&self.swarm_id))
    }

    pub async fn held(&self, id: &str) -> Result<Held, VolumeError> {
        let location = self.root().await?.join(id).join("copy");
        match in_place(|| held(&location)) {
            // The next session starts the replication from scratch.
            Err(skep_storage::Error::Damaged(_)) => Ok(Held::default()),
            other => Ok(other?),
        }
    }

    /// Creates the directory for the source's session. Returns that directory and its limits.
    pub async fn prepare(
        &self,
        handshake: &Handshake,
        held: Held,
        generation: u64,
    ) -> Result<(PathBuf, Options), VolumeError> {
        let folder = self.root().await?.join(&handshake.id);
        self.store.ensure_same_users(handshake.root_uid)?;
        let (location, note) = (folder.join("copy"), folder.join("handshake"));
        in_place(|| {
            disk::make_folder(&location).on_file("create", &location)?;
            if handshake.wanted_at.is_none() {
                write_generation(&folder, generation)?;
                disk::replace(&note, &handshake.encode_to_vec()).on_file("write", &note)?;
            }
            // Replication stops before the disk counts as nearly full, because the node's own tasks have priority.
            let (defaults, disk_space) = (Options::default(), skep_storage::disk_space(&location)?);
            let keep_free = DISK_BYTES
                .min(disk_space.total / DISK_PART)
                .max(defaults.keep_free);
            let (needed, spare) = (
                handshake.bytes.saturating_sub(held.bytes),
                disk_space.spare(keep_free),
            );
            if held.at == 0 && needed > spare {
                let [needed, spare] = [needed, spare].map(|bytes| bytes >> 20);
                return Err(VolumeError::permanent(format!(
                    "the disk has no room: the copy needs {needed} MiB, and {spare} MiB may be used"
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
    pub async fn discard(&self, id: &str) -> Result<(), VolumeError> {
        let folder = self.root().await?.join(id);
        Ok(blocking(move || disk::remove_folder(&folder).on_file("remove", &folder)).await?)
    }

    /// For a failover: puts a standby's newest recovery point where a move receives its volumes. Idempotent.
    pub async fn unpack(&self, id: &str, item: &MoveItem) -> Result<(), VolumeError> {
        let (folder, mut folders) = (self.root().await?.join(id), Vec::new());
        let handshake = in_place(|| stored_handshake(&folder))?;
        self.store.ensure_same_users(handshake.root_uid)?;
        let mut labels = handshake.volumes.into_iter();
        for volume in &item.volumes {
            let incoming = self
                .store
                .create_incoming(item, volume, labels.next().unwrap_or_default().labels)
                .await?;
            let (volume, emptied) = (volume.clone(), incoming.clone());
            blocking(move || disk::remove_folder(&emptied).and_then(|()| disk::make_folder(&emptied)))
                .await
                .on_file("empty", &incoming)?;
            folders.push(in_place(|| transfer_path(&volume, &incoming))?);
        }
        let options = Options {
            may_link: true,
            ..Options::default()
        };
        Ok(TRANSFER
            .unpack(folder.join("copy"), i64::MAX, folders, options)
            .await?)
    }

    /// Removes the standbys that the managers have `dropped`, and old unassigned ones of this `generation`.
    pub async fn sweep(
        &self,
        is_wanted: impl Fn(&str) -> bool,
        dropped: &BTreeSet<String>,
        generation: u64,
    ) -> Result<(), VolumeError> {
        let root = self.root().await?;
        for folder in in_place(|| if_found(disk::list(&root)))
            .on_file("list", &root)?
            .unwrap_or_default()
        {
            let id = folder
                .file_name()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            if !is_wanted(&id) && (dropped.contains(&id) || in_place(|| is_abandoned(&folder, generation))) {
                tracing::info!(id, "removing a copy of volumes");
                blocking(move || disk::remove_folder(&folder).on_file("remove", &folder)).await?;
            }
        }
        Ok(())
    }
}

/// Reads the source's handshake, which names the volumes of the standby in this directory. This function blocks.
pub fn stored_handshake(folder: &Path) -> Result<Handshake, VolumeError> {
    let note = folder.join("handshake");
    let bytes = disk::read(&note).on_file("read", &note)?;
    Handshake::decode(bytes.as_slice())
        .map_err(|_| VolumeError::permanent(format!("{} is damaged", note.display())))
}

fn write_generation(folder: &Path, generation: u64) -> Result<(), FileError> {
    let path = folder.join("generation");
    disk::replace(&path, generation.to_string().as_bytes()).on_file("write", &path)
}

/// Whether an unassigned standby may be removed. Managers that were restored from a backup have another generation. They may have forgotten the last standby of a dead node, so such a standby is kept.
fn is_abandoned(folder: &Path, generation: u64) -> bool {
    // Each round replaces a file in `copy/`.
    match if_found(fs::metadata(folder.join("copy")).and_then(|found| found.modified())) {
        // A removal was interrupted.
        Ok(None) => true,
        Ok(Some(changed)) => {
            let stored = fs::read_to_string(folder.join("generation"));
            changed.elapsed().is_ok_and(|age| age > UNKNOWN)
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
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("copy");
        fs::create_dir(&copy).unwrap();
        write_generation(folder.path(), 1).unwrap();
        assert!(!is_abandoned(folder.path(), 1));
        let last_round = SystemTime::now() - 2 * UNKNOWN;
        fs::File::open(&copy).unwrap().set_modified(last_round).unwrap();
        assert!(is_abandoned(folder.path(), 1));
        assert!(!is_abandoned(folder.path(), 2));
    }
}
