//! The assignment cache (`assignments.pb`) stores this node's assignments. The node follows them until a
//! manager sends new ones. This module detects a file that is damaged or from another version.
//! `state_dir_health.rs` decides when to write, and handles a full disk.
//!
//! The cache has no secrets, configs, certificates or keys for backups: nodes keep these in memory only.
//! Running containers keep their files while the agent is down. New containers wait for the managers.
//!
//! The cache is rewritten at each change, so a long deny list has its own file (`deny-list.pb`). The cache
//! then holds only the shards that differ from that file. A crash between the two writes leaves some shards
//! newer than the cache, which is harmless.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use skep_common::checksummed_file::{self, Content};
use skep_common::{FileContext, FileError};
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::{Assignments, DenyList, DenyShard, NodeId};

const FORMAT_VERSION: u32 = 1;
/// The max size of the deny list's shards in `assignments.pb`, in bytes.
const MAX_INLINE_SHARD_BYTES: usize = 128 << 10;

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
    /// Whether `assignments.deny_list` holds only the shards that differ from those in `deny-list.pb`. If so,
    /// an empty shard marks a removal: the shard is still in that file, but no longer in the deny list.
    #[prost(bool, tag = "5")]
    has_deny_file: bool,
}

#[derive(Clone, Debug)]
pub struct AssignmentCache {
    path: PathBuf,
    deny_path: PathBuf,
}

impl AssignmentCache {
    pub fn new(state_dir: &Path) -> AssignmentCache {
        AssignmentCache {
            path: state_dir.join("assignments.pb"),
            deny_path: state_dir.join("deny-list.pb"),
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
        match record.and_then(|record| self.add_deny_file(record)) {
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

    /// Completes the record's deny list from `deny-list.pb`.
    fn add_deny_file(&self, mut record: Record) -> Result<Record, String> {
        if !record.has_deny_file {
            return Ok(record);
        }
        let stored = match checksummed_file::read(&self.deny_path) {
            Content::Missing => Err("the file is missing".to_string()),
            Content::Intact(bytes) => {
                Assignments::decode(bytes.as_slice()).map_err(|error| error.to_string())
            }
            Content::Damaged(reason) => Err(reason),
        };
        let stored = stored.map_err(|reason| format!("{}: {reason}", self.deny_path.display()))?;
        let mut list = stored.deny_list;
        list.append(&mut record.assignments.deny_list);
        list.retain(|_, shard| !shard.bans.sorted.is_empty());
        record.assignments.deny_list = list;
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
        self.store_changes(desired, &mut DenyList::new())
    }

    /// Like [`Self::store`], but rewrites `deny-list.pb` only when the shards that differ from it have grown
    /// too large. `deny_file` tracks the content of that file between calls. Pass an empty list if the
    /// content is unknown.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn store_changes(&self, desired: &DesiredState, deny_file: &mut DenyList) -> Result<(), FileError> {
        let list = &desired.assignments.deny_list;
        if list.is_empty() {
            deny_file.clear();
        }
        let mut deny_list = changed_shards(deny_file, list);
        if deny_list.values().map(Message::encoded_len).sum::<usize>() > MAX_INLINE_SHARD_BYTES {
            deny_file.clear();
            let content = Assignments {
                deny_list: list.clone(),
                ..Assignments::default()
            };
            checksummed_file::write(&self.deny_path, &content.encode_to_vec(), true)
                .on_file("write the deny list", &self.deny_path)?;
            *deny_file = content.deny_list;
            deny_list.clear();
        }
        let record = Record {
            has_deny_file: !deny_file.is_empty(),
            format: FORMAT_VERSION,
            node_id: desired.node_id.clone(),
            index: desired.index,
            assignments: Assignments {
                deny_list,
                secrets_and_configs: BTreeMap::new(),
                certificates: BTreeMap::new(),
                repositories: BTreeMap::new(),
                ..(*desired.assignments).clone()
            },
        };
        checksummed_file::write(&self.path, &record.encode_to_vec(), true)
            .on_file("write the assignment cache", &self.path)
    }
}

/// Returns the shards of `new` that differ from `old`, and an empty shard for each removed one.
fn changed_shards(old: &DenyList, new: &DenyList) -> DenyList {
    let changed = new.iter().filter(|(id, shard)| old.get(*id) != Some(shard));
    let changed = changed.map(|(id, shard)| (id.clone(), shard.clone()));
    let removed = old.keys().filter(|id| !new.contains_key(*id));
    let removed = removed.map(|id| (id.clone(), DenyShard::default()));
    changed.chain(removed).collect()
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

    #[test]
    fn one_ban_does_not_rewrite_a_long_deny_list() {
        let shard = |id: u8, bans: u8| {
            let networks = (0..bans).map(|last| (std::net::IpAddr::from([11, 0, id, last]).into(), None));
            DenyShard::new(id.to_string(), networks.collect())
        };
        let dir = tempfile::tempdir().unwrap();
        let cache = AssignmentCache::new(dir.path());
        let mut deny_file = DenyList::new();
        let mut desired = desired();
        (0..100).for_each(|id| Arc::make_mut(&mut desired.assignments).put(shard(id, 100)));
        cache.store_changes(&desired, &mut deny_file).unwrap();
        let written = fs::read(&cache.deny_path).unwrap();
        let assignments = Arc::make_mut(&mut desired.assignments);
        assignments.put(shard(1, 101));
        assignments.deny_list.remove("2");
        cache.store_changes(&desired, &mut deny_file).unwrap();
        assert!(fs::read(&cache.deny_path).unwrap() == written);
        assert!(fs::read(&cache.path).unwrap().len() < 5000);
        assert!(cache.load(&"n1".into()).assignments == desired.assignments);
        // Without its bans, the cache must not be used.
        fs::remove_file(&cache.deny_path).unwrap();
        assert_eq!(cache.load(&"n1".into()).index, 0);
    }

    /// Stores several sets on a disk that sometimes fails, and crashes at every step. Returns the number of
    /// crash points.
    fn crashes(seed: u64) -> Result<u64, String> {
        let sim = SimDisk::new(Image::default());
        let mut chance = SeededRng::new(seed);
        let mut acknowledged = 0;
        let mut points = 0;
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
            let is_stored = AssignmentCache::new(sim.root())
                .store(&DesiredState { index, ..desired() })
                .is_ok();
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
        skep_sim::search("disks", "cache", 0..50, |seed| crashes(seed).unwrap());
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
