//! Decides what a node does with its tasks while the Docker Engine does not respond. The node watches the
//! containers' processes itself: it reports those that have ended, and stops those that must stop.
//! `control/orchestrator/src/plan/engine_outage.rs` decides which tasks move to other nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_docker::core::container::{Container, Phase};
use skep_model::desired_state::DesiredState;
use skep_model::{RestartCondition, TaskAssignment, TaskId, TaskState, TaskStatus, Timestamp};

use super::plan::{Observed, PROCESS_ENDED, status};

/// How long the Engine may take to restart. If it is down for longer, the node gets no new tasks.
pub const RESTART_GRACE: Duration = Duration::from_secs(15);
/// After this time, the node stops processes and ends tasks without the Engine. This is later than
/// [`RESTART_GRACE`], so that the replacements are scheduled on other nodes.
pub const TAKEOVER_AFTER: Duration = Duration::from_secs(20);
/// After this time, the managers move the node's tasks, and the node no longer waits for exit codes.
pub const REPLACE_AFTER: Duration = Duration::from_secs(60);
/// How often the node looks for exits that a responding Engine has missed.
pub const EXIT_CHECK_INTERVAL: Duration = Duration::from_secs(4);

pub struct Outage {
    pub duration: Duration,
    /// Whether the Engine has listed its containers since the agent started.
    pub has_listed: bool,
    /// The ids of the containers whose process has ended.
    pub ended: BTreeSet<String>,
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

/// Returns the new status of a task whose process ended at least `age` ago, while the Engine responds but
/// still shows the container as running. That happens if containerd or the container's shim hangs.
pub fn report_missed_exit(
    desired: &DesiredState,
    observed: &Observed,
    container: &Container,
    age: Duration,
    wall: Timestamp,
) -> Option<(TaskId, TaskStatus)> {
    let task = desired.task(&container.task_id)?;
    // A slow Engine must not turn a task that has completed into one that has failed.
    let wait = if needs_exit_code(task) {
        TAKEOVER_AFTER
    } else {
        EXIT_CHECK_INTERVAL
    };
    let outage = Outage {
        duration: age,
        has_listed: false,
        ended: [container.id.clone()].into(),
    };
    let status = next_status(task, observed, &outage, wall).filter(|_| age >= wait)?;
    Some((task.id.clone(), status))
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
    let has_ended = container.is_some_and(|container| {
        matches!(container.phase, Phase::Exited { .. }) || outage.ended.contains(&container.id)
    });
    if task.should_stop() {
        // A start that the Engine has not answered may still take effect.
        let never_started = state < TaskState::Starting
            && container.is_none_or(|container| container.phase == Phase::Created)
            && outage.has_listed
            && !observed.inspecting.contains(&task.id);
        let is_stopped = (has_ended || never_started) && outage.duration >= TAKEOVER_AFTER;
        return is_stopped.then(|| status(TaskState::Shutdown, "shutdown", String::new(), container, wall));
    }
    if !has_ended {
        return None;
    }
    let is_job = task.desired_state == TaskState::Complete;
    let ended = |state| status(state, "started", PROCESS_ENDED.to_string(), container, wall);
    let wait = if needs_exit_code(task) {
        REPLACE_AFTER
    } else {
        TAKEOVER_AFTER
    };
    if outage.duration >= wait {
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
        outage.duration >= TAKEOVER_AFTER
            && matches!(container.phase, Phase::Running { .. })
            && !outage.ended.contains(&container.id)
            && task.map_or(desired.complete, |task| task.should_stop())
    };
    observed.containers.values().filter(must_stop).collect()
}
