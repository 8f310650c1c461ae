//! Remembers on the leader which log entry each manager confirmed last. The leader sends that entry's id back
//! to the manager, which can notice if its disk was rolled back (`request_validation.rs`).

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::types::LogId;

#[derive(Default)]
pub struct ConfirmedEntries {
    /// For each member's Raft id, the last entry that it confirmed, with the leader's term at that time.
    last: Mutex<BTreeMap<u64, (u64, LogId)>>,
}

impl ConfirmedEntries {
    /// Records that the member confirmed everything up to `entry` to the leader of `term`.
    pub fn record(&self, raft_id: u64, term: u64, entry: Option<LogId>) {
        let Some(entry) = entry else { return };
        let mut last = self.last.lock();
        match last.get_mut(&raft_id) {
            Some(current) if current.0 == term => current.1 = current.1.max(entry),
            _ => {
                last.insert(raft_id, (term, entry));
            }
        }
    }

    /// The last entry that the member confirmed to the leader of `term`.
    pub fn get(&self, raft_id: u64, term: u64) -> Option<LogId> {
        let last = self.last.lock();
        let (_, entry) = last.get(&raft_id).filter(|(entry_term, _)| *entry_term == term)?;
        Some(*entry)
    }
}
