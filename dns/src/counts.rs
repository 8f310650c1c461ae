//! Counts DNS queries by outcome, for the node's metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// What became of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The swarm's own names answered it.
    Table,
    /// Another server had answered it before.
    Cache,
    /// Another server answered it.
    Upstream,
    /// No other server answered it.
    Failed,
    /// Too many questions were under way.
    Refused,
}

impl Outcome {
    pub const ALL: [Outcome; 5] = [
        Outcome::Table,
        Outcome::Cache,
        Outcome::Upstream,
        Outcome::Failed,
        Outcome::Refused,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Outcome::Table => "table",
            Outcome::Cache => "cache",
            Outcome::Upstream => "upstream",
            Outcome::Failed => "failed",
            Outcome::Refused => "refused",
        }
    }
}

/// Since the server started.
#[derive(Debug, Default)]
pub struct Counts([AtomicU64; Outcome::ALL.len()]);

impl Counts {
    pub(crate) fn add(&self, outcome: Outcome) {
        self.0[outcome as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub fn of(&self, outcome: Outcome) -> u64 {
        self.0[outcome as usize].load(Ordering::Relaxed)
    }
}
