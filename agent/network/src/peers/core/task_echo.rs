//! Selects the local tasks for which the data plane replies to the leader's echo packets.
//! `control/orchestrator/src/kept_tasks.rs` says what the leader does with a reply.

use std::collections::BTreeMap;

use skep_model::{Assignments, TaskId, TaskState, TaskStatus};

use super::ended_tasks::task_hash;

/// The task's key in echo packets and in the eBPF map.
pub fn task_key(id: &TaskId) -> u32 {
    task_hash(id) as u32
}

/// Returns the process ids of the running tasks that have a mount, by [`task_key`].
pub fn task_processes(
    assignments: &Assignments,
    statuses: &BTreeMap<TaskId, TaskStatus>,
) -> BTreeMap<u32, i64> {
    let tasks = assignments.tasks.values();
    let mounting = tasks.filter(|task| !task.spec.container.mounts.is_empty());
    let processes = mounting.filter_map(|task| {
        let status = statuses.get(&task.id)?;
        let pid = status.container.as_ref()?.pid;
        (status.state <= TaskState::Running && pid > 0).then(|| (task_key(&task.id), pid))
    });
    processes.collect()
}
