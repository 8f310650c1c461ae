//! Decides when a task that is shutting down is *released*, which means that it may be stopped. Every
//! connected node must first confirm that it removed the task from its tables (virtual IPs, DNS, published
//! ports). This file therefore tracks which updates each session has been sent and has acknowledged. It does
//! no I/O.

use std::collections::{BTreeSet, VecDeque};

/// Tracks the Raft index up to which one node has applied the state.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The state index that the last set was computed from. The set was not sent if nothing had changed.
    computed: u64,
    /// The sets that were sent but not acknowledged. Each pair is the set's index and the node's index before
    /// that set.
    outstanding: VecDeque<(u64, u64)>,
    /// The index in the node's last acknowledgement.
    acknowledged: Option<u64>,
}

impl Progress {
    /// Records that a set was computed from the state at `index`. `sent` is whether it had changes and was
    /// sent.
    pub fn record_computed(&mut self, index: u64, sent: bool) {
        // A node acknowledges each index only once. A message repeats an index when it only releases tasks,
        // or is the first of a session.
        if sent && self.acknowledged != Some(index) {
            self.outstanding.push_back((index, self.computed));
        }
        self.computed = index;
    }

    /// Records that the node has applied all sets up to this index. Returns whether
    /// [`Progress::applied_index`] changed.
    pub fn acknowledge(&mut self, index: u64) -> bool {
        let before = self.applied_index();
        self.acknowledged = Some(index);
        while self.outstanding.front().is_some_and(|(sent, _)| *sent <= index) {
            self.outstanding.pop_front();
        }
        self.applied_index() != before
    }

    /// The index up to which the node's tables reflect the state.
    pub fn applied_index(&self) -> u64 {
        self.outstanding
            .front()
            .map_or(self.computed, |(_, before)| *before)
    }
}

/// Adds to `released` the withdrawn tasks that all sessions have removed from their tables, and drops those
/// that are no longer withdrawn. `withdrawn` has the index of each withdrawal. A released task stays
/// released, because a later session starts from a set without it. Returns whether anything changed.
pub fn release(
    released: &mut BTreeSet<String>,
    withdrawn: impl IntoIterator<Item = (String, u64)>,
    applied: impl IntoIterator<Item = u64>,
) -> bool {
    let applied = applied.into_iter().min().unwrap_or(u64::MAX);
    let next = withdrawn
        .into_iter()
        .filter(|(task_id, at)| *at <= applied || released.contains(task_id))
        .map(|(task_id, _)| task_id)
        .collect();
    let changed = *released != next;
    *released = next;
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_clean_up_to_what_it_acknowledged() {
        let mut progress = Progress::default();
        progress.record_computed(5, true);
        assert_eq!(progress.applied_index(), 0);
        assert!(progress.acknowledge(5));
        assert_eq!(progress.applied_index(), 5);
        progress.record_computed(7, false);
        assert_eq!(progress.applied_index(), 7);
        progress.record_computed(9, true);
        progress.record_computed(12, true);
        assert_eq!(progress.applied_index(), 7);
        assert!(progress.acknowledge(9));
        assert_eq!(progress.applied_index(), 9);
        assert!(!progress.acknowledge(9));
        assert!(progress.acknowledge(12));
        assert_eq!(progress.applied_index(), 12);
    }

    #[test]
    fn a_set_with_an_acknowledged_index_needs_no_second_acknowledgement() {
        let mut progress = Progress::default();
        progress.acknowledge(5);
        progress.record_computed(5, true);
        assert_eq!(progress.applied_index(), 5);
        progress.record_computed(7, true);
        assert!(progress.acknowledge(7));
        progress.record_computed(7, true);
        progress.record_computed(8, false);
        assert_eq!(progress.applied_index(), 8);
    }

    #[test]
    fn a_task_is_released_when_the_last_session_is_clean_and_stays_released() {
        let mut released = BTreeSet::new();
        let tasks = || [("t".to_string(), 10)];
        assert!(!release(&mut released, tasks(), [10, 9]));
        assert!(release(&mut released, tasks(), [10, 11]));
        assert!(!release(&mut released, tasks(), [10, 0]));
        assert!(released.contains("t"));
        assert!(release(&mut released, [], [10]));
        assert!(released.is_empty());
        assert!(
            release(&mut released, tasks(), []),
            "no session in reach holds nothing up"
        );
    }
}
