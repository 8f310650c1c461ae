//! Defines a crash loop, for the condition of a service and for the event `crash-loop`.

use skep_model::{Nanos, SECOND, Task, TaskState};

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
