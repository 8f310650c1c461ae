//! The Raft log as the leader's loops use it. Tests implement this trait with scripted results.

use std::sync::Arc;

use skep_model::{Applied, Change, Timestamp};
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;

use crate::raft::propose::{ControlError, Proposer};

pub trait Log {
    fn state(&self) -> watch::Receiver<Arc<ClusterState>>;
    /// The swarm's time: the median of the managers' clocks.
    fn now(&self) -> Timestamp;
    /// How many commands this manager has applied since it started. A log entry may hold several.
    fn applied_commands(&self) -> u64;
    /// Proposes a change, and waits until this manager has applied it. Fails once another manager leads.
    fn propose(&self, change: Change) -> impl Future<Output = Result<Applied, ControlError>> + Send;
}

impl Log for Proposer {
    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.group().state()
    }

    fn now(&self) -> Timestamp {
        self.group().clock().now()
    }

    fn applied_commands(&self) -> u64 {
        self.group().applied_commands()
    }

    fn propose(&self, change: Change) -> impl Future<Output = Result<Applied, ControlError>> + Send {
        self.propose_as_leader(change)
    }
}
