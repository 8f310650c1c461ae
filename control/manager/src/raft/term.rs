//! Numbers Raft's terms. A new term is at least the Unix time in microseconds, plus a random step.
//!
//! A manager whose disk was rolled back may have forgotten some terms. If it led one of them again, it would
//! write different entries under the same ids. The random step prevents that, whatever the clock says.
//!
//! If the clocks are right, the new term is also greater than all forgotten terms. A manager that returns
//! with the lost entries then cannot depose the managers that went on without them.

use std::fmt;

use openraft::vote::RaftTerm;

/// The max random step.
const MAX_STEP: u64 = 1 << 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Term(pub u64);

impl RaftTerm for Term {
    fn next(&self) -> Term {
        let now = u64::try_from(jiff::Timestamp::now().as_microsecond()).unwrap_or(0);
        Term(self.0.max(now).saturating_add(rand::random_range(1..=MAX_STEP)))
    }

    fn as_u64(&self) -> Option<u64> {
        Some(self.0)
    }
}

impl From<u64> for Term {
    fn from(number: u64) -> Term {
        Term(number)
    }
}

impl fmt::Display for Term {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[skep_sim_kernel::test]
    async fn new_term_exceeds_forgotten_terms() {
        let forgotten = Term(1).next().next().next();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(Term(1).next() > forgotten);
    }

    #[skep_sim_kernel::test]
    async fn terms_ahead_of_the_clock_advance_at_random() {
        let ahead = Term(u64::MAX / 2);
        assert!(ahead.next() > ahead);
        assert_ne!(ahead.next(), ahead.next());
    }
}
