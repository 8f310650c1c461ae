//! Records which log entries this manager has stored and applied. Also records which entries it is known to
//! have had in the past. `request_validation.rs`, `rollback_detection.rs` and `state_hash.rs` use this
//! history to detect a disk that was rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;

use super::high_water_mark::HighWaterMark;
use super::log::WeakLogReader;
use super::log_divergence::Lineage;
use super::state_machine::StateMachine;
use super::types::*;
use crate::rpc::wire::StateHash;

/// What this manager knows about its own log, outside openraft.
pub struct History {
    pub high_water_mark: HighWaterMark,
    pub lineage: watch::Receiver<Lineage>,
    pub log: WeakLogReader,
    pub hashes: Hashes,
    /// Receives each state for which a hash is due (`state_hash.rs`).
    pub due: watch::Receiver<Arc<ClusterState>>,
    /// The vote of the latest leader whose requests can be checked. See [`Self::is_leader_checked`].
    checked_vote: Mutex<Option<Vote>>,
    snapshot_bytes: Arc<AtomicU64>,
}

impl History {
    pub fn new(high_water_mark: HighWaterMark, machine: &StateMachine, log: WeakLogReader) -> History {
        History {
            high_water_mark,
            lineage: machine.lineage(),
            due: machine.due(),
            log,
            hashes: Hashes::default(),
            checked_vote: Mutex::new(None),
            snapshot_bytes: machine.snapshot_bytes(),
        }
    }

    /// The last entry that this member has.
    pub fn last(&self) -> Option<LogId> {
        self.log.tip().max(self.lineage.borrow().last())
    }

    /// Whether a member whose log ends with `last` may become leader, as far as this member knows. Always
    /// false while this member is new and has no history.
    pub fn may_lead(&self, last: Option<LogId>) -> bool {
        let is_new = self.last().is_none() && self.high_water_mark.committed().entry().is_none();
        !is_new && self.high_water_mark.may_lead(last)
    }

    /// Records a disk rollback: this member once had the entry `confirmed`, and no longer has it.
    pub fn record_rollback(&self, confirmed: LogId) {
        let has = self.last();
        if self.high_water_mark.record_rollback(confirmed, has) {
            tracing::error!(
                had = confirmed.index,
                has = has.map_or(0, |last| last.index),
                "the disk of this manager was rolled back: it has less than it confirmed, and copies the rest from the others"
            );
        }
    }

    /// Detects a rollback by comparing the log with the high-water mark, which is kept outside the store.
    pub(super) fn check_high_water_mark(&self) {
        if let Some(lost) = self.high_water_mark.lost_entry(self.last()) {
            self.record_rollback(lost);
        }
    }

    /// The size of this member's snapshot; 0 without one.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// Whether `request_validation.rs` can check the requests of the leader with this vote. That is the case
    /// once this member has applied all entries that were committed before that leader's first request.
    pub fn is_leader_checked(&self, vote: Vote) -> bool {
        *self.checked_vote.lock() == Some(vote)
    }

    pub fn mark_leader_checked(&self, vote: Vote) {
        *self.checked_vote.lock() = Some(vote);
    }
}

/// The number of hashes that are kept and reported.
const MAX_HASHES: usize = 8;

/// The most recent state hashes, by log index.
#[derive(Default)]
pub struct Hashes(Mutex<BTreeMap<u64, Vec<u8>>>);

impl Hashes {
    pub fn all(&self) -> Vec<StateHash> {
        let hashes = self.0.lock();
        hashes
            .iter()
            .map(|(index, hash)| StateHash {
                index: *index,
                hash: hash.clone(),
            })
            .collect()
    }

    pub(super) fn insert(&self, index: u64, hash: Vec<u8>) {
        let mut hashes = self.0.lock();
        hashes.insert(index, hash);
        if hashes.len() > MAX_HASHES {
            hashes.pop_first();
        }
    }
}
