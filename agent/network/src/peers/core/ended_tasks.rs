//! Lists this node's tasks that other nodes must stop using at once, without waiting for a manager. These are
//! the tasks that have ended or failed their health check. When Docker is stopped, all tasks are listed.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::{Assignments, TaskId, TaskState, TaskStatus};

use crate::core::name_hash::hash64;

/// Hashes a task's id. The hash decides which task gets a connection to a published port.
pub fn task_hash(task_id: &str) -> u64 {
    hash64(task_id)
}

/// Returns the hashes of this node's ended or unhealthy tasks, or of all its tasks if `is_docker_stopped`. A
/// task is listed until the managers remove it from the assignments. That includes a task that the managers
/// already want stopped, because other nodes keep sending it the packets of its open connections.
pub fn ended_task_hashes(
    assignments: &Assignments,
    statuses: &BTreeMap<TaskId, TaskStatus>,
    is_docker_stopped: bool,
) -> BTreeSet<u64> {
    let running = TaskState::Running;
    let ended = assignments.tasks.values().filter(|task| {
        let status = statuses.get(&task.id);
        is_docker_stopped || status.is_some_and(|status| status.state > running || status.unhealthy)
    });
    ended.map(|task| task_hash(&task.id)).collect()
}

#[cfg(test)]
mod tests {
    use skep_model::TaskAssignment;

    use super::*;

    fn task(id: &str, desired: TaskState) -> Assignments {
        Assignments::single(TaskAssignment {
            id: id.into(),
            desired_state: desired.into(),
            ..TaskAssignment::default()
        })
    }

    #[test]
    fn finds_ended_tasks_that_are_still_assigned() {
        let items = Assignments::from_iter([
            task("runs", TaskState::Running),
            task("failed", TaskState::Running),
            task("starts", TaskState::Running),
            task("unhealthy", TaskState::Running),
            task("stopped", TaskState::Shutdown),
        ]);
        let statuses = [
            ("runs", TaskState::Running),
            ("failed", TaskState::Failed),
            ("unhealthy", TaskState::Running),
            ("stopped", TaskState::Shutdown),
            ("of another time", TaskState::Failed),
        ];
        let statuses = statuses.map(|(id, state)| {
            let status = TaskStatus {
                state: state.into(),
                unhealthy: id == "unhealthy",
                ..TaskStatus::default()
            };
            (id.into(), status)
        });
        let statuses = BTreeMap::from(statuses);
        assert_eq!(
            ended_task_hashes(&items, &statuses, false),
            BTreeSet::from(["failed", "stopped", "unhealthy"].map(task_hash))
        );
        assert_eq!(
            ended_task_hashes(&items, &statuses, true).len(),
            items.tasks.len()
        );
    }
}
