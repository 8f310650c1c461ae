//! The assignment cache (`assignments.pb`) stores this node's assignments. The node follows them until a
//! manager sends new ones. This module detects a file that is damaged or from another version.
//! `state_dir_health.rs` decides when to write, and handles a full disk.
//!
//! The cache has no secrets, configs, certificates or keys for backups: nodes keep these in memory only.
//! Running containers keep their files while the agent is down. New containers wait for the managers.
//!
//! A small cache is rewritten at each change. A large one is a snapshot, and `assignment-changes.pb` holds
//! the changes since then. That file names its snapshot, so a new snapshot supersedes it in one atomic step.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use skep_common::checksummed_file::{self, Content};
use skep_common::{FileContext, FileError};
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::{AssignmentChanges, Assignments, NodeId};

const FORMAT_VERSION: u32 = 2;
/// The max size of the changes in bytes. A cache that is smaller than this has no file of changes.
const MAX_CHANGES_BYTES: usize = 64 << 10;

/// The stored form of the assignment cache (`assignments.pb`): the node's assignments and their Raft index.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "skep_model::prost_shim")]
struct Record {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(message, required, tag = "2")]
    node_id: NodeId,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(message, required, tag = "4")]
    assignments: Assignments,
    /// A random id if the cache may have a file of changes, and 0 otherwise.
    #[prost(uint64, tag = "6")]
    snapshot_id: u64,
}

/// The content of `assignment-changes.pb`: all changes since a snapshot, and the resulting Raft index.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "skep_model::prost_shim")]
pub struct ChangesFile {
    #[prost(uint64, tag = "1")]
    snapshot_id: u64,
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(message, required, tag = "3")]
    changes: AssignmentChanges,
}

#[derive(Clone, Debug)]
pub struct AssignmentCache {
    path: PathBuf,
    changes_path: PathBuf,
}

impl AssignmentCache {
    pub fn new(state_dir: &Path) -> AssignmentCache {
        AssignmentCache {
            path: state_dir.join("assignments.pb"),
            changes_path: state_dir.join("assignment-changes.pb"),
        }
    }

    /// Loads this node's cached assignments, which no manager has confirmed yet. Returns an empty set if
    /// there are none.
    pub fn load(&self, node_id: &NodeId) -> DesiredState {
        match self.load_any() {
            Some(desired) if desired.node_id == node_id => return desired,
            Some(desired) => tracing::info!(
                node = desired.node_id.as_str(),
                "the assignment cache belongs to another node"
            ),
            None => {}
        }
        DesiredState {
            node_id: node_id.clone(),
            ..DesiredState::default()
        }
    }

    /// Loads the cached assignments without checking which node they belong to. A damaged file counts as
    /// missing, and is retained for analysis. Ignoring the file is safe, because the node removes nothing
    /// until the managers have sent its complete assignments.
    pub fn load_any(&self) -> Option<DesiredState> {
        let record = match checksummed_file::read(&self.path) {
            Content::Missing => return None,
            Content::Intact(bytes) => Record::decode(bytes.as_slice()).map_err(|error| error.to_string()),
            Content::Damaged(reason) => Err(reason),
        };
        match record.and_then(|record| self.add_changes(record)) {
            Ok(record) if record.format == FORMAT_VERSION => Some(DesiredState {
                node_id: record.node_id,
                assignments: Arc::new(record.assignments),
                index: record.index,
                ..DesiredState::default()
            }),
            Ok(record) => {
                tracing::info!(
                    format = record.format,
                    "the assignment cache has another format version"
                );
                None
            }
            Err(reason) => {
                self.retain_damaged(&reason);
                None
            }
        }
    }

    /// Applies the changes since the snapshot. After a crash that followed the snapshot at once, their file
    /// is missing or belongs to an older snapshot.
    fn add_changes(&self, mut record: Record) -> Result<Record, String> {
        if record.snapshot_id == 0 {
            return Ok(record);
        }
        let stored = match checksummed_file::read(&self.changes_path) {
            Content::Missing => return Ok(record),
            Content::Intact(bytes) => {
                ChangesFile::decode(bytes.as_slice()).map_err(|error| error.to_string())
            }
            Content::Damaged(reason) => Err(reason),
        };
        let stored = stored.map_err(|reason| format!("{}: {reason}", self.changes_path.display()))?;
        if stored.snapshot_id == record.snapshot_id {
            record.assignments.apply(&stored.changes);
            record.index = stored.index;
        }
        Ok(record)
    }

    fn retain_damaged(&self, reason: &str) {
        let path = self.path.display();
        match checksummed_file::retain_damaged(&self.path) {
            Ok(retained) => {
                let retained = retained.display();
                tracing::error!(%path, reason, kept_as = %retained, "the assignment cache is damaged: this node waits for its managers");
            }
            Err(error) => {
                tracing::error!(%path, reason, error = %chain(&error), "the assignment cache is damaged, and cannot be renamed");
            }
        }
    }

