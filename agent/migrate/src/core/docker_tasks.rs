//! Reads from Docker Swarm's tasks whether a service runs again after an undo, and whether Docker has given
//! up on it.

use std::collections::BTreeMap;

use skep_model::*;
use skep_orchestrator::state::is_global;

use super::service_requirements::{restart_condition, restarts_without_limit};
use super::swarmkit::{OldService, OldSwarm, OldTask};

/// A service that runs fewer tasks than before.
#[derive(Debug)]
pub struct Shortfall<'a> {
    pub service: &'a OldService,
    /// The text for users.
    pub reason: String,
    /// Whether the restart policy keeps Docker from creating the missing tasks. Only an update of the service
    /// creates them.
    pub needs_update: bool,
}

/// Groups the service's tasks by slot, or by node if the service is global. Each group is sorted from oldest
/// to newest. For a job, only the tasks of its latest run are included.
pub fn slots<'a>(tasks: &'a [OldTask], service: &OldService) -> Vec<Vec<&'a OldTask>> {
    let counts = |task: &&OldTask| {
        task.service_id == service.id
            && task.desired_state < TaskState::Remove
            && task.job_iteration == service.job_iteration
    };
    let mut slots: BTreeMap<(u64, &str), Vec<&OldTask>> = BTreeMap::new();
    for task in tasks.iter().filter(counts) {
        let node_id = if is_global(&service.spec) {
            task.node_id.as_str()
        } else {
            ""
        };
        slots.entry((task.slot, node_id)).or_default().push(task);
    }
    let mut slots: Vec<_> = slots.into_values().collect();
    for slot_tasks in &mut slots {
        slot_tasks.sort_by_key(|task| task.created_at);
    }
    slots
}

/// Returns `None` if `expected` tasks of the service have started, and no task is still starting. Errors of
/// tasks created before `since` are ignored.
pub fn shortfall<'a>(
    docker: &OldSwarm,
    service: &'a OldService,
    expected: usize,
    since: Timestamp,
) -> Option<Shortfall<'a>> {
    let slots = slots(&docker.tasks, service);
    let count = |test: &dyn Fn(&[&OldTask]) -> bool| slots.iter().filter(|slot| test(slot)).count();
    let tasks = || slots.iter().flatten();
    let is_starting = |task: &&OldTask| {
        task.is_desired() && !task.node_id.is_empty() && task.status.state() < TaskState::Running
    };
    let started = count(&|slot| has_completed(slot) || slot.iter().any(|task| task.is_running()));
    if started >= expected && !tasks().any(is_starting) {
        return None;
    }
    let occupied = count(&|slot| has_completed(slot) || slot.iter().any(|task| task.is_desired()));
    let mut reason = format!(
        "{} runs {started} of {expected} tasks in Docker Swarm",
        service.spec.name
    );
    let with_error = tasks().filter(|task| !task.status.err.is_empty() && task.created_at >= since);
    if let Some(task) = with_error.max_by_key(|task| task.created_at) {
        reason += &format!(". Its last error: {}", task.status.err);
    }
    Some(Shortfall {
        service,
        reason,
        needs_update: occupied < expected && count(&|slot| is_given_up(&service.spec, slot)) > 0,
    })
}

fn has_completed(slot: &[&OldTask]) -> bool {
    slot.last()
        .is_some_and(|task| task.status.state() == TaskState::Complete)
}

/// Whether the migration has cost the slot its task. Docker applies the restart policy to a task that a drain
/// has stopped, and to a task that failed because the services that it needs were still starting (swarmkit
/// manager/orchestrator/restart/restart.go). A failed task that is never to be restarted does not count.
fn is_given_up(spec: &ServiceSpec, slot: &[&OldTask]) -> bool {
    let may_restart = |task: &&OldTask| match task.status.state() {
        TaskState::Shutdown | TaskState::Orphaned => true,
        TaskState::Failed | TaskState::Rejected => restart_condition(spec) != RestartCondition::None,
        _ => false,
    };
    !restarts_without_limit(spec)
        && !slot.iter().any(|task| task.is_desired())
        && slot.last().is_some_and(may_restart)
}
