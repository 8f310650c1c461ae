//! Counts DNS queries by outcome, for the node's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// How a query was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The query was answered from the swarm's own names.
    Table,
    /// An upstream server answered the query.
    Upstream,
    /// No upstream server answered the query.
    Failed,
    /// The query was rejected because too many were pending.
    Refused,
    /// Network policy does not allow the name.
    Denied,
}

impl Outcome {
    pub const ALL: [Outcome; 5] = [
        Outcome::Table,
        Outcome::Upstream,
        Outcome::Failed,
        Outcome::Refused,
        Outcome::Denied,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Outcome::Table => "table",
            Outcome::Upstream => "upstream",
            Outcome::Failed => "failed",
            Outcome::Refused => "refused",
            Outcome::Denied => "denied",
        }
    }
}

/// The number of queries per outcome since the server started.
#[derive(Debug, Default)]
pub struct Counts([AtomicU64; Outcome::ALL.len()]);

impl Counts {
    pub(crate) fn add(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn get(&self, outcome: Outcome) -> u64 {
        self.0[outcome as usize].load(Ordering::Relaxed)
    }
}
