//! Remembers which leader wrote which log entries, to find the first entry at which two managers' logs
//! differ. `request_validation.rs` reacts to such a difference.
//!
//! A [`Lineage`] is the list of the first entry that each leader wrote. Managers with the same entries have
//! the same lineage, so the first difference shows where a manager lost entries.

use std::sync::Arc;

use super::types::LogId;

/// The max number of leaders remembered. The leaders of older entries are unknown.
const MAX_LEADERS: usize = 4096;

/// Records which leader wrote each applied log entry. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The first entry of each leader, in order.
    firsts: Arc<Vec<LogId>>,
    /// The last entry that was applied.
    last: Option<LogId>,
}

impl Lineage {
    pub fn new(firsts: Vec<LogId>, last: Option<LogId>) -> Lineage {
        Lineage {
            firsts: Arc::new(firsts),
            last,
        }
    }

    /// Records the next applied entry.
    pub fn push(&mut self, id: LogId) {
        self.last = Some(id);
        let is_known = self.firsts.last().map(|first| first.leader_id) == Some(id.leader_id);
        if is_known {
            return;
        }
        let firsts = Arc::make_mut(&mut self.firsts);
        firsts.push(id);
        if firsts.len() > MAX_LEADERS {
            firsts.remove(0);
        }
    }

    pub fn last(&self) -> Option<LogId> {
        self.last
    }

    pub fn firsts(&self) -> &[LogId] {
        &self.firsts
    }

    /// Returns the id of the entry at `index`. Returns `None` if the entry was not applied, or is so old that
    /// the lineage no longer lists the leader that wrote it.
    pub fn at(&self, index: u64) -> Option<LogId> {
        if self.last.is_none_or(|last| index > last.index) {
            return None;
        }
        let after = self.firsts.partition_point(|first| first.index <= index);
        let first = self.firsts.get(after.checked_sub(1)?)?;
        Some(LogId::new(first.leader_id, index))
    }

    /// Whether a different entry was applied at this index.
    pub fn contradicts(&self, id: LogId) -> bool {
        self.at(id.index).is_some_and(|local| local != id)
    }

    /// Returns the first index at which the two lineages differ, among the indexes that both cover.
    pub fn first_difference(&self, other: &Lineage) -> Option<u64> {
        // Lineages can start to differ only at a leader's first entry.
        let boundaries = self.firsts.iter().chain(other.firsts.iter());
        boundaries
            .map(|first| first.index)
            .filter(|index| match (self.at(*index), other.at(*index)) {
                (Some(local), Some(theirs)) => local != theirs,
                _ => false,
            })
            .min()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::raft::types::log_id;

    fn id(term: u64, index: u64) -> LogId {
        log_id(term, 1, index)
    }

    fn lineage(terms: &[u64]) -> Lineage {
        let mut lineage = Lineage::default();
        for (index, term) in terms.iter().enumerate() {
            lineage.push(id(*term, index as u64));
        }
        lineage
    }

    #[test]
    fn records_leader_of_applied_entries_only() {
        let lineage = lineage(&[0, 1, 1, 3]);
        assert_eq!(lineage.firsts().len(), 3);
        assert_eq!(lineage.at(2), Some(id(1, 2)));
        assert_eq!(lineage.at(4), None);
        assert!(lineage.contradicts(id(2, 2)));
        assert!(!lineage.contradicts(id(1, 2)));
        assert!(!lineage.contradicts(id(9, 4)), "it was not applied here");
        assert_eq!(Lineage::default().at(0), None);
    }

    #[test]
    fn evicted_history_causes_no_conflict() {
        let terms: Vec<u64> = (0..MAX_LEADERS as u64 + 10).collect();
        let lineage = lineage(&terms);
        assert_eq!(lineage.firsts().len(), MAX_LEADERS);
        assert!(!lineage.contradicts(id(77, 3)));
        assert!(lineage.contradicts(id(77, 20)));
    }

    proptest! {
        #[test]
        fn first_difference_is_first_term_mismatch(
            common in prop::collection::vec(0u64..3, 1..8),
            own in prop::collection::vec(0u64..3, 0..8),
            theirs in prop::collection::vec(0u64..3, 0..8),
        ) {
            // Terms only rise.
            let rising = |tail: &[u64]| {
                let steps = common.iter().chain(tail);
                steps.scan(0, |term, step| { *term += step / 2; Some(*term) }).collect::<Vec<u64>>()
            };
            let own = rising(&own);
            let theirs = rising(&theirs);
            let expected = own.iter().zip(&theirs).position(|(a, b)| a != b).map(|at| at as u64);
            prop_assert_eq!(lineage(&own).first_difference(&lineage(&theirs)), expected);
        }
    }
}
