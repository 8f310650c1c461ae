//! Determines from a service's tasks whether its deployment is in progress, done or failed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_client::docker_api::{Service, Task};
use skep_model::{
    NodeId, RestartCondition, ServiceMode, ServiceSpec, StringEnum, TaskId, TaskState, UpdateState,
};
use skep_orchestrator::cron::SCHEDULE_LABEL;
use skep_orchestrator::state::{is_global, is_job};
use skep_orchestrator::update_settings::DEADLINE_LABEL;

use super::project::Condition;

/// How long new tasks must keep running before the service counts as deployed. Does not apply if the swarm
/// has already monitored them during a rolling update.
const MONITOR_PERIOD: Duration = Duration::from_secs(5);
/// A deployment fails after this many task failures in one slot. A few failures are normal, because many
/// programs exit while their database is not up yet.
const MAX_FAILURES: usize = 5;
/// A deployment fails after this many rejected tasks in one slot. A missing image is a typical cause.
const MAX_REJECTIONS: usize = 2;
/// How long a service may be down after its new task has used up the retries of its health check, if a rollback
/// can end that.
const MAX_UNHEALTHY_OUTAGE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Pending,
    /// The containers of all tasks have started.
    Started,
    /// All tasks are healthy.
    Running,
    Done,
}

impl Phase {
    pub fn meets(self, condition: Condition) -> bool {
        self >= match condition {
            Condition::Started => Phase::Started,
            Condition::Healthy => Phase::Running,
            Condition::Completed => Phase::Done,
        }
    }
}

#[derive(Debug)]
pub struct Failure {
    pub reason: String,
    /// The task whose error and log explain the failure.
    pub task: Option<Box<Task>>,
}

/// The progress of one service.
pub struct Progress {
    timeout: Duration,
    is_changed: bool,
    /// Whether the service already had the project's spec before this deployment, as the result of a
    /// rollback. That earlier rollback is not a failure of this deployment.
    was_rollback: bool,
    /// Whether the job has been run again, because it lost its node.
    is_second_run: bool,
    /// The tasks that had ended before the deployment.
    history: BTreeSet<TaskId>,
    /// The tasks that have failed during the deployment. They are copied here, because the swarm may delete
    /// them at any time.
    failed: BTreeMap<TaskId, Task>,
    running_since: Option<Duration>,
    /// Since when no task runs, and a new task is unhealthy.
    down_since: Option<Duration>,
    /// The highest number of ready tasks, and when it was reached.
    best: Option<(usize, Duration)>,
}

impl Progress {
    /// Starts tracking a service. `service` and `tasks` are the state before the deployment.
    pub fn new(service: Option<&Service>, tasks: &[&Task], is_changed: bool, timeout: Duration) -> Self {
        // If a job is unchanged, this deployment continues the run that an interrupted deployment began. The
        // tasks that have already failed in that run therefore count as failures of this deployment.
        let is_resumed = !is_changed && service.is_some_and(|service| is_job(&service.spec));
        let ended = tasks.iter().filter(|task| has_ended(task) && !is_resumed);
        Self {
            timeout,
            is_changed,
            was_rollback: !is_changed
                && service.is_some_and(|service| service.update_status.state.is_rollback()),
            is_second_run: false,
            history: ended.map(|task| task.id.clone()).collect(),
            failed: BTreeMap::new(),
            running_since: None,
            down_since: None,
            best: None,
        }
    }

