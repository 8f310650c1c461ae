//! Lets the simulation inspect each manager in its process, from the moment the manager starts
//! (`docs/contributing/testing.md`).

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock, Weak};

use skep_orchestrator::state::ClusterState;

use super::group::Group;
use super::types::WatchReceiver;

static OBSERVER: OnceLock<fn(Inspector)> = OnceLock::new();

/// For tests: from now on, `observer` is called for each manager that starts. Only the first call has an
/// effect.
pub fn observe(observer: fn(Inspector)) {
    OBSERVER.get_or_init(|| observer);
}

pub(crate) fn notify_observer(group: &Arc<Group>) {
    if let Some(observer) = OBSERVER.get() {
        observer(Inspector(Arc::downgrade(group)));
    }
}

/// A handle to a manager that does not keep the manager alive.
#[derive(Clone)]
pub struct Inspector(Weak<Group>);

/// A manager's Raft status at one point in time.
#[derive(Clone)]
pub struct RaftStatus {
    pub raft_id: u64,
    /// The term of the last vote that the manager has stored.
    pub term: u64,
    /// Whether the manager is the leader and has committed an entry in its term.
    pub is_leader: bool,
    /// The index of the last entry in the manager's log.
    pub last_index: u64,
    /// Term and index of the current membership entry.
    pub membership_log_id: (u64, u64),
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    pub state: Arc<ClusterState>,
    /// Whether the manager has detected that it lost entries.
    pub is_rolled_back: bool,
    pub halted: Option<String>,
}

impl Inspector {
    /// Returns `None` if the manager is gone.
    pub fn status(&self) -> Option<RaftStatus> {
        let group = self.0.upgrade()?;
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let applied_term = metrics.last_applied.map(|id| id.leader_id.term.0);
        Some(RaftStatus {
            raft_id: group.raft_id(),
            term: metrics.vote.leader_id.term.0,
            is_leader: metrics.state.is_leader() && applied_term == Some(metrics.current_term.0),
            last_index: group.history().last().map_or(0, |id| id.index),
            membership_log_id: members
                .log_id()
                .map_or((0, 0), |id| (id.leader_id.term.0, id.index)),
            voters: members.voter_ids().collect(),
            learners: members.membership().non_write_voter_ids().collect(),
            state: group.state().borrow().clone(),
            is_rolled_back: group.history().high_water_mark.rollback().is_some(),
            halted: group.halted().borrow().clone(),
        })
    }

    /// Drops all entries that the snapshot covers, so that a lagging manager needs the snapshot. Returns
    /// false if the manager is gone.
    pub async fn purge(&self) -> bool {
        let Some(raft) = self.0.upgrade().map(|group| group.raft().clone()) else {
            return false;
        };
        raft.trigger().purge_log(u64::MAX).await.is_ok()
    }
}
