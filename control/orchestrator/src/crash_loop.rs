//! Defines a crash loop, for the condition of a service and for the event `crash-loop`.

use skep_model::{Nanos, SECOND, Task, TaskState, Timestamp};

use crate::lifecycle::may_complete;
use crate::state::is_completed;

/// A slot is in a crash loop if this many of its tasks with the same spec version crash within [`WINDOW`].
pub const MIN_CRASHES: usize = 3;
pub const WINDOW: Nanos = 5 * 60 * SECOND;

/// Whether the task has ended or become unhealthy by itself, although it was not meant to. A server that
/// exits with 0 counts too.
pub fn has_crashed(task: &Task) -> bool {
    let is_finished_script = task.status.state() == TaskState::Complete && may_complete(&task.service.labels);
    task.failed_at.is_some() && !is_completed(task) && !is_finished_script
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
