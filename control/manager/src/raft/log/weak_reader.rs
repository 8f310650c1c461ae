//! Reads the Raft log while the manager runs, for checks that openraft does not make
//! (`raft/request_validation.rs`, `raft/rollback_detection.rs`). This reader does not keep the store open, so
//! that a stopped manager can start again.

use std::ops::Bound;
use std::sync::{Arc, Weak};

use super::LogError;
use super::tables::Shared;
use crate::raft::types::*;

/// A reader that does not keep the log open. It returns no data once the store is closed.
#[derive(Clone)]
pub struct WeakLogReader(Weak<Shared>);

impl WeakLogReader {
    pub(super) fn new(shared: &Arc<Shared>) -> WeakLogReader {
        WeakLogReader(Arc::downgrade(shared))
    }

    /// For tests: adds `delay` to every later write.
    #[cfg(test)]
    pub fn slow_down(&self, delay: std::time::Duration) {
        self.0.upgrade().expect("the store is open").delay.set(delay);
    }

    /// For how long the current write has been waiting for the disk.
    pub fn write_duration(&self) -> Option<std::time::Duration> {
        self.0
            .upgrade()?
            .writing_since
            .lock()
            .map(|since| since.elapsed())
    }

    /// The last entry that was appended.
    pub fn tip(&self) -> Option<LogId> {
        *self.0.upgrade()?.tip.lock()
    }

    /// The index of the oldest entry that is not on disk yet.
    pub fn first_unwritten(&self) -> Option<u64> {
        self.0.upgrade()?.first_unwritten()
    }

    /// The last entry that openraft has handed to the state machine.
    pub fn committed(&self) -> Option<LogId> {
        *self.0.upgrade()?.committed.lock()
    }

    /// The bytes of the entries from `index` on.
    pub fn bytes_from(&self, index: u64) -> u64 {
        self.0
            .upgrade()
            .map_or(0, |shared| shared.sizes.lock().bytes_from(index))
    }

    /// Returns the index up to which to purge, so that the remaining entries up to `end` take at most `limit`
    /// bytes. Returns `None` if they already fit.
    pub fn excess(&self, end: u64, limit: u64) -> Option<u64> {
        self.0.upgrade()?.sizes.lock().excess(end, limit)
    }

    /// The entries of a range that still exist. Blocking.
    pub fn entries(&self, range: std::ops::RangeInclusive<u64>) -> Result<Vec<LogEntry>, LogError> {
        match self.0.upgrade() {
            Some(shared) => shared.read_stored(
                (Bound::Included(*range.start()), Bound::Included(*range.end())),
                u64::MAX,
            ),
            None => Ok(Vec::new()),
        }
    }
}
