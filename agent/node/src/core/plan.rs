//! Chooses the next step for each task: create, start, stop or remove its container. Decides when a task
//! counts as running (health check, open port). Delays the stop signal, so that other nodes can stop using
//! the task and its connections can end (`skep.drain`).
//!
//! The planner is level-triggered: every call examines the complete state, so missed events and unfinished
//! plans do not matter. A task has at most one action in flight. Reporting a status costs nothing, so the
//! planner does that first.

mod action;
mod observed;
mod reporter;

use std::collections::BTreeMap;

use skep_docker::core::container::{Container, Health, Phase};
use skep_model::desired_state::DesiredState;
use skep_model::{ErrorReason, MountKind, TaskAssignment, TaskId, TaskState, TaskStatus, Timestamp, gateway};
use skep_orchestrator::health_check_errors::STILL_UNHEALTHY;
use skep_orchestrator::lifecycle;

pub use self::action::{Action, Millis, Plan};
pub use self::observed::Observed;
use self::reporter::StatusReporter;
pub use self::reporter::status;
use super::task_error::{Exit, TaskError, with_health_output};

/// Max time that the stop signal is delayed while other nodes remove the task from their tables.
pub const WITHDRAW_DEADLINE_MS: Millis = 2000;

/// How long the node waits for a task to open its port before the task counts as running anyway.
pub const LISTEN_DEADLINE_MS: Millis = 5000;

/// The error of a task whose exit the node has noticed without the Engine.
pub const PROCESS_ENDED: &str = "the process ended while the Docker Engine did not respond";

/// Plans the next action for each task. `wall` is the wall-clock time for status reports.
pub fn plan(desired: &DesiredState, observed: &Observed, now: Millis, wall: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let tasks = &desired.assignments.tasks;
    let mut by_task: BTreeMap<&TaskId, Vec<&Container>> = BTreeMap::new();
    for container in observed.containers.values() {
        by_task.entry(&container.task_id).or_default().push(container);
    }
    // Containers of unassigned tasks are handled first, because they may hold resources that new containers
    // need.
    for (id, containers) in by_task.iter().filter(|(id, _)| !tasks.contains_key(**id)) {
        if desired.complete && can_act(observed, id, now, &mut plan) {
            let next = if desired.assignments.ended.contains_key(*id)
                && !containers.iter().any(|one| observed.may_start(one))
            {
                stop_running_container(id, containers)
            } else {
                next_removal_step(id, containers)
            };
            plan.actions.extend(next);
        }
    }
    let (leaving, staying): (Vec<&TaskAssignment>, Vec<&TaskAssignment>) =
        tasks.values().partition(|t| t.should_stop());
    for task in leaving.into_iter().chain(staying) {
        if can_act(observed, &task.id, now, &mut plan) {
            let containers = by_task.get(&task.id).map(Vec::as_slice).unwrap_or_default();
            if observed.state_of(task) > TaskState::Running
                && containers.iter().any(|one| observed.may_start(one))
            {
                plan.actions.extend(next_removal_step(&task.id, containers));
            } else {
                plan_task(task, desired, containers, observed, now, wall, &mut plan);
            }
        }
    }
    plan
}

fn can_act(observed: &Observed, id: &TaskId, now: Millis, plan: &mut Plan) -> bool {
    if observed.awaits_engine(id) {
        return false;
    }
    match observed.retry_at.get(id) {
        Some(&at) if at > now => {
            plan.schedule_wakeup(at);
            false
        }
        _ => true,
    }
}

/// The next step towards removing all containers of this task.
fn next_removal_step(task_id: &TaskId, containers: &[&Container]) -> Option<Action> {
    let container = containers.first()?;
    let task_id = task_id.clone();
    let container_id = container.id.clone();
    Some(match container.phase {
        Phase::Running { .. } => Action::Stop {
            task_id,
            container_id,
        },
        _ => Action::Remove {
            task_id,
            container_id,
        },
    })
}

/// Stops the running container of a task that is now in the task history. The container is not removed until
/// the managers forget the task.
fn stop_running_container(task_id: &TaskId, containers: &[&Container]) -> Option<Action> {
    let running = containers
        .iter()
        .find(|c| matches!(c.phase, Phase::Running { .. }))?;
    Some(Action::Stop {
        task_id: task_id.clone(),
        container_id: running.id.clone(),
    })
}

