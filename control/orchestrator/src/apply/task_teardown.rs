//! Marks tasks as unwanted, evicted or orphaned, deletes tasks, and frees their addresses for later reuse.
//! Returns the error "assigned node no longer meets constraints".

use std::sync::Arc;

use skep_model::*;

use super::context::ApplyContext;
use crate::state::*;

/// Raises the task's desired state. If this stops a running task, also withdraws the task from DNS and load
/// balancing.
pub fn raise_desired_state(state: &mut ClusterState, at: ApplyContext, id: &TaskId, desired: TaskState) {
    let Some(task) = state.tasks.get(id) else { return };
    if task.desired_state >= desired {
        return;
    }
    let mut task = Task::clone(task);
    let had_addresses = holds_addresses(&task);
    let is_stopping = should_run(&task) && desired > TaskState::Complete;
    if is_stopping {
        task.stop_requested_at = Some(at.now);
    }
    if is_stopping && task.status.state == TaskState::Running {
        task.withdrawn_at = at.index;
    }
    task.desired_state = desired.into();
    at.touch(&mut task.meta);
    if had_addresses && !holds_addresses(&task) {
        quarantine_addresses(state, &task.networks, &Quarantine::free(at.now));
    }
    state.tasks.insert(id.clone(), Arc::new(task));
}

/// Deletes an unwanted task if it has ended, was never assigned, or is on a node that is down. A down node
/// may keep running the container until it reconnects, so the addresses of its tasks get a long quarantine.
pub fn delete(state: &mut ClusterState, at: ApplyContext, id: &TaskId) {
    let Some(task) = state.tasks.get(id).cloned() else {
        return;
    };
    let lost = is_assigned(&task) && !state.may_run(&task.node_id);
    if should_run(&task) || !(has_ended(&task) || !is_assigned(&task) || lost) {
        return;
    }
    state.tasks.remove(id);
    if holds_addresses(&task) {
        let quarantine = Quarantine::reserved(&task.node_id, at.now + LOST_QUARANTINE_PERIOD);
        quarantine_addresses(state, &task.networks, &quarantine);
    }
}

/// Marks a task as orphaned because its node has been down too long.
pub fn orphan_unreachable(state: &mut ClusterState, at: ApplyContext, id: &TaskId) {
    let lost = state
        .tasks
        .get(id)
        .is_some_and(|t| !t.node_id.is_empty() && !state.may_run(&t.node_id));
    if lost {
        let text = "Task belonged to a node that has been unreachable for too long";
        mark_orphaned(state, at, id, text, at.now + QUARANTINE_PERIOD);
    }
}

/// Evicts a task, like Swarm's constraint enforcer (swarmkit manager/orchestrator/constraintenforcer). This
/// withdraws the task from DNS and load balancing. The node stops the task after the orchestrator has marked
/// the task as unwanted.
pub fn evict(state: &mut ClusterState, at: ApplyContext, id: &TaskId) {
    let Some(mut task) = state.tasks.edit(id) else {
        return;
    };
    let is_running = should_run(&task) && !task.node_id.is_empty() && !has_ended(&task) && !is_evicted(&task);
    if !is_running {
        return;
    }
    if task.status.state == TaskState::Running {
        task.withdrawn_at = at.index;
    }
    task.evicted_from = Some(task.status.state.convert());
    task.status.state = TaskState::Rejected.into();
    task.status.timestamp = at.now;
    task.status.message = "task rejected by constraint enforcer".to_string();
    task.status.err = "assigned node no longer meets constraints".to_string();
    task.status.set_reason(ErrorReason::Evicted);
    at.touch(&mut task.meta);
}

/// Records that an evicted task has stopped on its node.
pub fn mark_stopped(state: &mut ClusterState, at: ApplyContext, id: &TaskId) {
    let Some(task) = state.tasks.get(id) else { return };
    let mut task = Task::clone(task);
    let had_addresses = holds_addresses(&task);
    task.evicted_from = None;
    at.touch(&mut task.meta);
    if had_addresses {
        quarantine_addresses(state, &task.networks, &Quarantine::free(at.now));
    }
    state.tasks.insert(id.clone(), Arc::new(task));
}

/// Marks a task as orphaned: no node will report on the task any more. The task's addresses are not reused
/// before `until`.
pub fn mark_orphaned(state: &mut ClusterState, at: ApplyContext, id: &TaskId, text: &str, until: Timestamp) {
    let Some(task) = state.tasks.get(id) else { return };
    if task.status.state >= TaskState::Orphaned {
        return;
    }
    let had_addresses = holds_addresses(task);
    let mut task = Task::clone(task);
    task.status.state = TaskState::Orphaned.into();
    task.evicted_from = None;
    task.status.timestamp = at.now;
    task.status.message = text.to_string();
    at.touch(&mut task.meta);
    if had_addresses {
        quarantine_addresses(state, &task.networks, &Quarantine::reserved(&task.node_id, until));
    }
    state.tasks.insert(id.clone(), Arc::new(task));
}

pub fn quarantine_addresses(
    state: &mut ClusterState,
    networks: &[NetworkAttachment],
    quarantine: &Quarantine,
) {
    for attachment in networks {
        if !state.networks.contains_key(&attachment.network_id) {
            continue;
        }
        for address in &attachment.addresses {
            state.quarantine(&attachment.network_id, *address, quarantine.clone());
        }
    }
}
