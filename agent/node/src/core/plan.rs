//! Chooses the next step for each task: create, start, stop or remove its container. Decides when a task
//! counts as running (health check, open port). Delays the stop signal, so that other nodes can stop using
//! the task and its connections can end (`skep.drain`). Also derives the task's state. `task_error.rs`
//! derives its error.
//!
//! The planner is level-triggered: every call examines the complete state, so missed events and unfinished
//! plans do not matter. A task has at most one action in flight. Reporting a status costs nothing, so the
//! planner does that first.

use std::collections::{BTreeMap, BTreeSet};

use skep_docker::core::container::{Container, Health, Phase, PlainContainer};
use skep_model::desired_state::DesiredState;
use skep_model::{
    ContainerStatus, ErrorReason, MountKind, NetworkId, NodeId, OpenEnum, PublishMode, TaskAssignment,
    TaskId, TaskState, TaskStatus, Timestamp, address_ports, gateway,
};
use skep_orchestrator::health_check_errors::STILL_UNHEALTHY;
use skep_orchestrator::lifecycle;
use skep_orchestrator::network::dynamic_ports::fill_dynamic;
use skep_orchestrator::volume_data::predecessors::{self, Neighbors};

use super::databases;
use super::task_error::{Exit, TaskError, with_health_output};

/// Milliseconds on a monotonic clock.
pub type Millis = u64;

/// Max time that the stop signal is delayed while other nodes remove the task from their tables.
pub const WITHDRAW_DEADLINE_MS: Millis = 2000;

/// How long the node waits for a task to open its port before the task counts as running anyway.
pub const LISTEN_DEADLINE_MS: Millis = 5000;

/// The error of a task whose exit the node has noticed without the Engine.
pub const PROCESS_ENDED: &str = "the process ended while the Docker Engine did not respond";

/// The containers that exist, and what this node remembers about its own actions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// The containers, by id. The map is complete, because it comes from a successful Engine response.
    pub containers: BTreeMap<String, Container>,
    /// The last status that this node reported for each task.
    pub statuses: BTreeMap<TaskId, TaskStatus>,
    /// The time at which each task was *withdrawn*. A task is withdrawn when its desired state advances past
    /// RUNNING, or when its assignment disappears.
    pub withdrawn: BTreeMap<TaskId, Millis>,
    /// Stopping tasks that have no connections left, or whose drain time is over.
    pub drained: BTreeSet<TaskId>,
    /// Tasks whose container may not have ended by itself: the Engine sent it a signal, or it exited while
    /// this node received no events, as during a reboot or a restart of the Engine.
    pub interrupted: BTreeSet<TaskId>,
    /// Tasks that have opened their port, or whose [`LISTEN_DEADLINE_MS`] has expired.
    pub listening: BTreeSet<TaskId>,
    /// Ids of the networks that each gateway container was last connected to.
    pub connected: BTreeMap<TaskId, BTreeSet<NetworkId>>,
    /// What each task shows as its error although it runs.
    pub warnings: BTreeMap<TaskId, String>,
    /// Tasks with an action in flight.
    pub busy: BTreeSet<TaskId>,
    /// Tasks whose container is being inspected: `containers` may be out of date for them.
    pub inspecting: BTreeSet<TaskId>,
    /// Earliest retry time for tasks whose last action got no response from the Engine.
    pub retry_at: BTreeMap<TaskId, Millis>,
    /// The services that have shared a volume with each running container.
    pub neighbors: Neighbors,
    /// The database servers outside of tasks. `None` until they have been listed.
    pub plain_databases: Option<Vec<PlainContainer>>,
}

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
        /// The time that remains of [`TaskAssignment::transfer_drain`].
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
    fn schedule_wakeup(&mut self, at: Millis) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

impl Observed {
    /// Records when tasks were withdrawn, and drops entries that are no longer needed. Call before [`plan`].
    pub fn sync_with_desired(&mut self, desired: &DesiredState, now: Millis) {
        let tasks = &desired.assignments.tasks;
        for (id, task) in tasks {
            if task.should_stop() {
                self.withdrawn.entry(id.clone()).or_insert(now);
            }
        }
        let present: BTreeSet<&TaskId> = self.containers.values().map(|c| &c.task_id).collect();
        let exists = |id: &TaskId| tasks.contains_key(id) || present.contains(id);
        self.statuses.retain(|id, _| tasks.contains_key(id));
        self.withdrawn.retain(|id, _| exists(id));
        self.drained.retain(exists);
        // A container that was listed but not inspected yet is not in `present`, and the assignments may not
        // have arrived yet.
        self.interrupted
            .retain(|id| exists(id) || self.inspecting.contains(id));
        self.listening.retain(exists);
        self.connected.retain(|id, _| exists(id));
        self.warnings.retain(|id, _| exists(id));
        self.retry_at.retain(|id, _| exists(id));
        let running = self
            .containers
            .values()
            .filter(|c| matches!(c.phase, Phase::Running { .. }));
        let writers = Vec::from_iter(running.filter_map(|c| c.writer.as_ref()));
        self.neighbors.observe(&desired.assignments, &writers);
    }

    /// Records that a container has exited. Returns `false`, and records nothing, if the caller must inspect
    /// the container instead. One such case is a task with a host port: the exited container holds the port
    /// until the Engine has torn down the container's network, and the replacement task may need that port.
    pub fn record_exit(&mut self, container_id: &str, code: i64, desired: &DesiredState) -> bool {
        let Some(container) = self.containers.get_mut(container_id) else {
            return false;
        };
        let holds_port = |task: &TaskAssignment| {
            task.ports
                .iter()
                .any(|port| port.publish_mode() == PublishMode::Host)
                || task.spec.container.labels.contains_key(address_ports::LABEL)
        };
        if desired.task(&container.task_id).is_none_or(holds_port) {
            return false;
        }
        container.phase = Phase::Exited { code };
        true
    }

