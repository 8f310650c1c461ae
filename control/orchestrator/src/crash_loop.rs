//! Defines a crash loop, for the condition of a service and for the event `crash-loop`.

use skep_model::{ErrorReason, Nanos, RestartCondition, RestartPolicy, SECOND, Task, TaskState, Timestamp};

use crate::gateway::is_exposed;
use crate::lifecycle::may_complete;
use crate::plan::restart::should_restart;
use crate::state::is_completed;

/// A slot is in a crash loop if this many of its tasks with the same spec version crash within [`WINDOW`].
pub const MIN_CRASHES: usize = 3;
pub const WINDOW: Nanos = 5 * 60 * SECOND;
/// A task that ends sooner than this has failed at its start.
pub const MIN_UPTIME: Nanos = 10 * SECOND;

/// Whether the task has ended or become unhealthy by itself, although it was not meant to.
pub fn has_crashed(task: &Task) -> bool {
    let is_finished_script = task.status.state() == TaskState::Complete && may_complete(&task.service.labels);
    task.failed_at.is_some() && !is_completed(task) && !is_finished_script && !is_intended_exit(task)
}

/// Whether the task of a long-running service has exited with code 0, and was meant to.
pub fn is_intended_exit(task: &Task) -> bool {
    stays_complete(task) || is_finished_worker(task)
}

/// Whether the task of a long-running service has exited with code 0, and its restart condition leaves it so.
pub fn stays_complete(task: &Task) -> bool {
    let restart = task.spec.restart.as_ref().map(RestartPolicy::condition);
    task.job_iteration.is_none()
        && task.status.state() == TaskState::Complete
        && restart.is_some_and(|restart| restart != RestartCondition::Any)
}

/// Whether the slot's last task has exited with code 0, and the restart condition or attempts allow no other.
pub fn is_slot_complete(slot: &[&Task]) -> bool {
    matches!(slot, [.., last] if last.status.state() == TaskState::Complete && !should_restart(last, slot))
}

/// Whether a task without a port or route has run for a while, and exited with code 0. Queue workers do that
/// to free their memory.
pub fn is_finished_worker(task: &Task) -> bool {
    task.job_iteration.is_none()
        && task.status.state() == TaskState::Complete
        && uptime(task) >= MIN_UPTIME
        && task.ports.is_empty()
        && !is_exposed(&task.service.labels, false)
}

/// Whether an ended task has got past its start. A program may exit before its node reports that it runs.
pub fn has_started(task: &Task) -> bool {
    let has_failed = [ErrorReason::StartFailed, ErrorReason::Unhealthy].contains(&task.status.reason());
    task.ran_at.is_some() || !has_failed && task.status.state() != TaskState::Rejected
}

/// How long the task had run when it ended by itself. 0 for any other task.
pub fn uptime(task: &Task) -> Nanos {
    let times = task.ran_at.zip(task.failed_at);
    times.map_or(0, |(start, end)| end.saturating_sub(start))
}

/// Returns [`Task::earlier_crashes`] for a new task. `previous` is the newest task of its slot.
pub fn earlier_crashes(task: &Task, previous: &Task) -> Vec<Timestamp> {
    let is_same = task.spec_version == previous.spec_version && task.job_iteration == previous.job_iteration;
    if !is_same || !has_crashed(previous) || previous.desired_state >= TaskState::Remove {
        return Vec::new();
    }
    let surplus = (previous.earlier_crashes.len() + 1).saturating_sub(MIN_CRASHES);
    let kept = previous.earlier_crashes.iter().copied().skip(surplus);
    kept.chain(previous.failed_at).collect()
}