fn plan_task(
    task: &TaskAssignment,
    desired: &DesiredState,
    containers: &[&Container],
    observed: &Observed,
    now: Millis,
    wall: Timestamp,
    plan: &mut Plan,
) {
    let (container, extra) = match containers.split_first() {
        Some((first, rest)) => (Some(*first), rest),
        None => (None, containers),
    };
    if !extra.is_empty() {
        plan.actions.extend(next_removal_step(&task.id, extra));
        return;
    }
    let mut reporter = StatusReporter {
        task,
        node_id: &desired.node_id,
        state: observed.state_of(task),
        wall,
        plan,
    };
    if task.should_stop() {
        plan_shutdown(&mut reporter, container, observed, now);
    } else {
        plan_start(&mut reporter, container, desired, observed);
    }
}

/// Moves a task towards RUNNING, or towards READY if that is its desired state. An ended task is never
/// restarted; a new task replaces it.
fn plan_start(
    reporter: &mut StatusReporter,
    container: Option<&Container>,
    desired: &DesiredState,
    observed: &Observed,
) {
    let task_id = reporter.task.id.clone();
    let desired_state = reporter.task.desired_state;
    if reporter.state > TaskState::Running {
        if let Some(Container {
            id,
            phase: Phase::Running { .. },
            ..
        }) = container
        {
            let container_id = id.clone();
            reporter.plan.actions.push(Action::Stop {
                task_id,
                container_id,
            });
        }
        return;
    }
    reporter.report(TaskState::Accepted, "accepted", String::new(), None);
    let Some(container) = container else {
        if reporter.reached(TaskState::Starting) {
            let err = format!("No such container: {}", reporter.task.name(reporter.node_id));
            reporter.report(TaskState::Failed, "started", err, None);
        } else {
            reporter.report(TaskState::Preparing, "preparing", String::new(), None);
            reporter.plan.actions.push(Action::Create { task_id });
        }
        return;
    };
    match container.phase {
        Phase::Created => {
            reporter.report(TaskState::Ready, "prepared", String::new(), Some(container));
            if desired_state < TaskState::Running {
                return;
            }
            if let Some(err) = observed.wait_reason(desired, container, &reporter.plan.actions) {
                let is_reported = |s: &TaskStatus| s.err == err.text && s.reason == err.reason;
                if !err.text.is_empty() && !observed.statuses.get(&task_id).is_some_and(is_reported) {
                    let state = reporter.state.known().unwrap_or(TaskState::Ready);
                    reporter.push(state, "prepared", err, Some(container));
                }
                return;
            }
            reporter.report(TaskState::Starting, "starting", String::new(), Some(container));
            let container_id = container.id.clone();
            reporter.plan.actions.push(Action::Start {
                task_id,
                container_id,
            });
        }
        Phase::Running { pid } => plan_running(reporter, container, pid, observed),
        Phase::Exited { code } => {
            let exit = Exit {
                code,
                has_run: reporter.reached(TaskState::Running),
                is_interrupted: observed.interrupted.contains(&task_id),
                was_unhealthy: observed
                    .statuses
                    .get(&task_id)
                    .is_some_and(|s| s.unhealthy && s.reason != ErrorReason::ProcessEnded),
            };
            match exit.error(reporter.task, container) {
                Some(err) => reporter.report(TaskState::Failed, "started", err, Some(container)),
                None => reporter.report(TaskState::Complete, "finished", String::new(), Some(container)),
            }
        }
    }
}

