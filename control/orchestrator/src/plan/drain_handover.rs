//! Decides how long a task of a `start-first` service keeps running on a drained node. `slot.rs` starts the
//! replacement first, and stops the old task when the replacement runs.
//!
//! A drain always ends. The old task also stops if no node can take the replacement, and at the latest after
//! `skep.update.deadline`. Swarm stops it at once.

use skep_model::*;

use super::round::Round;
use crate::data_rules;
use crate::state::*;
use crate::update_settings;

/// Returns the time until which a running task may wait on its drained node for its replacement. Returns
/// `None` if the node is not drained, or if the task must stop now.
///
/// Global tasks and tasks that are pinned to their data do not wait, because no other node can replace them.
pub fn waits_until(round: &Round, task: &Task) -> Option<Timestamp> {
    let node = round.node(task)?;
    if node.spec.availability() != Availability::Drain || node.state() == NodeState::Down {
        return None;
    }
    let service = round.state.services.get(&task.service_id)?;
    let is_movable = service.spec.update?.order() == UpdateOrder::StartFirst
        && service.cron.is_none()
        && !task.preassigned
        && !data_rules::is_pinned(round.state, task);
    let until = round.delay_end(node.drained_at?, update_settings::deadline(service));
    (is_movable && is_healthy(task) && until > round.now).then_some(until)
}

/// Whether the task is running and has not failed its health check.
pub fn is_healthy(task: &Task) -> bool {
    task.status.state == TaskState::Running && !task.status.unhealthy
}

/// Whether the managers found no node or no address for the task.
pub fn is_unschedulable(task: &Task) -> bool {
    !is_assigned(task) && !task.status.err.is_empty()
}
