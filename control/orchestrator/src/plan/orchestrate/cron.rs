//! Starts the runs of services with a schedule (`skep.cron.schedule`), and records how each run ended.
//! Decides which scheduled times are missed or skipped. A run works like a job: `jobs.rs` plans its tasks.
//!
//! A run may be planned more than once, even by different leaders. `apply` accepts only the first decision
//! for each scheduled time.

use skep_model::*;

use super::jobs::{self, JobRun, Progress};
use crate::constraint::NO_NODE;
use crate::cron::{self, Settings};
use crate::cron_schedule::DueTimes;
use crate::plan::restart;
use crate::plan::round::{Round, Slots};
use crate::public_errors::public_error;
use crate::state::*;

pub fn reconcile<'a>(
    round: &mut Round<'a, '_>,
    service: &'a Service,
    status: &'a CronStatus,
    slots: &Slots<'a>,
) {
    let settings = cron::settings(&cron::swarm_labels(round.state), &service.spec.labels).ok();
    let running: Vec<u64> = status.running().map(|run| run.iteration).collect();
    let mut is_running = handle_strays(round, slots, &running);
    for iteration in &running {
        let others: Vec<u64> = running.iter().copied().filter(|i| i != iteration).collect();
        let job_run = JobRun {
            iteration: *iteration,
            others: &others,
        };
        round.job_iteration = Some(*iteration);
        let progress = match cron::job(&service.spec) {
            Some(job) => jobs::reconcile_replicated(round, service, &job, slots, &job_run),
            None => jobs::reconcile_global(round, service, slots, &job_run),
        };
        round.job_iteration = None;
        // A run must not wait for a node that may never exist, because later runs would be skipped.
        if progress.is_over || progress.has_no_node {
            let step = end_of_run(service, *iteration, &progress);
            round.add_step(TaskAction::Run(step));
        } else {
            is_running = true;
        }
    }
    // The settings are missing if the service has invalid swarm-cronjob labels. `skep cron ls` shows the
    // error.
    let Some(settings) = settings else { return };
    let last_handled = round.time.delay_start(status.last_handled);
    if let Some(due) = settings.schedule.due(last_handled, round.now) {
        handle_due(round, service, &settings, due, is_running);
    }
    if let Some(next) = settings.schedule.next(last_handled, round.now) {
        round.wake_at(next);
    }
}

/// Handles stray tasks, which belong to no run because they began before the service had a schedule. Shuts
/// down those that would never end by themselves, and lets the others finish. Returns whether any stray task
/// is still running.
fn handle_strays<'a>(round: &mut Round<'a, '_>, slots: &Slots<'a>, running: &[u64]) -> bool {
    let mut any_running = false;
    for task in slots.values().flatten().filter(|t| occupies_slot(t)) {
        if task.job_iteration.is_some_and(|i| running.contains(&i)) {
            continue;
        }
        let policy = task.spec.restart.as_ref().map(RestartPolicy::condition);
        let ends = task.job_iteration.is_some() || policy == Some(RestartCondition::None);
        if ends && restart::replace_reason(round, task).is_none() {
            any_running = true;
        } else {
            round.set_desired_state(task, TaskState::Shutdown);
        }
    }
    any_running
}

fn end_of_run(service: &Service, iteration: u64, progress: &Progress) -> RunService {
    let (state, message) = match progress.failed.as_slice() {
        [] if progress.has_no_node => (RunState::Failed, NO_NODE.to_string()),
        [] => (RunState::Complete, String::new()),
        [task] => (RunState::Failed, failure_reason(task)),
        [first, ..] => {
            let count = progress.failed.len();
            (
                RunState::Failed,
                format!("{count} tasks failed: {}", failure_reason(first)),
            )
        }
    };
    RunService {
        service_id: service.id.clone(),
        state: state.into(),
        iteration,
        message,
        ..RunService::default()
    }
}

fn failure_reason(task: &Task) -> String {
    match public_error(task) {
        error if error.is_empty() => "its node was lost".to_string(),
        error => error,
    }
}

/// Handles the scheduled times that are due. A run can start only for the newest time. Earlier times count as
/// missed.
fn handle_due(round: &mut Round, service: &Service, settings: &Settings, due: DueTimes, is_running: bool) {
    let step = |state: RunState, tick: Timestamp| RunService {
        service_id: service.id.clone(),
        state: state.into(),
        tick: Some(tick),
        concurrency: settings.concurrency.into(),
        history_limit: settings.history,
        ..RunService::default()
    };
    let missed = |first_tick: Timestamp, tick: Timestamp| RunService {
        first_tick: Some(first_tick),
        ..step(RunState::Missed, tick)
    };
    let is_late = round.now - due.newest > settings.deadline;
    match due.earlier {
        Some((first, _)) if is_late => {
            round.add_step(TaskAction::Run(missed(first, due.newest)));
            return;
        }
        Some((first, last)) => round.add_step(TaskAction::Run(missed(first, last))),
        None => {}
    }
    let state = match settings.concurrency {
        _ if is_late => RunState::Missed,
        Concurrency::Forbid if is_running => RunState::Skipped,
        _ => RunState::Running,
    };
    round.add_step(TaskAction::Run(step(state, due.newest)));
}
