//! Applies a service's restart policy. Decides whether an ended task is replaced (`--restart-condition`,
//! `--restart-max-attempts`, `--restart-window`), and after what delay (`--restart-delay`). Also decides when
//! tasks leave a node that is down or drained. A new task waits until the old task has stopped.
//!
//! In Swarm: swarmkit manager/orchestrator/restart/restart.go.

use skep_model::*;

use super::engine_outage;
use super::round::{Round, Services};
use crate::service_defaults::RESTART_DELAY;
use crate::state::*;

/// How often a failed task of a scheduled run is restarted if its restart policy sets no limit. A run must
/// end, or its failure would never be recorded, and all later runs would be skipped.
pub const RESTARTS_PER_RUN: u64 = 3;

/// The reason why a task must be replaced although its desired state says that it should run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ReplaceReason {
    /// The task failed, completed or was rejected. The restart delay applies.
    Ended,
    /// The task's node is down, drained or gone, or lacks its Engine. The restart delay does not apply.
    NodeLost,
    /// The task is outdated because its node missed an update. The restart delay does not apply.
    Outdated,
}

/// Returns the reason why the task must be replaced, or `None` if the task can stay.
pub fn replace_reason(round: &Round, task: &Task) -> Option<ReplaceReason> {
    let must_leave = !task.node_id.is_empty() && is_lost(round.node(task)) && !round.state.is_kept(task);
    if must_leave || is_stopped_by_node(task) {
        return Some(ReplaceReason::NodeLost);
    }
    if has_ended(task) || is_evicted(task) {
        return Some(ReplaceReason::Ended);
    }
    engine_outage::must_move(round.state, task).then_some(ReplaceReason::NodeLost)
}

/// Whether the node is down, drained or removed, so that its tasks have to leave.
pub fn is_lost(node: Option<&Node>) -> bool {
    node.is_none_or(|n| n.state() == NodeState::Down || n.spec.availability() == Availability::Drain)
}

/// Whether the restart policy allows replacing `task`, the newest task in `slot`.
///
/// The limit on attempts applies only to tasks that ended by themselves. It does not apply if the node was
/// drained, down or removed. Attempts are counted from the slot's history, separately for each version of the
/// spec and each run of a job.
pub fn should_restart(task: &Task, slot: &[&Task]) -> bool {
    let policy = task.spec.restart.as_ref();
    let completed = task.status.state == TaskState::Complete;
    match policy.map_or(RestartCondition::Any, RestartPolicy::condition) {
        RestartCondition::None => return false,
        RestartCondition::OnFailure if completed => return false,
        _ => {}
    }
    let max_attempts = policy.map_or(0, |p| p.max_attempts);
    if max_attempts == 0 || !is_counted(task) {
        return true;
    }
    let since = match policy.and_then(|p| p.window).unwrap_or(0) {
        0 => None,
        window => task.failed_at.map(|at| at.saturating_sub(window)),
    };
    let restarted = slot
        .iter()
        .filter(|t| t.id != task.id && is_attempt(t, task) && t.failed_at > since);
    (restarted.count() as u64) < max_attempts
}

/// Like [`should_restart`], for a task of a job. Also applies [`RESTARTS_PER_RUN`].
pub fn should_restart_in_job(service: &Service, task: &Task, slot: &[&Task]) -> bool {
    let has_own_limit = task.spec.restart.as_ref().is_some_and(|p| p.max_attempts != 0);
    let restarts = slot.iter().filter(|t| t.id != task.id && is_attempt(t, task));
    let is_limited = service.cron.is_some() && !has_own_limit && is_counted(task);
    should_restart(task, slot) && (!is_limited || (restarts.count() as u64) < RESTARTS_PER_RUN)
}

/// Whether `task` counts as one of the restart attempts that are allowed for `other`. That is the case if
/// `task` failed, and both tasks have the same spec version and belong to the same job run.
pub fn is_attempt(task: &Task, other: &Task) -> bool {
    let is_same = task.spec_version == other.spec_version && task.job_iteration == other.job_iteration;
    is_same && is_counted(task)
}

/// Whether the task's failure counts as a restart attempt. Failures in the start-up period of an imported
/// service do not count.
fn is_counted(task: &Task) -> bool {
    task.failed_at
        .is_some_and(|at| task.startup_until.is_none_or(|until| at >= until))
}

fn restart_delay(task: &Task) -> Nanos {
    let delay = task.spec.restart.as_ref().and_then(|p| p.delay);
    delay.unwrap_or(RESTART_DELAY)
}

/// The end of the delay before `task` starts, if that delay is still running.
fn pending_delay(round: &Round, slot: &[&Task], task: &Task) -> Option<Timestamp> {
    let not_before = task.start_not_before?;
    // The delay comes from the task's predecessor, which may have another spec.
    let delay = slot.iter().map(|t| restart_delay(t)).max()?;
    let end = round.delay_end(not_before.saturating_sub(delay), delay);
    (end > round.now).then_some(end)
}

/// The earliest time at which the task's replacement may start, or `None` if it may start at once.
pub fn start_not_before(round: &Round, task: &Task, reason: ReplaceReason) -> Option<Timestamp> {
    match (reason, restart_delay(task)) {
        (ReplaceReason::NodeLost | ReplaceReason::Outdated, _) | (ReplaceReason::Ended, 0) => None,
        (ReplaceReason::Ended, delay) => Some(round.now.saturating_add(delay)),
    }
}

/// Returns the time before which the task's replacement must not be created. This applies only to a task that
/// ended during its own restart delay, for example because its image is missing. The replacement waits for
/// the end of that delay, or the slot would be retried in a tight loop.
pub fn delayed_until(round: &Round, slot: &[&Task], task: &Task, reason: ReplaceReason) -> Option<Timestamp> {
    let was_waiting = reason == ReplaceReason::Ended && task.desired_state == TaskState::Ready;
    pending_delay(round, slot, task).filter(|_| was_waiting)
}

/// Whether an old task of the slot may still be running, and is not lost. A new task must wait until the
/// old task has stopped.
pub fn is_blocked(round: &Round, slot: &[&Task]) -> bool {
    slot.iter()
        .filter(|t| !should_run(t) && !has_ended(t) && is_assigned(t))
        .any(|t| !round.state.is_task_lost(t) && !engine_outage::may_overlap(round.state, t))
}

/// Starts each READY task once its restart delay is over and its predecessor has stopped. The task's desired
/// state becomes RUNNING, or COMPLETE for a job.
pub fn start_waiting<'a>(round: &mut Round<'a, '_>, services: &Services<'a>) {
    for (service_id, slot) in services.slots() {
        round.service_id = service_id;
        for task in slot.iter().filter(|t| t.desired_state == TaskState::Ready) {
            if round.touched.contains(&task.id) {
                continue;
            }
            if let Some(at) = pending_delay(round, slot, task) {
                round.wake_at(at);
            } else if !is_blocked(round, slot) {
                let desired = if task.job_iteration.is_some() {
                    TaskState::Complete
                } else {
                    TaskState::Running
                };
                round.set_desired_state(task, desired);
            }
        }
    }
}
