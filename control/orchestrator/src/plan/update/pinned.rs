//! Keeps pinned slots from blocking an update. The update goes on without a new task that waits for its data,
//! because that wait says nothing about the new spec. Slots that the new spec keeps from their data come last.

use skep_model::*;

use crate::plan::restart;
use crate::plan::round::Round;
use crate::state::*;
use crate::volume_data::directory_pins;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::start_decision::Reason;
use crate::volume_data::records::{lookup, pins, placement};

/// Whether the task waits because the node with its data is away, or because a user must choose its data.
/// `slot` lists all tasks of the task's slot.
pub fn waits_for_data(state: &ClusterState, service: &Service, slot: &[&Task], task: &Task) -> bool {
    if is_assigned(task) || task.spec.container.mounts.is_empty() {
        return false;
    }
    let group = VolumeGroup::for_task(state, task);
    if let Some((_, reason)) = placement::failed_precondition(&group) {
        // New mounts can cause a split, and would cause it in every slot.
        return !matches!(reason, Reason::Split(_));
    }
    let mut records = group.volumes.iter();
    let record = records.find(|record| lookup::is_pinned(state, record));
    let node = record.and_then(|record| state.nodes.get(&record.node_id).map(|node| &**node));
    let Some(node) = node.or_else(|| Some(directory_pins::find(state, task)?.node)) else {
        return false;
    };
    // A paused node keeps its tasks. If the update has stopped one there, it must not stop all the others too.
    let started_at = service
        .update_status
        .as_ref()
        .and_then(|status| status.started_at);
    let was_stopped =
        |old: &&Task| old.ran_at.is_some() && old.failed_at.is_none() && old.stop_requested_at >= started_at;
    restart::is_lost(Some(node))
        || node.spec.availability() == Availability::Pause && !slot.iter().any(was_stopped)
}

/// Whether the service's constraints rule out the node with the data that the task's slot is pinned to.
pub fn is_ruled_out(state: &ClusterState, service: &Service, task: &Task) -> bool {
    let spec = &service.spec.task;
    if task.preassigned || spec.container.mounts.is_empty() || spec.constraints().is_empty() {
        return false;
    }
    let new = Task {
        spec: spec.clone(),
        ports: service.ports.clone(),
        ..task.clone()
    };
    let mut records = pins::task_records(state, &new).into_iter();
    records.any(|record| lookup::is_pinned(state, record) && !pins::may_run_on(state, &new, &record.node_id))
}

/// The time at which `skep.update.deadline` ends for a new task. A task that has waited for the node with its
/// data gets the full time after that node's last change.
pub fn deadline_end(round: &Round, task: &Task, deadline: Nanos) -> Timestamp {
    let data_node = directory_pins::find(round.state, task).map_or(&task.volume_node, |found| &found.node.id);
    let is_with_data = task.node_id.is_empty() || task.node_id == *data_node;
    let node = round.state.nodes.get(data_node).filter(|_| is_with_data);
    node.map_or(0, |node| round.delay_end(node.meta.updated_at, deadline))
        .max(round.delay_end(task.meta.created_at, deadline))
}