    /// Whether the Engine has signalled the container of a task that should keep running.
    pub fn is_signalled(&self, task_id: &TaskId, desired: &DesiredState) -> bool {
        self.interrupted.contains(task_id) && desired.task(task_id).is_some_and(|task| !task.should_stop())
    }

    /// Whether an Engine call for this task is in flight.
    pub fn awaits_engine(&self, task_id: &TaskId) -> bool {
        self.busy.contains(task_id) || self.inspecting.contains(task_id)
    }

    /// Whether the Engine may still carry out a start that has timed out. Such a container is removed when its task
    /// stops or fails, because the task's successor waits for it.
    fn may_start(&self, container: &Container) -> bool {
        container.phase == Phase::Created && self.retry_at.contains_key(&container.task_id)
    }

    /// Returns the reason why the container must not start yet: another container runs its database server, or
    /// its predecessor may still write to its volumes. `planned` has the actions of this round so far.
    fn wait_reason(
        &self,
        desired: &DesiredState,
        container: &Container,
        planned: &[Action],
    ) -> Option<TaskError> {
        let new = container.writer.as_ref()?;
        let is_planned = |other: &Container| {
            let mut actions = planned.iter();
            actions.any(
                |action| matches!(action, Action::Start { container_id, .. } if *container_id == other.id),
            )
        };
        let has_start = |c: &Container| {
            desired
                .task(&c.task_id)
                .is_none_or(|task| self.state_of(task) >= TaskState::Starting)
        };
        let active = self.containers.values().filter(|c| match c.phase {
            _ if c.id == container.id => false,
            Phase::Running { .. } => true,
            // The Engine may still carry out a start that is in flight or has timed out.
            Phase::Created => {
                has_start(c) && (self.awaits_engine(&c.task_id) || self.retry_at.contains_key(&c.task_id))
                    || !c.databases.is_empty() && is_planned(c)
            }
            Phase::Exited { .. } => false,
        });
        let active = Vec::from_iter(active);
        let assignments = &desired.assignments;
        databases::wait_reason(assignments, container, &active, self.plain_databases.as_deref()).or_else(
            || {
                let writers = Vec::from_iter(active.iter().filter_map(|c| c.writer.as_ref()));
                predecessors::wait_reason(assignments, new, &writers, &self.neighbors).map(TaskError::from)
            },
        )
    }

    /// Returns the later of two task states: the state that this node reported, and the state that the
    /// managers have.
    pub fn state_of(&self, task: &TaskAssignment) -> OpenEnum<TaskState> {
        let reported = self.statuses.get(&task.id).map(|s| s.state);
        reported.unwrap_or_default().max(task.observed_state)
    }
}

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

/// Collects the reports of one task. The task's state only moves forward.
struct StatusReporter<'a> {
    task: &'a TaskAssignment,
    node_id: &'a NodeId,
    state: OpenEnum<TaskState>,
    wall: Timestamp,
    plan: &'a mut Plan,
}

impl StatusReporter<'_> {
    fn report(
        &mut self,
        state: TaskState,
        message: &str,
        err: impl Into<TaskError>,
        container: Option<&Container>,
    ) {
        if self.state < state {
            self.push(state, message, err, container);
        }
    }

    /// Like [`Self::report`], but `state` may be the task's current state.
    fn push(
        &mut self,
        state: TaskState,
        message: &str,
        err: impl Into<TaskError>,
        container: Option<&Container>,
    ) {
        self.state = state.into();
        let mut status = status(state, message, err, container, self.wall);
        let dynamic = container.map_or(&[][..], |container| &container.dynamic_ports);
        // Dynamically chosen host ports are reported before the container starts, so that the data plane
        // enforces their allow list from the start.
        if state == TaskState::Running || (state < TaskState::Running && !dynamic.is_empty()) {
            let host = self
                .task
                .ports
                .iter()
                .filter(|p| p.publish_mode() == PublishMode::Host);
            status.ports = host.cloned().collect();
            fill_dynamic(&mut status.ports, dynamic.iter().copied());
        }
        let task_id = self.task.id.clone();
        self.plan.actions.push(Action::Report { task_id, status });
    }

    fn reached(&self, state: TaskState) -> bool {
        self.state >= state
    }
}

/// Builds a status for this node to report.
pub fn status(
    state: TaskState,
    message: &str,
    err: impl Into<TaskError>,
    container: Option<&Container>,
    wall: Timestamp,
) -> TaskStatus {
    let TaskError { reason, text } = err.into();
    TaskStatus {
        state: state.into(),
        timestamp: wall,
        message: message.to_string(),
        err: text,
        reason: reason.into(),
        container: container.map(container_status),
        is_data_non_local: container.is_some_and(|container| container.is_data_non_local),
        resolves_early: state == TaskState::Starting
            && container.is_some_and(|container| container.health == Health::Unchecked),
        start_period: (container.filter(|_| state == TaskState::Starting)).map_or(0, |one| one.start_period),
        ..TaskStatus::default()
    }
}

fn container_status(container: &Container) -> ContainerStatus {
    let (pid, exit_code) = match container.phase {
        Phase::Created => (0, None),
        Phase::Running { pid } => (pid, None),
        Phase::Exited { code } => (0, Some(code)),
    };
    ContainerStatus {
        container_id: container.id.clone(),
        pid,
        exit_code,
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
