//! Decides whether a task whose container has exited is complete or has failed, and words its error, such as
//! "non-zero exit". The errors begin as in Swarm.

use skep_docker::core::container::{Container, Health};
use skep_model::{ErrorReason, TaskAssignment};
use skep_orchestrator::health_check_errors::UNHEALTHY;
use skep_orchestrator::{lifecycle, out_of_memory};

/// The error in a task's status. An empty text means that there is none.
pub struct TaskError {
    pub reason: ErrorReason,
    pub text: String,
}

impl TaskError {
    pub fn new(reason: ErrorReason, text: impl Into<String>) -> TaskError {
        TaskError {
            reason,
            text: text.into(),
        }
    }
}

impl From<String> for TaskError {
    fn from(text: String) -> TaskError {
        TaskError::new(ErrorReason::Other, text)
    }
}

/// The exit of a task's container, as the node observed it.
pub struct Exit {
    pub code: i64,
    /// Whether the task has reached the state RUNNING.
    pub has_run: bool,
    /// Whether the container may not have ended by itself.
    pub is_interrupted: bool,
    /// Whether the node has reported the task as unhealthy, and has stopped it for that reason.
    pub was_unhealthy: bool,
}

impl Exit {
    /// Returns the task's error, or `None` if the task is complete.
    pub fn error(&self, task: &TaskAssignment, container: &Container) -> Option<TaskError> {
        let labels = &task.service.labels;
        let was_starting = !self.has_run && lifecycle::may_start_slowly(labels);
        let is_unhealthy = self.was_unhealthy || container.health == Health::Unhealthy && !was_starting;
        let unhealthy = || with_health_output(UNHEALTHY, container);
        let exit = format!("task: non-zero exit ({})", self.code);
        let (reason, text) = match self.code {
            0 if is_unhealthy => (ErrorReason::Unhealthy, unhealthy()),
            0 if self.is_interrupted && lifecycle::may_complete(labels) => (
                ErrorReason::Other,
                "task: stopped by Docker or by the host".to_string(),
            ),
            0 => return None,
            _ if is_unhealthy => (ErrorReason::Unhealthy, format!("{exit}: {}", unhealthy())),
            code => match out_of_memory::cause(&task.spec, code).filter(|_| !self.is_interrupted) {
                Some(cause) => (ErrorReason::OutOfMemory, format!("{exit}: {cause}")),
                None => (ErrorReason::Other, exit),
            },
        };
        Some(TaskError { reason, text })
    }
}

/// Appends the output of the container's failed health check to an error.
pub fn with_health_output(error: &str, container: &Container) -> String {
    match container.health_output.as_str() {
        "" => error.to_string(),
        output => format!("{error}: {output}"),
    }
}
