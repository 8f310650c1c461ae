//! Recognizes the tasks that start a service: a new one, one that was scaled to 0, or a job that is run again.
//! Like the tasks of an update, they wait for the newest image.

use skep_model::*;

use crate::state::replicas_of;

/// The time after a change of a service in which the planner creates its tasks. The state does not record why a
/// task was created, and later tasks replace others.
const PLANNING_TIME: Nanos = 10 * SECOND;

/// Whether the task is one of its service's first, and has no container yet.
pub fn is_first(service: &Service, task: &Task) -> bool {
    let had_tasks =
        |spec: &ServiceSpec| replicas_of(spec) > 0 || matches!(spec.mode, Some(ServiceMode::Global(_)));
    // A migrated service goes on with the images that it ran in Docker Swarm, and a scheduled run must be on time.
    let is_started_by_user = service.import.is_none()
        && service.cron.is_none()
        && service.update_state() == UpdateState::NotStarted
        && !service.previous_spec.as_ref().is_some_and(had_tasks);
    is_started_by_user
        && task.status.state < TaskState::Ready
        && task.predecessor_uptime.is_none()
        && task.meta.created_at.saturating_sub(service.meta.updated_at) < PLANNING_TIME
}
