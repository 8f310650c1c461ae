//! Limits the size of the next append to one member, like TCP's slow start. An append counts as progress only
//! once the member has confirmed all of it, so a member behind a slow link needs small appends.

/// The first limit, in bytes. The slowest supported link transfers this much in one second.
const INITIAL_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug)]
pub struct AppendLimit(u64);

impl AppendLimit {
    /// The limit of a new connection. It also applies after a large append has failed, because on a slow link
    /// a retry of the same size would time out again.
    pub const INITIAL: AppendLimit = AppendLimit(INITIAL_BYTES);

    /// Doubles the limit. Call this when the member confirms an append that was truncated to the limit.
    pub fn grow(&mut self) {
        self.0 = self.0.saturating_mul(2);
    }

    /// Returns how many entries fit into the next append, given their sizes in bytes. The first entry is
    /// always included.
    pub fn count(self, sizes: impl IntoIterator<Item = u64>) -> usize {
        let totals = sizes.into_iter().scan(0, |total, size| {
            *total += size;
            Some(*total)
        });
        let taken = totals.enumerate();
        taken
            .take_while(|(index, total)| *index == 0 || *total <= self.0)
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_doubles() {
        let sizes = [20_000; 50];
        let mut limit = AppendLimit::INITIAL;
        assert_eq!(limit.count(sizes), 3);
        limit.grow();
        assert_eq!(limit.count(sizes), 6);
    }

    #[test]
    fn an_entry_above_the_limit_is_sent_alone() {
        let limit = AppendLimit::INITIAL;
        assert_eq!(limit.count([1 << 20, 1]), 1);
        assert_eq!(limit.count([]), 0);
    }
}