    /// Returns the service's phase, and a text for the user. `now` is monotonic time, with an arbitrary
    /// origin.
    pub fn observe(
        &mut self,
        service: &Service,
        tasks: &[&Task],
        now: Duration,
    ) -> Result<(Phase, String), Failure> {
        let spec = &service.spec;
        if spec.labels.contains_key(SCHEDULE_LABEL) {
            return Ok((Phase::Done, "scheduled".to_string()));
        }
        let is_current = |task: &&Task| match is_job(spec) {
            true => task.job_iteration == service.job_status.job_iteration,
            false => task.is_up_to_date,
        };
        let current: Vec<&Task> = tasks.iter().copied().filter(is_current).collect();
        self.check_failures(service, tasks, &current)?;
        let Counts {
            desired,
            started,
            running,
            ready,
        } = Counts::new(service, tasks, &current);
        // The leader may not have created the tasks of a global service yet.
        let is_unplanned = desired == 0 && is_global(spec);
        let needs_monitoring = is_unplanned || desired > 0 && self.needs_monitoring(service, &current);
        let phase = match self.is_settled(service, ready >= desired, needs_monitoring, now) {
            true => Phase::Done,
            false if is_unplanned || started < desired => Phase::Pending,
            false if running < desired => Phase::Started,
            false => Phase::Running,
        };
        let waiting = current
            .iter()
            .find(|task| should_run(task) && !has_ended(task) && task.status.state != TaskState::Running);
        let text = self.describe(spec, phase, [ready, desired], waiting.copied());
        let (_, since) = match self.best {
            Some(best) if best.0 >= ready => best,
            _ => *self.best.insert((ready, now)),
        };
        if phase != Phase::Done && now.saturating_sub(since) >= self.timeout {
            let reason = format!("no progress for {} s (--timeout): {text}", self.timeout.as_secs());
            return Err(self.failure(reason, waiting.or(current.last()).copied()));
        }
        Ok((phase, text))
    }

    /// Returns a failure if no task runs, and a new task has been unhealthy for long. It may still be starting, so
    /// the failure should end the deployment only if a rollback follows. A service's own deadline takes precedence.
    pub fn outage(&mut self, service: &Service, tasks: &[&Task], now: Duration) -> Option<Failure> {
        let is_unhealthy =
            |task: &&&Task| task.is_up_to_date && is_active(task) && task.status.skep_still_unhealthy;
        let unhealthy = tasks.iter().find(is_unhealthy);
        let is_down = tasks.iter().all(|task| task.status.state != TaskState::Running);
        let applies = is_down && unhealthy.is_some() && !service.spec.labels.contains_key(DEADLINE_LABEL);
        self.down_since = applies.then(|| self.down_since.unwrap_or(now));
        (now.saturating_sub(self.down_since?) >= MAX_UNHEALTHY_OUTAGE).then(|| Failure {
            reason: format!(
                "no task runs, and the new one has been unhealthy for {} s. \
                If it needs longer to start, raise healthcheck.start_period",
                MAX_UNHEALTHY_OUTAGE.as_secs()
            ),
            task: unhealthy.map(|task| Box::new(Task::clone(task))),
        })
    }

