//! Counts failed tasks, so that the scheduler prefers other nodes when a service keeps failing on one node.
//! Defines how many failures make the scheduler avoid a node, and how long a failure is remembered.
//!
//! The counts are not in the Raft log, so a new leader starts without them (swarmkit
//! manager/scheduler/nodeinfo.go).

use std::collections::BTreeMap;

use skep_model::*;

use crate::state::{ClusterState, Records};

/// The scheduler remembers a task's failure for this long.
const FAILURE_WINDOW: Nanos = 5 * 60 * SECOND;
/// The scheduler avoids a node after this many tasks of one service have failed there.
const FAILURE_THRESHOLD: usize = 5;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct FailureTracker {
    /// The recent failures, keyed by task id so that each task counts once.
    failures: BTreeMap<TaskId, Failure>,
    /// The tasks as of the last call of `observe`.
    last_tasks: Records<Task, TaskId>,
}

/// The number of recent task failures, keyed by (service id, spec version) and then by node id.
pub type FailureCounts<'a> = BTreeMap<(&'a ServiceId, u64), BTreeMap<&'a NodeId, usize>>;

#[derive(Clone, Debug, PartialEq)]
struct Failure {
    node_id: NodeId,
    service_id: ServiceId,
    spec_version: u64,
    at: Timestamp,
}

impl FailureTracker {
    /// Remembers the failed tasks found in `state`, and forgets old failures. Call this before each
    /// [`crate::plan::plan`]. Observing the same state twice changes nothing.
    pub fn observe(&mut self, state: &ClusterState, now: Timestamp) {
        let previous = std::mem::replace(&mut self.last_tasks, Records::clone(&state.tasks));
        for task in previous.changes_to(&state.tasks).filter_map(|(_, _, new)| new) {
            let status = task.status.state();
            let failed = status == TaskState::Failed || status == TaskState::Rejected;
            if failed && !task.node_id.is_empty() && task.withdrawn_at == 0 {
                self.failures.entry(task.id.clone()).or_insert_with(|| Failure {
                    node_id: task.node_id.clone(),
                    service_id: task.service_id.clone(),
                    spec_version: task.spec_version,
                    at: task.meta.updated_at.min(now),
                });
            }
        }
        self.failures
            .retain(|_, failure| failure.at + FAILURE_WINDOW > now);
    }

    /// Counts the recent failures on each node. Nodes below the threshold are left out.
    pub fn by_version(&self, now: Timestamp) -> FailureCounts<'_> {
        let mut counts = FailureCounts::new();
        for failure in self.failures.values().filter(|f| f.at + FAILURE_WINDOW > now) {
            let by_node = counts
                .entry((&failure.service_id, failure.spec_version))
                .or_default();
            *by_node.entry(&failure.node_id).or_default() += 1;
        }
        for by_node in counts.values_mut() {
            by_node.retain(|_, count| *count >= FAILURE_THRESHOLD);
        }
        counts
    }
}
