//! Decides what a node does with its tasks while the Docker Engine does not respond. The node watches the
//! containers' processes itself: it reports those that have ended, and stops those that must stop.
//! `control/orchestrator/src/plan/engine_outage.rs` decides which tasks move to other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_docker::core::container::{Container, Phase};
use skep_model::desired_state::DesiredState;
use skep_model::{ErrorReason, RestartCondition, TaskAssignment, TaskId, TaskState, TaskStatus, Timestamp};
use skep_orchestrator::lifecycle;

use super::plan::{Observed, PROCESS_ENDED, status};
use super::task_error::TaskError;

/// How long the Engine may take to restart. If it is down for longer, the node gets no new tasks.
pub const RESTART_GRACE: Duration = Duration::from_secs(15);
/// After this time, the node stops processes and ends tasks without the Engine. This is later than
/// [`RESTART_GRACE`], so that the replacements are scheduled on other nodes.
pub const TAKEOVER_AFTER: Duration = Duration::from_secs(20);
/// After this time, the managers move the node's tasks, and the node no longer waits for exit codes.
pub const REPLACE_AFTER: Duration = Duration::from_secs(60);
/// How often the node looks for exits that a responding Engine has missed.
pub const EXIT_CHECK_INTERVAL: Duration = Duration::from_secs(4);

/// What the node knows without the Engine.
pub struct Outage {
    /// For how long the Engine has been lost. `None` while it responds, even slowly.
    pub duration: Option<Duration>,
    /// Whether the Engine has listed its containers since the agent started.
    pub has_listed: bool,
    /// For how long each process is known to have ended, by container id, if the Engine has not reported the
    /// exit. Even an Engine that responds misses an exit if containerd or the container's shim hangs.
    pub ended: BTreeMap<String, Duration>,
    /// The tasks that still ran when Docker was stopped.
    pub stopped: BTreeSet<TaskId>,
}

/// Returns the status of a task that a stop of Docker has ended. Its exit code does not count, because a
/// server exits with 0 when it is stopped.
pub fn stopped_with_docker(status: TaskStatus) -> TaskStatus {
    TaskStatus {
        state: TaskState::Shutdown.into(),
        message: "shutdown".to_string(),
        err: "Docker was stopped on the task's node".to_string(),
        reason: ErrorReason::Other.into(),
        ..status
    }
}

/// Returns the new statuses of tasks. `wall` is the wall-clock time.
pub fn reports(
    desired: &DesiredState,
    observed: &Observed,
    outage: &Outage,
    wall: Timestamp,
) -> Vec<(TaskId, TaskStatus)> {
    let report = |task: &TaskAssignment| Some((task.id.clone(), next_status(task, observed, outage, wall)?));
    desired.assignments.tasks.values().filter_map(report).collect()
}

/// How long the node waits for the Engine's report of an exit before the task counts as unhealthy. That is a
/// failure, and a slow Engine must not turn a task that has completed into one that has failed.
fn unhealthy_after(task: &TaskAssignment, outage: &Outage) -> Duration {
    match outage.duration {
        _ if lifecycle::may_complete(&task.service.labels) => TAKEOVER_AFTER,
        Some(_) => Duration::ZERO,
        None if needs_exit_code(task) => TAKEOVER_AFTER,
        None => EXIT_CHECK_INTERVAL,
    }
}

fn needs_exit_code(task: &TaskAssignment) -> bool {
    let policy = task.spec.restart.as_ref();
    task.desired_state == TaskState::Complete
        || policy.is_some_and(|policy| policy.condition() != RestartCondition::Any)
}

fn next_status(
    task: &TaskAssignment,
    observed: &Observed,
    outage: &Outage,
    wall: Timestamp,
) -> Option<TaskStatus> {
    let state = observed.state_of(task);
    if state > TaskState::Running {
        return None;
    }
    let mut containers = observed.containers.values();
    let container = containers.find(|container| container.task_id == task.id);
    let ended_for = container.and_then(|container| outage.ended.get(&container.id).copied());
    let waited = outage.duration.or(ended_for)?;
    let has_ended =
        ended_for.is_some() || container.is_some_and(|one| matches!(one.phase, Phase::Exited { .. }));
    let shutdown = || status(TaskState::Shutdown, "shutdown", String::new(), container, wall);
    if has_ended && outage.stopped.contains(&task.id) {
        return Some(stopped_with_docker(shutdown()));
    }
    if task.should_stop() {
        // A start that the Engine has not answered may still take effect.
        let never_started = state < TaskState::Starting
            && container.is_none_or(|container| container.phase == Phase::Created)
            && outage.has_listed
            && !observed.inspecting.contains(&task.id);
        let is_stopped = (has_ended || never_started) && waited >= TAKEOVER_AFTER;
        return is_stopped.then(shutdown);
    }
    if !has_ended || waited < unhealthy_after(task, outage) {
        return None;
    }
    let is_job = task.desired_state == TaskState::Complete;
    let error = || TaskError::new(ErrorReason::ProcessEnded, PROCESS_ENDED);
    let ended = |state| status(state, "started", error(), container, wall);
    let wait = if needs_exit_code(task) {
        REPLACE_AFTER
    } else {
        TAKEOVER_AFTER
    };
    if waited >= wait {
        return Some(ended(TaskState::Failed));
    }
    // An unhealthy task gets no traffic. It also counts as failed, which a job may not have.
    let is_reported = observed
        .statuses
        .get(&task.id)
        .is_some_and(|status| status.unhealthy);
    (state == TaskState::Running && !is_job && !is_reported).then(|| TaskStatus {
        unhealthy: true,
        ..ended(TaskState::Running)
    })
}

/// Returns the containers whose process the node must stop itself.
pub fn to_stop<'a>(desired: &DesiredState, observed: &'a Observed, outage: &Outage) -> Vec<&'a Container> {
    let must_stop = |container: &&Container| {
        let task = desired.task(&container.task_id);
        outage.duration >= Some(TAKEOVER_AFTER)
            && matches!(container.phase, Phase::Running { .. })
            && !outage.ended.contains_key(&container.id)
            && task.map_or(desired.complete, |task| task.should_stop())
    };
    observed.containers.values().filter(must_stop).collect()
}
