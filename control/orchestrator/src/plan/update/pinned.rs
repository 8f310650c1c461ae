//! Keeps pinned slots from blocking an update. The update goes on without a new task that waits for its data,
//! because that wait says nothing about the new spec.

use skep_model::*;

use crate::data_rules;
use crate::plan::restart;
use crate::plan::round::Round;
use crate::state::*;

/// Whether the task waits because the node with its data is away, or because a user must choose its data.
/// `slot` lists all tasks of the task's slot.
pub fn waits_for_data(state: &ClusterState, service: &Service, slot: &[&Task], task: &Task) -> bool {
    // A paused node keeps its tasks. If the update has stopped one there, it must not stop all the others too.
    let started_at = service
        .update_status
        .as_ref()
        .and_then(|status| status.started_at);
    let was_stopped =
        |old: &&Task| old.ran_at.is_some() && old.failed_at.is_none() && old.stop_requested_at >= started_at;
    let is_away = |node: &Node| {
        restart::is_lost(Some(node))
            || node.spec.availability() == Availability::Pause && !slot.iter().any(was_stopped)
    };
    !is_assigned(task) && data_rules::is_unreachable(state, task, is_away)
}

/// The time at which `skep.update.deadline` ends for a new task. A task that has waited for the node with its
/// data gets the full time after that node's last change.
pub fn deadline_end(round: &Round, task: &Task, deadline: Nanos) -> Timestamp {
    let data_node = data_rules::last_node(round.state, task);
    let is_with_data = task.node_id.is_empty() || task.node_id == *data_node;
    let node = round.state.nodes.get(data_node).filter(|_| is_with_data);
    node.map_or(0, |node| round.delay_end(node.meta.updated_at, deadline))
        .max(round.delay_end(task.meta.created_at, deadline))
}
