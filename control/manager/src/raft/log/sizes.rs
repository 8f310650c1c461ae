//! Tracks the size of Raft log entries in bytes. The sizes determine when to take a snapshot, and how long a
//! new manager may take to catch up.

use std::collections::BTreeMap;

/// The size of each log entry in bytes, by index.
#[derive(Default)]
pub(super) struct Sizes(BTreeMap<u64, u64>);

impl Sizes {
    pub(super) fn record(&mut self, index: u64, bytes: u64) {
        self.0.insert(index, bytes);
    }

    /// Forgets the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        self.0.split_off(&index);
    }

    /// Forgets the entries up to and including `index`.
    pub(super) fn purge(&mut self, index: u64) {
        self.0 = self.0.split_off(&(index + 1));
    }

    /// The bytes of the entries from `index` on.
    pub(super) fn bytes_from(&self, index: u64) -> u64 {
        self.0.range(index..).map(|(_, bytes)| bytes).sum()
    }

    /// Returns the index up to which to purge, so that the remaining entries up to `end` take at most `limit`
    /// bytes. Returns `None` if they already fit.
    pub(super) fn excess(&self, end: u64, limit: u64) -> Option<u64> {
        let mut total = 0;
        let mut newest_first = self.0.range(..=end).rev();
        let too_much = newest_first.find(|(_, bytes)| {
            total += **bytes;
            total > limit
        });
        too_much.map(|(index, _)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_log() {
        let mut sizes = Sizes::default();
        (0..10).for_each(|index| sizes.record(index, 10));
        assert_eq!((sizes.bytes_from(0), sizes.bytes_from(7)), (100, 30));
        assert_eq!((sizes.excess(5, 20), sizes.excess(5, 60)), (Some(3), None));
        sizes.truncate(8);
        sizes.purge(3);
        assert_eq!((sizes.bytes_from(0), sizes.excess(5, 20)), (40, None));
    }
}
