//! The assignment cache (`ledger.pb`) stores this node's assignments. The node follows them until a manager
//! sends new ones. This module detects a file that is damaged or from another version. `state_store.rs`
//! decides when to write, and handles a full disk.
//!
//! The cache has no secrets, configs, certificates or keys for backups: nodes keep these in memory only.
//! Running containers keep their files while the agent is down. New containers wait for the managers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use skep_common::checksummed_file::{self, Content};
use skep_common::{FileContext, FileError};
use skep_host::error_format::chain;
use skep_model::Assignments;
use skep_model::desired_state::DesiredState;

const FORMAT_VERSION: u32 = 1;

/// The stored form of the assignment cache (`ledger.pb`): the node's assignments and their Raft index.
#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(string, tag = "2")]
    node_id: String,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(message, required, tag = "4")]
    assignments: Assignments,
}

#[derive(Clone, Debug)]
pub struct AssignmentCache {
    path: PathBuf,
}

impl AssignmentCache {
    pub fn new(state_dir: &Path) -> AssignmentCache {
        AssignmentCache {
            path: state_dir.join("ledger.pb"),
        }
    }

    /// Loads this node's cached assignments, which no manager has confirmed yet. Returns an empty set if
    /// there are none.
    pub fn load(&self, node_id: &str) -> DesiredState {
        match self.load_any() {
            Some(desired) if desired.node_id == node_id => return desired,
            Some(desired) => tracing::info!(
                node = desired.node_id,
                "the assignment cache belongs to another node"
            ),
            None => {}
        }
        DesiredState {
            node_id: node_id.to_string(),
            ..DesiredState::default()
        }
    }

    /// Loads the cached assignments, whichever node they belong to. A damaged file counts as missing, and is
    /// retained for analysis. That is safe, because nothing is removed before the managers have sent a
    /// complete set.
    pub fn load_any(&self) -> Option<DesiredState> {
        let record = match checksummed_file::read(&self.path) {
            Content::Missing => return None,
            Content::Intact(bytes) => Record::decode(bytes.as_slice()).map_err(|error| error.to_string()),
            Content::Damaged(reason) => Err(reason),
        };
        match record {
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
        let record = Record {
            format: FORMAT_VERSION,
            node_id: desired.node_id.clone(),
            index: desired.index,
            assignments: Assignments {
                payloads: BTreeMap::new(),
                certificates: BTreeMap::new(),
                repositories: BTreeMap::new(),
                ..(*desired.assignments).clone()
            },
        };
        checksummed_file::write(&self.path, &record.encode_to_vec(), true)
            .on_file("write the assignment cache", &self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use skep_model::{CertificateAssignment, PayloadAssignment, PeerAssignment, RepositoryAssignment};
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
    fn what_is_stored_comes_back_unconfirmed() {
        let dir = tempfile::tempdir().unwrap();
        let ledger = AssignmentCache::new(dir.path());
        assert!(ledger.load("n1").assignments.is_empty());
        ledger.store(&desired()).unwrap();
        let expected = DesiredState {
            complete: false,
            ..desired()
        };
        assert_eq!(ledger.load("n1"), expected);
        // Left behind by an earlier membership.
        assert!(ledger.load("n3").assignments.is_empty());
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
            let begin = sim.steps();
            let is_stored = AssignmentCache::new(sim.root())
                .store(&DesiredState { index, ..desired() })
                .is_ok();
            sim.heal();
            for steps in begin..=sim.steps() {
                if is_stored && steps == sim.steps() {
                    acknowledged = index;
                }
                let crash = Crash::random(&mut chance);
                let left = SimDisk::new(sim.image_after(steps).after(crash, &mut chance));
                let found = AssignmentCache::new(left.root()).load("n1").index;
                if !checksummed_file::list_damaged(left.root()).is_empty() {
                    return Err(format!("{crash:?} after step {steps}: the ledger is damaged"));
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
    fn search_disks_ledger() {
        skep_sim::search("disks", "ledger", 0..50, |seed| crashes(seed).unwrap());
    }

    #[test]
    fn secrets_never_touch_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let secret = PayloadAssignment {
            id: "s1".into(),
            data: "hunter2".into(),
            ..PayloadAssignment::default()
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
        let ledger = AssignmentCache::new(dir.path());
        ledger.store(&desired).unwrap();
        let bytes = fs::read(dir.path().join("ledger.pb")).unwrap();
        assert!(!bytes.windows(7).any(|w| w == b"hunter2"));
        assert_eq!(ledger.load("n1").assignments.len(), 1);
    }

    #[test]
    fn a_torn_write_beside_the_ledger_does_no_harm_and_a_damaged_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let ledger = AssignmentCache::new(dir.path());
        ledger.store(&desired()).unwrap();
        fs::write(dir.path().join("ledger.pb.new"), b"torn").unwrap();
        assert_eq!(ledger.load("n1").index, 7);
        fs::write(dir.path().join("ledger.pb"), b"\xff\xff").unwrap();
        let nothing = ledger.load("n1");
        assert!(nothing.index == 0 && !nothing.complete);
        assert_eq!(
            fs::read(dir.path().join("ledger.pb.damaged")).unwrap(),
            b"\xff\xff"
        );
    }
}
