//! Decides when to delete a task's files (secrets, configs, resolv.conf): once the task's container has ended
//! or will never start. `core/plan.rs` decides when to remove the container itself.

use std::collections::BTreeSet;

use skep_docker::core::container::Phase;
use skep_model::desired_state::DesiredState;
use skep_model::{TaskId, TaskState};

use super::plan::Observed;

/// Returns the tasks in `with_files` whose container has ended or will never start. A task that is missing
/// from the assignments is returned only once the managers have sent the complete assignments. Until then,
/// the task may still be assigned to this node.
pub fn stale_tasks(
    with_files: &BTreeSet<TaskId>,
    desired: &DesiredState,
    observed: &Observed,
) -> Vec<TaskId> {
    let tasks = &desired.assignments.tasks;
    let is_needed = |id: &TaskId| {
        let phases = || {
            let containers = observed.containers.values().filter(|c| c.task_id == *id);
            containers.map(|c| &c.phase)
        };
        if observed.awaits_engine(id) || phases().any(|p| matches!(p, Phase::Running { .. })) {
            return true;
        }
        match tasks.get(id) {
            Some(task) => {
                !task.should_stop()
                    && observed.state_of(task) <= TaskState::Running
                    && !phases().any(|p| matches!(p, Phase::Exited { .. }))
            }
            None => !desired.complete,
        }
    };
    with_files.iter().filter(|id| !is_needed(id)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_docker::core::container::{Container, Health};
    use skep_model::{Assignments, TaskAssignment};

    use super::*;

    /// Returns whether a task's files are stale. `known` has the task's desired and observed state, and
    /// `phase` is its container's phase.
    fn is_stale(known: Option<(TaskState, TaskState)>, phase: Option<Phase>, complete: bool) -> bool {
        let mut items = Assignments::default();
        if let Some((desired_state, observed_state)) = known {
            items.put(TaskAssignment {
                id: "t1".into(),
                desired_state: desired_state.into(),
                observed_state: observed_state.into(),
                ..TaskAssignment::default()
            });
        }
        let desired = DesiredState {
            assignments: Arc::new(items),
            complete,
            ..DesiredState::default()
        };
        let container = phase.map(|phase| Container {
            id: "c1".into(),
            task_id: "t1".into(),
            phase,
            health: Health::Unchecked,
            health_output: String::new(),
            is_paused: false,
            start_period: 0,
            is_data_non_local: false,
            stop_signal: String::new(),
            data_root: None,
            writer: None,
            databases: Vec::new(),
            is_inspected: true,
            dynamic_ports: Vec::new(),
        });
        let observed = Observed {
            containers: container.into_iter().map(|c| (c.id.clone(), c)).collect(),
            ..Observed::default()
        };
        !stale_tasks(&BTreeSet::from(["t1".into()]), &desired, &observed).is_empty()
    }

    #[test]
    fn files_are_kept_while_a_container_needs_them() {
        use TaskState::{Preparing, Ready, Rejected, Running, Shutdown};
        let running = || Some(Phase::Running { pid: 1 });
        assert!(!is_stale(Some((Running, Preparing)), None, true));
        assert!(!is_stale(Some((Ready, Ready)), Some(Phase::Created), true));
        assert!(!is_stale(Some((Running, Running)), running(), true));
        assert!(!is_stale(Some((Shutdown, Running)), running(), true));
        assert!(!is_stale(None, running(), true));
        assert!(!is_stale(None, None, false));
        assert!(is_stale(None, None, true));
        assert!(is_stale(Some((Running, Rejected)), None, true));
        assert!(is_stale(
            Some((Running, Running)),
            Some(Phase::Exited { code: 0 }),
            true
        ));
        assert!(is_stale(Some((Shutdown, Ready)), Some(Phase::Created), true));
    }
}
