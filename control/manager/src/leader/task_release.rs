//! Decides when a task that is shutting down is *released*, which means that it may be stopped. Every
//! connected node must first confirm that it removed the task from its tables (virtual IPs, DNS, published
//! ports). This file therefore tracks which updates each session has been sent and has acknowledged. It does
//! no I/O.

use std::collections::{BTreeSet, VecDeque};

use skep_model::TaskId;

/// Tracks the Raft index up to which one node has applied the state.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The Raft index of the state from which the node's assignments were last computed, whether or not there
    /// were changes to send.
    computed: u64,
    /// The updates that were sent but not acknowledged. Each pair holds the update's Raft index, and the
    /// index of the assignments before that update.
    outstanding: VecDeque<(u64, u64)>,
    /// The index in the node's last acknowledgement.
    acknowledged: Option<u64>,
}

impl Progress {
    /// Records that the node's assignments were computed from the state at `index`. `sent` is true if an
    /// update was sent to the node.
    pub fn record_computed(&mut self, index: u64, sent: bool) {
        // Expect no acknowledgement for an index that the node has already acknowledged. The same index can
        // be sent twice: in a message that only releases tasks, or in the first message of a session.
        if sent && self.acknowledged != Some(index) {
            self.outstanding.push_back((index, self.computed));
        }
        self.computed = index;
    }

    /// Records that the node has applied all updates up to `index`. Returns whether
    /// [`Progress::applied_index`] changed.
    pub fn acknowledge(&mut self, index: u64) -> bool {
        let before = self.applied_index();
        self.acknowledged = Some(index);
        while self.outstanding.front().is_some_and(|(sent, _)| *sent <= index) {
            self.outstanding.pop_front();
        }
        self.applied_index() != before
    }

    /// The Raft index up to which the node has applied the state to its network tables.
    pub fn applied_index(&self) -> u64 {
        self.outstanding
            .front()
            .map_or(self.computed, |(_, before)| *before)
    }
}

/// Updates `released`, the set of tasks that may be stopped. Returns whether it changed.
///
/// `withdrawn` lists the tasks that nodes must remove from their tables, each with the Raft index of that
/// removal. A task is released once every session has applied that index. It stays released until it leaves
/// `withdrawn`, because a node that connects later never gets the task in its tables.
pub fn release(
    released: &mut BTreeSet<TaskId>,
    withdrawn: impl IntoIterator<Item = (TaskId, u64)>,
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
    fn applied_index_follows_acks() {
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
    fn acked_index_needs_no_second_ack() {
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
    fn release_waits_for_last_session_and_is_final() {
        let mut released = BTreeSet::new();
        let tasks = || [("t".into(), 10)];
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
