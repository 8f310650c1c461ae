//! Gives a replaced slot first claim on its node. Otherwise a task that was already pending would take the
//! room that the slot's old task has left, and the slot's new task would find none.
//!
//! A claim lasts only while the new task is unassigned and fits on that node. It does not tie the task to the
//! node.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use skep_model::*;

use super::filter::{Claims, TaskFilters};
use super::node_info::{reserved, reserved_generic};
use super::node_loads::Loads;
use crate::host_ports::host_ports;
use crate::state::*;
use crate::task_failures::FailureCounts;

/// Finds the claims of the `waiting` tasks. `priority` orders the tasks that want the same room, lowest first,
/// and returns `None` for a task that may claim nothing. In a tie, the slot that left the node last wins.
pub fn find<'a, P: Ord>(
    state: &'a ClusterState,
    loads: &Loads,
    waiting: &[&'a Task],
    priority: impl Fn(&Task) -> Option<P>,
) -> Claims<'a> {
    let mut stopped = BTreeMap::new();
    let mut candidates = Vec::new();
    for task in waiting.iter().copied().filter(|task| needs_room(task)) {
        let Some(priority) = priority(task) else { continue };
        let slots = stopped
            .entry(&task.service_id)
            .or_insert_with(|| last_stopped(state, &task.service_id));
        if let Some(old) = slots.get(&slot_key_of(task)) {
            candidates.push(((priority, Reverse(old.stop_requested_at)), task, &old.node_id));
        }
    }
    candidates.sort_by(|a, b| a.0.cmp(&b.0));
    let failures = FailureCounts::default();
    let mut loads = loads.clone();
    let mut claims = Claims::new();
    for (_, task, node_id) in candidates {
        let filters = TaskFilters::new(state, task, &failures);
        if let Some(mut info) = loads.node_info(state, node_id)
            && filters.accepts(&info)
        {
            info.reserve(task);
            loads.put(&info);
            claims.entry(node_id).or_default().insert(&task.id, task);
        }
    }
    claims
}

/// Whether other tasks can keep the task off a node.
fn needs_room(task: &Task) -> bool {
    reserved(&task.spec) != (0, 0)
        || !reserved_generic(&task.spec).is_empty()
        || host_ports(&task.ports).next().is_some()
        || task.spec.placement.as_ref().is_some_and(|p| p.max_replicas != 0)
}

/// For each slot of the service, the task that was last asked to leave a node.
fn last_stopped<'a>(state: &'a ClusterState, service_id: &ServiceId) -> BTreeMap<SlotKey<'a>, &'a Task> {
    let tasks = state.tasks.by(By::Service, service_id).map(|task| &**task);
    let mut stopped: Vec<&Task> = tasks.filter(|t| is_assigned(t) && !should_run(t)).collect();
    stopped.sort_by_key(|task| (task.stop_requested_at, task.meta.created_at));
    stopped
        .into_iter()
        .map(|task| (slot_key_of(task), task))
        .collect()
}