    /// Replaces the file atomically: a crash leaves the old or the new assignments.
    ///
    /// # Errors
    /// When the file cannot be written. The old assignments then stay.
    pub fn store(&self, desired: &DesiredState) -> Result<(), FileError> {
        self.write_snapshot(&record(desired))
    }

    /// Like [`Self::store`], but writes only the changes to a large cache. `previous` has the result of the
    /// last call and the changes since that call, if both are known. Only one writer may use the cache.
    ///
    /// # Errors
    /// When a file cannot be written. The cache then has the old or the new assignments.
    pub fn store_changes(
        &self,
        desired: &DesiredState,
        previous: Option<(ChangesFile, AssignmentChanges)>,
    ) -> Result<Option<ChangesFile>, FileError> {
        if let Some((mut file, mut changes)) = previous {
            changes.put = without_secrets(changes.put);
            changes.removed = without_secrets(changes.removed);
            // Removals are applied first, so a key may stay in `removed` when it is put again.
            file.changes.put.apply(&changes);
            file.changes.removed.extend([changes.removed]);
            file.index = desired.index;
            if file.encoded_len() <= MAX_CHANGES_BYTES {
                return self.write_changes(file).map(Some);
            }
        }
        let mut record = record(desired);
        if record.encoded_len() <= MAX_CHANGES_BYTES {
            return self.write_snapshot(&record).map(|()| None);
        }
        record.snapshot_id = rand::random::<u64>() | 1;
        self.write_snapshot(&record)?;
        // This replaces a damaged file, which would make the new snapshot unusable too.
        let no_changes = ChangesFile {
            snapshot_id: record.snapshot_id,
            index: record.index,
            changes: AssignmentChanges::default(),
        };
        self.write_changes(no_changes).map(Some)
    }

    fn write_snapshot(&self, record: &Record) -> Result<(), FileError> {
        checksummed_file::write(&self.path, &record.encode_to_vec(), true)
            .on_file("write the assignment cache", &self.path)
    }

    fn write_changes(&self, file: ChangesFile) -> Result<ChangesFile, FileError> {
        checksummed_file::write(&self.changes_path, &file.encode_to_vec(), true)
            .on_file("write the assignment cache", &self.changes_path)?;
        Ok(file)
    }
}

fn record(desired: &DesiredState) -> Record {
    Record {
        format: FORMAT_VERSION,
        node_id: desired.node_id.clone(),
        index: desired.index,
        assignments: without_secrets((*desired.assignments).clone()),
        snapshot_id: 0,
    }
}

