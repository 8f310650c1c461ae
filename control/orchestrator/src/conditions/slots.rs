//! Tells from the tasks of a slot whether it is starting normally, cannot start, or keeps crashing.

use std::collections::BTreeMap;

use skep_model::api::advice::Advice;
use skep_model::*;

use crate::crash_loop::{self, is_finished_worker, stays_complete};
use crate::out_of_memory::memory_advice;
use crate::public_errors::public_error;
use crate::state::{ClusterState, SlotKey, has_ended, is_assigned, is_completed, should_run, slot_key_of};
use crate::swarm_summary::ServiceTasks;
use crate::volume_data::records::placement::DataPlacement;

/// A task may take this long to start. That includes pulling its image and stopping its predecessor.
pub const START_PERIOD: Nanos = 5 * 60 * SECOND;
/// A slot has stopped crashing when its task has run for this long, and for twice the longest time between
/// its last crashes.
const MIN_STABLE_PERIOD: Nanos = 30 * SECOND;
const FOREGROUND: &str = "if its program moves to the background, keep it in the foreground";

pub struct Slot<'a> {
    /// Oldest first.
    tasks: Vec<&'a Task>,
    /// See [`ServiceTasks::is_server`].
    is_server: bool,
}

pub struct CrashLoop<'a> {
    /// The last task that has crashed, or its successor if the history lacks it.
    pub task: &'a Task,
    /// See [`Task::predecessor_uptime`].
    pub uptime: Option<Nanos>,
}

/// Returns the service's slots. For a job, only the tasks of its newest run count.
pub fn slots<'a>(service_tasks: &ServiceTasks<'a>) -> Vec<Slot<'a>> {
    let iteration = service_tasks.service.job.map(|job| job.iteration);
    let mut tasks = service_tasks.tasks.clone();
    tasks.retain(|task| task.job_iteration == iteration && task.desired_state < TaskState::Remove);
    tasks.sort_by_key(|task| (task.meta.created_at, &task.id));
    let mut slots: BTreeMap<SlotKey<'a>, Vec<&'a Task>> = BTreeMap::new();
    for task in tasks {
        slots.entry(slot_key_of(task)).or_default().push(task);
    }
    let is_server = service_tasks.is_server();
    slots
        .into_values()
        .map(|tasks| Slot { tasks, is_server })
        .collect()
}

impl<'a> Slot<'a> {
    fn newest(&self, matches: impl Fn(&Task) -> bool) -> Option<&'a Task> {
        self.tasks.iter().rev().copied().find(|task| matches(task))
    }

    pub fn last(&self) -> Option<&'a Task> {
        self.tasks.last().copied()
    }

    /// The newest task that has ended by itself.
    pub fn last_exit(&self) -> Option<&'a Task> {
        self.newest(|task| task.failed_at.is_some())
    }

    /// The task that runs or is about to run.
    pub fn live(&self) -> Option<&'a Task> {
        self.newest(|task| should_run(task) && !has_ended(task))
    }

    pub fn running(&self) -> Option<&'a Task> {
        self.newest(|task| should_run(task) && task.status.state() == TaskState::Running)
    }

    /// Whether the slot needs no further task, because it has one that runs or has done its work.
    pub fn is_satisfied(&self) -> bool {
        let is_done = !self.is_server && crash_loop::is_slot_complete(&self.tasks);
        self.running().is_some() || self.last().is_some_and(is_completed) || is_done
    }

    /// The task whose error or exit shows that the slot is not just starting.
    pub fn obstacle(&self, state: &ClusterState, now: Timestamp) -> Option<&'a Task> {
        let Some(live) = self.live() else {
            let ends = [TaskState::Failed, TaskState::Rejected, TaskState::Complete];
            // The planner has yet to replace a worker that should still run.
            let last = self
                .last()
                .filter(|task| !(should_run(task) && is_finished_worker(task)));
            let has_reason = |task: &Task| {
                task.status.state == TaskState::Shutdown && !task.status.err.is_empty() || stays_stopped(task)
            };
            return last.filter(|task| ends.contains(&task.status.state()) || has_reason(task));
        };
        if !live.status.err.is_empty() && !self.waits_normally(state, live, now) {
            return Some(live);
        }
        let Some(previous) = self.newest(|task| task.id != live.id) else {
            // With a task history limit of 1, the failed task is already deleted.
            return (!live.earlier_crashes.is_empty()).then_some(live);
        };
        // A failure of an earlier version says nothing about this task.
        let has_failed = previous.failed_at.is_some() && !is_finished_worker(previous);
        (has_failed && previous.spec_version == live.spec_version).then_some(previous)
    }

    /// Whether the task's error belongs to a normal start, update or drain: the task waits for its health
    /// check, for what its predecessor still occupies, or for its volume to arrive.
    fn waits_normally(&self, state: &ClusterState, task: &Task, now: Timestamp) -> bool {
        let is_stopping = |other: &Task| {
            !should_run(other) && !has_ended(other) && is_assigned(other) && !state.is_task_lost(other)
        };
        let is_moving = || {
            let record = DataPlacement::for_task(state, task).record;
            record.is_some_and(|record| has_open_move(state, &record.node_id))
        };
        now < start_deadline(task)
            && task.status.reason != ErrorReason::DatabaseInUse
            && (matches!(task.status.state(), TaskState::Ready | TaskState::Starting)
                || self.newest(is_stopping).is_some()
                || is_moving())
    }

    /// Returns the slot's crash loop, if its task has only just been restarted again, or is about to be.
    pub fn crash_loop(&self, now: Timestamp) -> Option<CrashLoop<'a>> {
        let task = self.running().or_else(|| self.newest(should_run))?;
        let crashes = task.earlier_crashes.last_chunk::<{ crash_loop::MIN_CRASHES }>()?;
        let intervals = || crashes.windows(2).map(|pair| pair[1].saturating_sub(pair[0]));
        let stable_period = MIN_STABLE_PERIOD.max(intervals().max()?.saturating_mul(2));
        let uptime = task.predecessor_uptime;
        // A program may crash before its node reports that it runs.
        let can_start = task.status.err.is_empty() || has_ended(task) && crash_loop::has_started(task);
        let is_current = match task.ran_at {
            Some(ran_at) => !is_completed(task) && now.saturating_sub(ran_at) < stable_period,
            None => uptime.is_some() && can_start && now < start_deadline(task),
        };
        (intervals().sum::<Nanos>() < crash_loop::WINDOW && is_current).then(|| CrashLoop {
            task: self.newest(crash_loop::has_crashed).unwrap_or(task),
            uptime,
        })
    }
}