/// Plans the next step for a task whose container is running. The task becomes RUNNING when its health check
/// succeeds. Without a health check, it becomes RUNNING once it opens its port, or at once if no open port is
/// required. An unhealthy task is taken out of load balancing and stopped, unless it may still be starting.
fn plan_running(reporter: &mut StatusReporter, container: &Container, pid: i64, observed: &Observed) {
    let task_id = reporter.task.id.clone();
    let running = reporter.reached(TaskState::Running);
    match container.health {
        Health::Starting => {
            // The process may write to its volumes long before it is healthy. The managers pin the task to
            // them when they learn its pid.
            let mut mounts = reporter.task.spec.container.mounts.iter();
            let may_write = mounts.any(|mount| !mount.read_only && mount.kind() != MountKind::Tmpfs);
            let reported = observed.statuses.get(&task_id).and_then(|s| s.container.as_ref());
            if may_write && !running && pid > 0 && reported.is_none_or(|reported| reported.pid != pid) {
                reporter.push(TaskState::Starting, "starting", String::new(), Some(container));
            }
        }
        Health::Unhealthy if !running && lifecycle::may_start_slowly(&reporter.task.service.labels) => {
            let err = with_health_output(STILL_UNHEALTHY, container);
            if observed.statuses.get(&task_id).is_none_or(|s| s.err != err) {
                let err = TaskError::new(ErrorReason::StillUnhealthy, err);
                reporter.push(TaskState::Starting, "starting", err, Some(container));
            }
        }
        Health::Unhealthy => {
            if running && observed.statuses.get(&task_id).is_none_or(|s| !s.unhealthy) {
                let message = with_health_output("unhealthy", container);
                let mut status = status(
                    TaskState::Running,
                    "started",
                    TaskError::new(ErrorReason::Unhealthy, message),
                    Some(container),
                    reporter.wall,
                );
                status.unhealthy = true;
                let task_id = task_id.clone();
                reporter.plan.actions.push(Action::Report { task_id, status });
            }
            let container_id = container.id.clone();
            reporter.plan.actions.push(Action::Stop {
                task_id,
                container_id,
            });
        }
        Health::Unchecked
            if reporter.task.runs_when_listening && !running && !observed.listening.contains(&task_id) =>
        {
            reporter
                .plan
                .actions
                .push(Action::AwaitListening { task_id, pid });
        }
        Health::Unchecked | Health::Healthy => {
            // After a restart of the agent, the node has no status for this task, although the managers know
            // that it runs. Rebuild the local status, because the metrics need the container's pid. The
            // status is not sent to the managers again.
            if running && pid > 0 && !observed.statuses.contains_key(&task_id) {
                let status = status(
                    TaskState::Running,
                    "started",
                    String::new(),
                    Some(container),
                    reporter.wall,
                );
                let task_id = task_id.clone();
                reporter.plan.actions.push(Action::Report { task_id, status });
            }
            let warning = observed.warnings.get(&task_id).cloned().unwrap_or_default();
            reporter.report(TaskState::Running, "started", warning, Some(container));
            if is_gateway(reporter.task)
                && observed.connected.get(&task_id) != Some(&reporter.task.network_ids())
            {
                let container_id = container.id.clone();
                reporter.plan.actions.push(Action::Connect {
                    task_id,
                    container_id,
                });
            }
        }
    }
}

/// Whether the task is the gateway, whose networks change while it runs.
pub fn is_gateway(task: &TaskAssignment) -> bool {
    task.spec.container.image == gateway::IMAGE
}

/// Moves a task towards SHUTDOWN. If the desired state is REMOVE, also removes its container. Before the stop
/// signal, the node waits until no node sends the task new flows. It then waits until the task's connections
/// have ended, or the service's drain time is over.
fn plan_shutdown(
    reporter: &mut StatusReporter,
    container: Option<&Container>,
    observed: &Observed,
    now: Millis,
) {
    let task_id = reporter.task.id.clone();
    if let Some(container) = container {
        let container_id = container.id.clone();
        if let Phase::Running { pid } = container.phase {
            let since = observed.withdrawn.get(&task_id).copied().unwrap_or(now);
            let deadline = since + WITHDRAW_DEADLINE_MS;
            let [remaining, transfer_remaining] = [reporter.task.drain, reporter.task.transfer_drain]
                .map(|nanos| (since + u64::try_from(nanos).unwrap_or(0) / 1_000_000).saturating_sub(now));
            let may_drain = remaining.max(transfer_remaining) > 0 && !observed.drained.contains(&task_id);
            // A task without networks and ports is in no load-balancing table, so no other node sends it
            // traffic.
            let is_in_tables = !reporter.task.networks.is_empty() || !reporter.task.ports.is_empty();
            if is_in_tables && !reporter.task.released && now < deadline {
                reporter.plan.schedule_wakeup(deadline);
            } else if is_in_tables && may_drain {
                reporter.plan.actions.push(Action::Drain {
                    task_id,
                    pid,
                    remaining,
                    transfer_remaining,
                });
            } else {
                reporter.plan.actions.push(Action::Stop {
                    task_id,
                    container_id,
                });
            }
            return;
        }
        let may_start = observed.may_start(container);
        if may_start || reporter.task.desired_state >= TaskState::Remove {
            if !may_start {
                reporter.report(TaskState::Shutdown, "shutdown", String::new(), Some(container));
            }
            reporter.plan.actions.push(Action::Remove {
                task_id,
                container_id,
            });
            return;
        }
    }
    reporter.report(TaskState::Shutdown, "shutdown", String::new(), container);
}

#[cfg(test)]
mod tests;