    /// Returns the task of a job that has lost its node, if the job may run again now. That is once none of its
    /// tasks can still run: each has ended, or its node is not in `live_nodes`.
    pub fn due_rerun<'a>(
        &self,
        service: &Service,
        tasks: &[&'a Task],
        live_nodes: &BTreeSet<NodeId>,
    ) -> Option<&'a Task> {
        let may_run = |task: &&Task| !has_ended(task) && live_nodes.contains(&task.node_id);
        lost_runs(service, tasks)
            .next()
            .filter(|_| !self.is_second_run && !tasks.iter().any(may_run))
    }

    /// Notes that the job runs again. It does so only once, because it may be what brings its nodes down.
    pub fn note_rerun(&mut self) {
        self.is_second_run = true;
        self.best = None;
    }

    fn needs_monitoring(&self, service: &Service, current: &[&Task]) -> bool {
        let is_monitored = self.is_changed && service.update_status.state == UpdateState::Completed;
        let may_be_unstable = self.is_changed || current.iter().any(|task| has_failed(&service.spec, task));
        may_be_unstable && !is_monitored && !is_job(&service.spec)
    }

    fn is_settled(
        &mut self,
        service: &Service,
        is_ready: bool,
        needs_monitoring: bool,
        now: Duration,
    ) -> bool {
        if !is_ready {
            self.running_since = None;
            return false;
        }
        let since = *self.running_since.get_or_insert(now);
        let is_updating = service.update_status.state.is_in_progress();
        !is_updating && (!needs_monitoring || now.saturating_sub(since) >= MONITOR_PERIOD)
    }

    fn check_failures(
        &mut self,
        service: &Service,
        tasks: &[&Task],
        current: &[&Task],
    ) -> Result<(), Failure> {
        let status = &service.update_status;
        let is_stopped = status.state.is_paused() || status.state.is_rollback() && !self.was_rollback;
        // If the update has stopped, check all tasks: after a rollback, the failed tasks no longer have the
        // current spec.
        for task in if is_stopped { tasks } else { current } {
            if has_failed(&service.spec, task) && !self.history.contains(&task.id) {
                self.failed.insert(task.id.clone(), Task::clone(task));
            }
        }
        if is_stopped {
            let named = tasks.iter().find(|task| task.id == status.task_id);
            let reason = match status.state {
                UpdateState::RollbackCompleted => "the update failed, and was rolled back",
                _ => &status.message,
            };
            return Err(self.failure(reason.to_string(), named.copied()));
        }
        if let Some(task) = lost_runs(service, current).next().filter(|_| self.is_second_run) {
            let reason = "the job has lost its node twice. Deploy again to run it";
            return Err(self.failure(reason.to_string(), Some(task)));
        }
        let limit = match &service.spec.task.restart {
            Some(policy) if policy.condition() == RestartCondition::None => 1,
            Some(policy) if policy.max_attempts != 0 => (policy.max_attempts as usize).saturating_add(1),
            _ => MAX_FAILURES,
        };
        for task in self.failed.values() {
            let in_slot = self
                .failed
                .values()
                .filter(|other| slot(&service.spec, other) == slot(&service.spec, task));
            let rejections = in_slot
                .clone()
                .filter(|task| task.status.state == TaskState::Rejected)
                .count();
            let reason = match in_slot.count() {
                1 if limit == 1 => "a task failed".to_string(),
                count if count >= limit || rejections >= MAX_REJECTIONS => {
                    format!("a task failed {count} times")
                }
                _ => continue,
            };
            return Err(self.failure(reason, None));
        }
        Ok(())
    }

    fn last_failed(&self) -> Option<&Task> {
        self.failed.values().max_by_key(|task| task.version.index)
    }

    fn failure(&self, reason: String, fallback: Option<&Task>) -> Failure {
        let task = self.last_failed().or(fallback).cloned().map(Box::new);
        Failure { reason, task }
    }

    fn describe(
        &self,
        spec: &ServiceSpec,
        phase: Phase,
        [ready, desired]: [usize; 2],
        waiting: Option<&Task>,
    ) -> String {
        let verb = if is_job(spec) { "completed" } else { "running" };
        let detail = match (waiting.map(|task| &task.status), self.last_failed()) {
            _ if phase == Phase::Done => ", done".to_string(),
            (Some(status), _) if !status.err.is_empty() => {
                format!(", {}: {}", status.state.as_str(), status.err)
            }
            (_, Some(task)) if ready < desired => {
                format!(", {} failed: {}", self.failed.len(), task_error(task))
            }
            // These states can take long: `preparing` includes the image pull, and `starting` includes the
            // wait for the health check.
            (Some(status), _) if matches!(status.state, TaskState::Preparing | TaskState::Starting) => {
                format!(", {}", status.state.as_str())
            }
            _ => String::new(),
        };
        format!("{ready}/{desired} {verb}{detail}")
    }
}

/// Returns why a task has ended or is waiting.
pub fn task_error(task: &Task) -> &str {
    match (task.status.err.as_str(), task.status.state) {
        ("", TaskState::Complete) => {
            "exited with 0. If it should run only once, set deploy.mode to replicated-job"
        }
        ("", state) => state.as_str(),
        (error, _) => error,
    }
}

