//! The result of planning: what to do next for each task, and when to plan again.

use skep_model::{TaskId, TaskStatus};

/// Milliseconds on a monotonic clock.
pub type Millis = u64;

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Report a new status of the task.
    Report {
        task_id: TaskId,
        status: TaskStatus,
    },
    /// Pull the image if it is missing, create missing networks, then create the container.
    Create {
        task_id: TaskId,
    },
    Start {
        task_id: TaskId,
        container_id: String,
    },
    /// Connect the gateway's container to the task's networks, and disconnect it from others.
    Connect {
        task_id: TaskId,
        container_id: String,
    },
    /// Wait until the task listens on the TCP ports that it publishes, or on any port if it publishes none.
    AwaitListening {
        task_id: TaskId,
        pid: i64,
    },
    /// Wait until the task has no open connections, or until the drain timeout.
    Drain {
        task_id: TaskId,
        pid: i64,
        remaining: Millis,
        /// The time that remains of [`skep_model::TaskAssignment::transfer_drain`].
        transfer_remaining: Millis,
    },
    /// Send the stop signal, then kill the container after the grace period.
    Stop {
        task_id: TaskId,
        container_id: String,
    },
    /// Remove a stopped container and its resources.
    Remove {
        task_id: TaskId,
        container_id: String,
    },
}

impl Action {
    pub fn task_id(&self) -> &TaskId {
        match self {
            Action::Report { task_id, .. }
            | Action::Create { task_id }
            | Action::Start { task_id, .. }
            | Action::Connect { task_id, .. }
            | Action::AwaitListening { task_id, .. }
            | Action::Drain { task_id, .. }
            | Action::Stop { task_id, .. }
            | Action::Remove { task_id, .. } => task_id,
        }
    }
}

/// The next actions, and when to plan again if no event arrives earlier.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub actions: Vec<Action>,
    pub wake_at: Option<Millis>,
}

impl Plan {
    pub(super) fn schedule_wakeup(&mut self, at: Millis) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}
