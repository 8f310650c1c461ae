//! Records which log entries this manager has stored and applied. Also records what is known about the entries that it had earlier.
//! `admit.rs`, `recall.rs` and `audit.rs` use this history to detect a disk that was rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;

use super::lineage::Lineage;
use super::log::Peek;
use super::machine::Machine;
use super::past::Past;
use super::types::*;
use crate::rpc::wire::StateHash;

pub struct History {
    pub past: Past,
    pub lineage: watch::Receiver<Lineage>,
    pub log: Peek,
    pub hashes: Hashes,
    /// States that are to be hashed.
    pub due: watch::Receiver<Arc<ClusterState>>,
    /// The vote of the last leader whose requests were checked against all earlier commits.
    met: Mutex<Option<Vote>>,
    snapshot_bytes: Arc<AtomicU64>,
}

impl History {
    pub fn new(past: Past, machine: &Machine, log: Peek) -> History {
        History {
            past,
            lineage: machine.lineage(),
            due: machine.due(),
            log,
            hashes: Hashes::default(),
            met: Mutex::new(None),
            snapshot_bytes: machine.snapshot_bytes(),
        }
    }

    /// The last entry that this member has.
    pub fn last(&self) -> Option<LogId> {
        self.log.tip().max(self.lineage.borrow().last())
    }

    /// Whether a member whose log ends with `last` may lead, as far as this member knows. A new member knows nothing.
    pub fn may_lead(&self, last: Option<LogId>) -> bool {
        let is_new = self.last().is_none() && self.past.known().entry().is_none();
        !is_new && self.past.may_lead(last)
    }

    /// Records a disk rollback: this member once had the entry `confirmed`, and no longer has it.
    pub fn note_setback(&self, confirmed: LogId) {
        let has = self.last();
        if self.past.note_setback(confirmed, has) {
            tracing::error!(
                had = confirmed.index,
                has = has.map_or(0, |last| last.index),
                "the disk of this manager was set back: it has less than it confirmed, and copies the rest from the others"
            );
        }
    }

    /// Detects a rollback by comparing the log with the high-water mark, which is kept outside the store.
    pub(super) fn compare_with_past(&self) {
        if let Some(lost) = self.past.lost(self.last()) {
            self.note_setback(lost);
        }
    }

    /// The size of this member's snapshot; 0 without one.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// Whether the requests of the leader with this vote have been checked against all earlier commits.
    pub fn has_met(&self, vote: Vote) -> bool {
        *self.met.lock() == Some(vote)
    }

    pub fn note_met(&self, vote: Vote) {
        *self.met.lock() = Some(vote);
    }
}

/// The number of hashes that are kept and reported.
const KEPT: usize = 8;

/// The last hashes by index.
#[derive(Default)]
pub struct Hashes(Mutex<BTreeMap<u64, Vec<u8>>>);

impl Hashes {
    pub fn all(&self) -> Vec<StateHash> {
        let kept = self.0.lock();
        kept.iter()
            .map(|(index, hash)| StateHash {
                index: *index,
                hash: hash.clone(),
            })
            .collect()
    }

    pub(super) fn keep(&self, index: u64, hash: Vec<u8>) {
        let mut kept = self.0.lock();
        kept.insert(index, hash);
        if kept.len() > KEPT {
            kept.pop_first();
        }
    }
}