/// Identifies a task's slot. A global service has no slot numbers, so the node id is used instead.
fn slot<'a>(spec: &ServiceSpec, task: &'a Task) -> (u64, &'a str) {
    (task.slot, if is_global(spec) { &task.node_id } else { "" })
}

/// How many slots a service needs, and how many of them have a current task that has reached each state.
struct Counts {
    desired: usize,
    started: usize,
    running: usize,
    /// The slots with a running task. For a job, the slots with a completed task.
    ready: usize,
}

impl Counts {
    fn new(service: &Service, tasks: &[&Task], current: &[&Task]) -> Self {
        let spec = &service.spec;
        let count = |tasks: &[&Task], states: &[TaskState]| {
            let counted = tasks.iter().filter(|task| match task.status.state {
                TaskState::Complete if !has_failed(spec, task) => true,
                state => should_run(task) && states.contains(&state),
            });
            counted
                .map(|task| slot(spec, task))
                .collect::<BTreeSet<_>>()
                .len()
        };
        let nodes = |tasks: &[&Task]| {
            let desired = tasks.iter().filter(|task| should_run(task));
            desired.map(|task| &task.node_id).collect::<BTreeSet<_>>().len()
        };
        let running = count(current, &[TaskState::Running]);
        Self {
            desired: match &spec.mode {
                Some(ServiceMode::ReplicatedJob(job)) => job.total_completions as usize,
                Some(ServiceMode::Global(_)) => nodes(tasks),
                Some(ServiceMode::GlobalJob(_)) => nodes(current),
                _ => service.service_status.desired_tasks as usize,
            },
            started: count(current, &[TaskState::Starting, TaskState::Running]),
            running,
            ready: if is_job(spec) {
                count(current, &[])
            } else {
                running
            },
        }
    }
}

/// Whether the task runs or is about to run. A task that waits for a restart or fits no node does not count.
/// If it did, a broken job could never be replaced, because a deployment waits for the job's active tasks to
/// end.
pub fn is_active(task: &Task) -> bool {
    let is_unschedulable = task.status.state == TaskState::Pending && !task.status.err.is_empty();
    should_run(task) && !has_ended(task) && task.desired_state != TaskState::Ready && !is_unschedulable
}

fn should_run(task: &Task) -> bool {
    matches!(
        task.desired_state,
        TaskState::Ready | TaskState::Running | TaskState::Complete
    )
}

fn has_ended(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Complete | TaskState::Failed | TaskState::Rejected | TaskState::Shutdown
    )
}

/// Whether the task has failed. Exit code 0 also counts as a failure if the service must keep running.
fn has_failed(spec: &ServiceSpec, task: &Task) -> bool {
    let policy = spec.task.restart.as_ref();
    let must_run = !is_job(spec) && policy.is_none_or(|policy| policy.condition() == RestartCondition::Any);
    match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        state => state == TaskState::Complete && must_run,
    }
}

/// Returns the tasks of a job's current run that the swarm has given up and will not replace, because their node is
/// down or drained.
pub fn lost_runs<'a>(service: &Service, tasks: &[&'a Task]) -> impl Iterator<Item = &'a Task> {
    let spec = &service.spec;
    let policy = spec.task.restart.as_ref();
    let applies = matches!(spec.mode, Some(ServiceMode::ReplicatedJob(_)))
        && !spec.labels.contains_key(SCHEDULE_LABEL)
        && policy.is_some_and(|policy| policy.condition() == RestartCondition::None);
    tasks.iter().copied().filter(move |task| {
        applies
            && task.job_iteration == service.job_status.job_iteration
            && task.desired_state == TaskState::Shutdown
            && task.status.state != TaskState::Complete
            && !has_failed(spec, task)
    })
}
