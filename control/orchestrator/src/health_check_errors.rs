//! The errors of tasks whose health check fails. A node appends the check's output to them. That output may
//! contain a password, so it must not reach alerts, which leave the swarm.

use skep_model::{ErrorReason, TaskStatus};

/// The error of a task that was stopped as unhealthy, as in Swarm.
pub const UNHEALTHY: &str = "dockerexec: unhealthy container";
/// The error of a task that may start slowly, and has failed its check so far.
pub const STILL_UNHEALTHY: &str = "still unhealthy";

/// The task's error, without the output of its health check.
pub fn without_output(status: &TaskStatus) -> &str {
    match status.reason() {
        ErrorReason::Unhealthy => UNHEALTHY,
        ErrorReason::StillUnhealthy => STILL_UNHEALTHY,
        _ => &status.err,
    }
}