fn without_secrets(assignments: Assignments) -> Assignments {
    Assignments {
        secrets_and_configs: BTreeMap::new(),
        certificates: BTreeMap::new(),
        repositories: BTreeMap::new(),
        spare_images: BTreeMap::new(),
        ..assignments
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use skep_model::{CertificateAssignment, PeerAssignment, RepositoryAssignment, SecretOrConfigAssignment};
    use skep_sim::{Crash, Failure, Fault, Image, SeededRng, SimDisk};

    use super::*;

    fn desired() -> DesiredState {
        let peer = PeerAssignment {
            node_id: "n2".into(),
            index: 2,
            ..PeerAssignment::default()
        };
        DesiredState {
            node_id: "n1".into(),
            assignments: Arc::new(Assignments::single(peer)),
            index: 7,
            complete: true,
        }
    }

    #[test]
    fn stored_assignments_load_as_unconfirmed() {
        let dir = tempfile::tempdir().unwrap();
        let cache = AssignmentCache::new(dir.path());
        assert!(cache.load(&"n1".into()).assignments.is_empty());
        cache.store(&desired()).unwrap();
        let expected = DesiredState {
            complete: false,
            ..desired()
        };
        assert_eq!(cache.load(&"n1".into()), expected);
        // Left behind by an earlier membership.
        assert!(cache.load(&"n3".into()).assignments.is_empty());
    }

    /// A peer whose record has about this many kilobytes.
    fn peer(id: &str, kilobytes: usize) -> PeerAssignment {
        PeerAssignment {
            node_id: id.into(),
            hostname: "h".repeat(kilobytes << 10),
            ..PeerAssignment::default()
        }
    }

    /// Edits the assignments and stores them, as the session does.
    fn store_edit(
        cache: &AssignmentCache,
        desired: &mut DesiredState,
        file: &mut Option<ChangesFile>,
        edit: impl FnOnce(&mut Assignments),
    ) -> bool {
        let before = desired.assignments.clone();
        edit(Arc::make_mut(&mut desired.assignments));
        desired.index += 1;
        let changes = before.changes_to(&desired.assignments);
        let stored = cache.store_changes(desired, file.take().zip(Some(changes)));
        stored.map(|next| *file = next).is_ok()
    }

    #[test]
    fn small_changes_do_not_rewrite_a_large_cache() {
        let dir = tempfile::tempdir().unwrap();
        let cache = AssignmentCache::new(dir.path());
        let (mut desired, mut file) = (desired(), None);
        let mut store = |edit: fn(&mut Assignments)| {
            assert!(store_edit(&cache, &mut desired, &mut file, edit));
            let loaded = cache.load(&"n1".into());
            assert_eq!(loaded.index, desired.index);
            assert!(*loaded.assignments == without_secrets((*desired.assignments).clone()));
            fs::read(&cache.path).unwrap()
        };
        let snapshot = store(|all| all.put(peer("large", 100)));
        let edits: [fn(&mut Assignments); 6] = [
            |all| all.put(peer("new", 1)),
            |all| all.peers.retain(|id, _| id.as_str() == "large"),
            |all| all.put(peer("n2", 2)),
            |all| all.put(peer("n2", 1)),
            |all| {
                all.put(SecretOrConfigAssignment {
                    id: "hunter2".into(),
                    data: "hunter2".into(),
                    ..SecretOrConfigAssignment::default()
                });
            },
            |all| all.secrets_and_configs.clear(),
        ];
        for edit in edits {
            assert!(store(edit) == snapshot);
            let bytes = fs::read(&cache.changes_path).unwrap();
            assert!(bytes.len() < 5000);
            assert!(!bytes.windows(7).any(|w| w == b"hunter2"));
        }
        assert!(store(|all| all.put(peer("new", 70))) != snapshot);
        // Without its changes, the snapshot may lack bans and rules, and must not be used.
        fs::write(&cache.changes_path, b"torn").unwrap();
        assert_eq!(cache.load(&"n1".into()).index, 0);
    }

    /// Stores several sets on a disk that sometimes fails, and crashes at every step. Returns the number of
    /// crash points.
    fn crashes(seed: u64) -> Result<u64, String> {
        let sim = SimDisk::new(Image::default());
        let mut chance = SeededRng::new(seed);
        let mut acknowledged = 0;
        let mut points = 0;
        let mut desired = DesiredState {
            index: 0,
            ..desired()
        };
        let mut file = None;
        for index in 1..=8 {
            if chance.one_in(3) {
                let failure = *chance.pick(&[Failure::Full, Failure::Broken]);
                sim.fail(Fault {
                    failure,
                    after: chance.below(5),
                    path: "",
                });
            }
            let first_step = sim.steps();
            // The cache grows and shrinks, so that all orders of snapshots and changes occur.
            let changed = peer(
                if chance.one_in(2) { "a" } else { "b" },
                if chance.one_in(3) { 65 } else { 1 },
            );
            let cache = AssignmentCache::new(sim.root());
            let is_stored = store_edit(&cache, &mut desired, &mut file, |all| all.put(changed));
            sim.heal();
            for steps in first_step..=sim.steps() {
                if is_stored && steps == sim.steps() {
                    acknowledged = index;
                }
                let crash = Crash::random(&mut chance);
                let left = SimDisk::new(sim.image_after(steps).after(crash, &mut chance));
                let found = AssignmentCache::new(left.root()).load(&"n1".into()).index;
                if !checksummed_file::list_damaged(left.root()).is_empty() {
                    return Err(format!("{crash:?} after step {steps}: the cache is damaged"));
                }
                if !(acknowledged..=index).contains(&found) {
                    return Err(format!(
                        "{crash:?} after step {steps}: set {acknowledged} was stored, set {found} is there"
                    ));
                }
                points += 1;
            }
        }
        Ok(points)
    }

    #[test]
    fn search_disks_cache() {
        skep_sim::search("disks", "cache", 0..25, |seed| crashes(seed).unwrap());
    }

    #[test]
    fn secrets_never_touch_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let secret = SecretOrConfigAssignment {
            id: "s1".into(),
            data: "hunter2".into(),
            ..SecretOrConfigAssignment::default()
        };
        let certificate = CertificateAssignment {
            id: "c1".into(),
            pem: "hunter2".into(),
            ..CertificateAssignment::default()
        };
        let mut desired = desired();
        let items = Arc::make_mut(&mut desired.assignments);
        items.put(secret);
        items.put(certificate);
        items.put(RepositoryAssignment {
            master_key: "hunter2".into(),
            ..RepositoryAssignment::default()
        });
        let cache = AssignmentCache::new(dir.path());
        cache.store(&desired).unwrap();
        let bytes = fs::read(dir.path().join("assignments.pb")).unwrap();
        assert!(!bytes.windows(7).any(|w| w == b"hunter2"));
        assert_eq!(cache.load(&"n1".into()).assignments.len(), 1);
    }

    #[test]
    fn torn_temp_file_is_harmless_and_damaged_cache_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let cache = AssignmentCache::new(dir.path());
        cache.store(&desired()).unwrap();
        fs::write(dir.path().join("assignments.pb.new"), b"torn").unwrap();
        assert_eq!(cache.load(&"n1".into()).index, 7);
        fs::write(dir.path().join("assignments.pb"), b"\xff\xff").unwrap();
        let nothing = cache.load(&"n1".into());
        assert!(nothing.index == 0 && !nothing.complete);
        assert_eq!(
            fs::read(dir.path().join("assignments.pb.damaged")).unwrap(),
            b"\xff\xff"
        );
    }
}