/// Whether the managers have stopped the task, as in a drain, and its restart condition allows no other.
fn stays_stopped(task: &Task) -> bool {
    let restart = task.spec.restart.as_ref().map(RestartPolicy::condition);
    task.status.state == TaskState::Shutdown && restart == Some(RestartCondition::None)
}

/// The time by which the task should run. A task that waits for its health check also gets the check's start
/// period, and gets all of it even after a slow pull of its image. The restart delay does not count.
pub fn start_deadline(task: &Task) -> Timestamp {
    let start = task.start_not_before.unwrap_or(task.meta.created_at);
    let deadline = start.saturating_add(START_PERIOD);
    match task.status.start_period {
        period @ 1.. if task.status.state() == TaskState::Starting => {
            deadline.max(task.meta.updated_at).saturating_add(period)
        }
        _ => deadline,
    }
}

/// Whether volumes are about to leave the node.
pub fn has_open_move(state: &ClusterState, node_id: &NodeId) -> bool {
    let mut moves = state.volume_moves.values();
    moves.any(|volume_move| volume_move.from == *node_id && !volume_move.phase().is_decided())
}

/// Says why the task does not run. Omits hidden values.
pub fn cause(task: &Task) -> String {
    let error = public_error(task);
    let cause = match error.as_str() {
        "" if task.status.state() == TaskState::Complete => "its last task exited with code 0",
        "" if stays_stopped(task) => "its last task was stopped, and its restart condition is none",
        "" => "its last task failed",
        error => error,
    };
    cause.to_string()
}

/// The log explains a task that has run, and `skep explain` one that waits for a node. The list of tasks explains
/// the others.
pub fn advice(service: &str, task: Option<&Task>) -> Advice {
    if task.is_some_and(|task| task.status.state() == TaskState::Pending) {
        return Advice::run(format!("skep explain {service}"));
    }
    if task.is_some_and(|task| task.status.reason == ErrorReason::DatabaseInUse) {
        let explanation = "two servers on one directory destroy a database. Give each its own volume, as with \
            {{.Task.Slot}} in the name, or keep only one of them. Only if one of them runs no such server, \
            label its service skep.volume.shared=true. See the tasks";
        return Advice::new(explanation, list_tasks(service));
    }
    if task.is_some_and(stays_complete) {
        let explanation = format!("{FOREGROUND}; see when its tasks ended");
        return Advice::new(explanation, list_tasks(service)).or_last_resort(
            "if the server does not exit by itself but was stopped, restart it after every exit",
            "its restart condition",
            format!("docker service update --detach --restart-condition any {service}"),
        );
    }
    if task.is_some_and(stays_stopped) {
        return Advice::new("see where it ran", list_tasks(service)).or_last_resort(
            "if it should run again, start it",
            "a restart of its other tasks",
            format!("docker service update --detach --force {service}"),
        );
    }
    let started = task.filter(|task| task.status.reason != ErrorReason::StartFailed);
    match started.filter(|task| matches!(task.status.state(), TaskState::Failed | TaskState::Complete)) {
        Some(task) => exit_advice(service, task),
        None => Advice::run(list_tasks(service)),
    }
}

fn list_tasks(service: &str) -> String {
    format!("docker service ps --no-trunc {service}")
}

/// The output of a health check is in the task's error, and not in its log.
pub fn health_check_advice(service: &str) -> Advice {
    Advice::new("see the output of its health check", list_tasks(service))
}

/// The log does not explain a task that the kernel has killed, or that has failed its health check.
pub fn exit_advice(service: &str, task: &Task) -> Advice {
    match task.status.reason() {
        ErrorReason::OutOfMemory => memory_advice(service),
        ErrorReason::Unhealthy => health_check_advice(service),
        _ if task.status.state() == TaskState::Complete => {
            Advice::new(format!("{FOREGROUND}; see its log"), log_advice(service).command)
        }
        _ => log_advice(service),
    }
}

pub fn log_advice(service: &str) -> Advice {
    Advice::new(
        "find the cause in its log",
        format!("docker service logs --tail 20 {service}"),
    )
}
