//! Starts and ends the runs of a scheduled service, keeps their history, and updates the schedule when labels
//! change. Returns the errors "it has no schedule" and "runs already". `plan/orchestrate/cron.rs` decides
//! when a run is due.
//!
//! Each scheduled time is handled only once: a command is refused unless its scheduled time is later than the
//! last handled time. The exception is a last handled time in the future, which comes from a wrong clock.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::clock_skew::is_future;
use crate::cron::{SWARM_CRONJOB_LABEL, is_swarm_cronjob, raw_schedule, swarm_labels};
use crate::errors::{failed_precondition, not_found};
use crate::state::*;

pub fn run(state: &mut ClusterState, at: ApplyContext, c: &RunService) -> ApplyResult {
    let existing = state.services.get(&c.service_id).cloned();
    let existing = existing.ok_or_else(|| not_found("service", &c.service_id))?;
    let mut service = Service::clone(&existing);
    let name = &existing.spec.name;
    let (Some(cron), Some(job)) = (&mut service.cron, &mut service.job) else {
        return Err(failed_precondition(format!(
            "service {name} cannot run: it has no schedule"
        )));
    };
    let last_handled = cron.last_handled;
    let is_handled = |tick| tick <= last_handled && !is_future(last_handled, at.now);
    match c.state() {
        RunState::Complete | RunState::Failed | RunState::Replaced => finish_run(cron, at, c),
        _ if c.tick.is_some_and(is_handled) => {
            return Err(failed_precondition(format!(
                "this run of {name} was decided on before"
            )));
        }
        RunState::Running => start_run(name, cron, job, at, c)?,
        RunState::Skipped | RunState::Missed => record_skipped(cron, c),
    }
    if let Some(tick) = c.tick.filter(|tick| !is_handled(*tick)) {
        cron.last_handled = tick;
    }
    trim_history(cron, c.history_limit);
    at.touch(&mut service.meta);
    state.services.insert(c.service_id.clone(), Arc::new(service));
    Ok(Applied::default())
}

fn start_run(
    name: &str,
    cron: &mut CronStatus,
    job: &mut JobStatus,
    at: ApplyContext,
    c: &RunService,
) -> Result<(), Rejection> {
    let runs = cron.runs.iter_mut();
    for run in runs.filter(|run| run.state() == RunState::Running) {
        match c.concurrency() {
            Concurrency::Forbid => return Err(failed_precondition(format!("service {name} runs already"))),
            Concurrency::Allow => {}
            Concurrency::Replace => {
                run.state = RunState::Replaced.into();
                run.ended_at = Some(at.now);
                run.message = "the next run took its place".to_string();
            }
        }
    }
    job.iteration += 1;
    job.last_execution = Some(at.now);

    cron.runs.push(Run {
        tick: c.tick.unwrap_or(at.now),
        is_manual: c.tick.is_none(),
        started_at: Some(at.now),
        iteration: job.iteration,
        ..Run::default()
    });
    Ok(())
}

/// Ends the run with the iteration number in the command. Does nothing if that run has already ended.
fn finish_run(cron: &mut CronStatus, at: ApplyContext, c: &RunService) {
    let mut runs = cron.runs.iter_mut();
    let run = runs.find(|run| run.state() == RunState::Running && run.iteration == c.iteration);
    if let Some(run) = run {
        run.state = c.state;
        run.ended_at = Some(at.now);
        run.message.clone_from(&c.message);
    }
}

/// Records that a scheduled run was skipped or missed. Consecutive runs with the same outcome share one
/// history entry.
fn record_skipped(cron: &mut CronStatus, c: &RunService) {
    let tick = c.tick.unwrap_or_default();
    match cron.runs.last_mut() {
        Some(last) if last.state == c.state => last.tick = tick,
        _ => cron.runs.push(Run {
            tick,
            first_tick: c.first_tick.or(c.tick),
            state: c.state,
            ..Run::default()
        }),
    }
}

/// Shortens the history to `limit` entries by dropping the oldest runs. Never drops a run that is still
/// running. A limit of 0 keeps all runs.
fn trim_history(cron: &mut CronStatus, limit: u32) {
    if limit == 0 {
        return;
    }
    let mut surplus = cron.runs.len().saturating_sub(limit as usize);
    cron.runs.retain(|run| {
        let should_drop = surplus > 0 && run.state() != RunState::Running;
        surplus -= usize::from(should_drop);
        !should_drop
    });
}

/// Updates the service's cron status to match the schedule in the service's labels and the swarm's labels.
/// `before` is the schedule that the service had before the labels changed.
pub(super) fn sync_status(
    state: &ClusterState,
    at: ApplyContext,
    before: Option<[&str; 2]>,
    service: &mut Service,
) {
    let swarm = swarm_labels(state);
    let current = raw_schedule(&swarm, &service.spec.labels);
    match &mut service.cron {
        _ if current.is_none() => {
            service.cron = None;
            service.job = service.job.filter(|_| is_job(&service.spec));
        }
        Some(_) if before == current => {}
        // The schedule has changed. Mark everything up to now as handled, so that past times of the new
        // schedule do not count as missed runs.
        Some(cron) => cron.last_handled = cron.last_handled.max(at.now),
        None => {
            service.cron = Some(CronStatus {
                last_handled: at.now,
                runs: Vec::new(),
            });
            service.job.get_or_insert_default();
        }
    }
}

/// Updates the cron status of all services. Call this after the swarm's labels have changed.
pub(super) fn sync_all_statuses(state: &mut ClusterState, at: ApplyContext, before: &Labels) {
    for existing in state.services.values().cloned().collect::<Vec<_>>() {
        let mut service = Service::clone(&existing);
        let schedule = raw_schedule(before, &existing.spec.labels);
        sync_status(state, at, schedule, &mut service);
        if service != *existing {
            at.touch(&mut service.meta);
            state.services.insert(existing.id.clone(), Arc::new(service));
        }
    }
}

/// Refuses `skep cron swarm-cronjob on` while swarm-cronjob runs, because both would start the same jobs.
pub(super) fn check_swarm(state: &ClusterState, labels: &Labels) -> Result<(), Rejection> {
    if !labels.contains_key(SWARM_CRONJOB_LABEL) {
        return Ok(());
    }
    match state
        .services
        .values()
        .find(|service| is_swarm_cronjob(&service.spec))
    {
        Some(service) => Err(failed_precondition(format!(
            "service {0} is swarm-cronjob and would start the same jobs: remove it first, with 'docker service rm {0}'",
            service.spec.name
        ))),
        None => Ok(()),
    }
}

/// While `skep cron swarm-cronjob on` is in effect, refuses any service that runs swarm-cronjob.
pub(super) fn check_service(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Rejection> {
    let is_on = swarm_labels(state).contains_key(SWARM_CRONJOB_LABEL);
    if is_on && is_swarm_cronjob(spec) {
        return Err(failed_precondition(format!(
            "the swarm starts these jobs itself, so service {} must not: leave it out, or run 'skep cron swarm-cronjob off'",
            spec.name
        )));
    }
    Ok(())
}
