//! Decides which tasks leave a node whose Docker Engine has not responded for a minute. The node is not down:
//! its containers still run, but nothing checks their health or restarts them.
//!
//! A running task stays until its replacement runs, however long that takes. The node's agent then stops the
//! process itself (`agent/node/src/core/engine_outage.rs`). Swarm marks the node as down, and leaves its
//! containers running.

use skep_model::*;

use crate::kept_tasks::{has_writable_mount, holds_data};
use crate::scheduler::filter::TaskFilters;
use crate::scheduler::node_info::NodeInfo;
use crate::state::*;
use crate::task_failures::FailureTracker;

/// Whether the task is replaced because of its node's Engine.
///
/// Global and pinned tasks stay, because no other node can take them. Jobs stay, because they may still
/// complete. A task that may be writing to a mount stays until its process has ended.
pub fn must_move(state: &ClusterState, task: &Task) -> bool {
    let is_movable = || {
        let policy = task.spec.restart.as_ref();
        policy.is_none_or(|policy| policy.condition() != RestartCondition::None)
            && task.job_iteration.is_none()
            && !task.preassigned
            && !holds_data(state, task)
    };
    // On a drained node, the rules of the drain apply.
    let is_drained = |node: &Node| node.spec.availability() == Availability::Drain;
    node_without_engine(state, task).is_some_and(|node| !is_drained(node) && is_movable())
}

/// Whether an update must keep the task for now: its node cannot start a successor, and no other node can
/// take one.
pub fn blocks_update(state: &ClusterState, service: &Service, task: &Task) -> bool {
    match state.outage(&task.node_id) {
        Outage::None => return false,
        // A node that is down cannot stop the old task, so the new task could never start.
        Outage::Total => return true,
        _ => {}
    }
    let new = Task {
        spec: service.spec.task.clone(),
        ports: service.ports.clone(),
        ..task.clone()
    };
    let tracker = FailureTracker::default();
    let failures = tracker.by_version(0);
    let filters = TaskFilters::new(state, &new, &failures);
    let mut others = state
        .ready_nodes()
        .filter(|node| node.outage() == Outage::None)
        .filter_map(|node| NodeInfo::new(state, &node.id));
    filters.pinned_node(&new) == Some(&task.node_id) || !others.any(|info| filters.fits(&info).is_ok())
}

/// Whether the task's successor may start before the task has stopped. An agent that has lost the record
/// of the task's process can never confirm the stop.
pub fn may_overlap(state: &ClusterState, task: &Task) -> bool {
    node_without_engine(state, task).is_some() && !has_writable_mount(task)
}

/// Returns the task's node if it lacks its Engine. Returns `None` if most nodes cannot work: the cause is then
/// probably a common one, and moving tasks would overload the remaining nodes.
fn node_without_engine<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a Node> {
    let node = state.nodes.get(&task.node_id)?;
    if node.outage() != Outage::Prolonged {
        return None;
    }
    let count = |wanted| state.nodes.values().filter(|node| node.state() == wanted).count();
    (count(NodeState::Unknown) <= count(NodeState::Ready)).then_some(&**node)
}
