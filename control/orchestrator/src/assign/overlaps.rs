//! Tells a starting task that its slot still runs on another node. Only the task's node can see whether both would
//! run a database server on a shared file system.

use skep_model::*;

use crate::state::*;

/// Whether the task may start beside the old task of its slot, and has not done so yet.
pub fn may_overlap(state: &ClusterState, task: &Task) -> bool {
    let starts_first = |service: &Service| {
        let mut configs = service.spec.update.iter().chain(&service.spec.rollback);
        task.is_rebalance || configs.any(|config| config.order() == UpdateOrder::StartFirst)
    };
    task.status.state < TaskState::Starting
        && is_live(task)
        && !task.preassigned
        && task.spec.container.mounts.iter().any(|mount| !mount.read_only)
        && state
            .services
            .get(&task.service_id)
            .is_some_and(|service| starts_first(service))
}

/// See [`TaskAssignment::is_slot_running_elsewhere`].
pub fn is_slot_running_elsewhere(state: &ClusterState, task: &Task) -> bool {
    may_overlap(state, task)
        && state.tasks.by(By::Service, &task.service_id).any(|old| {
            old.slot == task.slot
                && old.node_id != task.node_id
                && old.meta.created_at < task.meta.created_at
                && !old.spec.container.mounts.is_empty()
                && is_live(old)
                && !state.is_task_lost(old)
        })
}
