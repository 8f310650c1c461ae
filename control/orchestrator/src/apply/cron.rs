//! Starts and ends the runs of a scheduled service, keeps their history, and updates the schedule when labels change. Returns the
//! errors "it has no schedule" and "runs already". `core/plan/orchestrate/cron.rs` decides when a run is due.
//!
//! Each scheduled time is handled only once: a command is refused unless its scheduled time is later than the last handled time.

use std::sync::Arc;

use skep_model::*;

use super::entry::{Answer, At};
use crate::cron::{ADOPTS, asked, is_swarm_cronjob, swarm_labels};
use crate::refusal::{blocked, not_found};
use crate::state::*;

pub fn run(state: &mut ClusterState, at: At, c: &RunService) -> Answer {
    let known = state.services.get(&c.service_id).cloned();
    let known = known.ok_or_else(|| not_found("service", &c.service_id))?;
    let mut service = Service::clone(&known);
    let name = &known.spec.name;
    let (Some(cron), Some(job)) = (&mut service.cron, &mut service.job) else {
        return Err(blocked(format!("service {name} cannot run: it has no schedule")));
    };
    let by_hand = c.tick == 0;
    match c.state() {
        RunState::Complete | RunState::Failed | RunState::Replaced => end(cron, at, c),
        _ if !by_hand && c.tick <= cron.decided => {
            return Err(blocked(format!("this run of {name} was decided on before")));
        }
        RunState::Running => {
            begin(cron, job, at, c).map_err(|text| blocked(format!("service {name} {text}")))?;
        }
        RunState::Skipped | RunState::Missed => leave_out(cron, c),
    }
    if !by_hand {
        cron.decided = c.tick.max(cron.decided);
    }
    trim(cron, c.kept);
    at.touch(&mut service.meta);
    state.services.insert(c.service_id.clone(), Arc::new(service));
    Ok(Applied::default())
}

fn begin(cron: &mut CronStatus, job: &mut JobStatus, at: At, c: &RunService) -> Result<(), String> {
    let runs = cron.runs.iter_mut();
    for run in runs.filter(|run| run.state() == RunState::Running) {
        match c.concurrency() {
            Concurrency::Forbid => return Err("runs already".to_string()),
            Concurrency::Allow => {}
            Concurrency::Replace => {
                run.state = RunState::Replaced as i32;
                run.ended_at = at.now;
                run.text = "the next run took its place".to_string();
            }
        }
    }
    job.iteration += 1;
    job.last_execution = at.now;
    let by_hand = c.tick == 0;
    cron.runs.push(Run {
        tick: if by_hand { at.now } else { c.tick },
        by_hand,
        started_at: at.now,
        iteration: job.iteration,
        ..Run::default()
    });
    Ok(())
}

/// Ends the run with the iteration number in the command. Does nothing if that run has already ended.
fn end(cron: &mut CronStatus, at: At, c: &RunService) {
    let mut runs = cron.runs.iter_mut();
    let run = runs.find(|run| run.state() == RunState::Running && run.iteration == c.iteration);
    if let Some(run) = run {
        run.state = c.state;
        run.ended_at = at.now;
        run.text.clone_from(&c.text);
    }
}

/// Records that a scheduled run was skipped or missed. Consecutive runs with the same outcome share one history entry.
fn leave_out(cron: &mut CronStatus, c: &RunService) {
    let first_tick = if c.first_tick == 0 { c.tick } else { c.first_tick };
    match cron.runs.last_mut() {
        Some(last) if last.state == c.state => last.tick = c.tick,
        _ => cron.runs.push(Run {
            tick: c.tick,
            first_tick,
            state: c.state,
            ..Run::default()
        }),
    }
}

/// Shortens the history to `limit` entries by dropping the oldest runs. Never drops a run that is still running.
fn trim(cron: &mut CronStatus, kept: u32) {
    let kept = usize::try_from(kept).unwrap_or(usize::MAX);
    let mut surplus = cron.runs.len().saturating_sub(kept);
    if kept == 0 {
        return;
    }
    cron.runs.retain(|run| {
        let goes = surplus > 0 && run.state() != RunState::Running;
        surplus -= usize::from(goes);
        !goes
    });
}

/// Updates the service's cron status to match the service's labels and the swarm's labels. `before` is the previous schedule.
pub(super) fn settle(state: &ClusterState, at: At, before: Option<[&str; 2]>, service: &mut Service) {
    let swarm = swarm_labels(state);
    let now = asked(&swarm, &service.spec.labels);
    match &mut service.cron {
        _ if now.is_none() => {
            service.cron = None;
            service.job = service.job.filter(|_| is_job(&service.spec));
        }
        Some(_) if before == now => {}
        // The schedule has changed. If the new schedule has times in the past, they must not count as missed.
        Some(cron) => cron.decided = cron.decided.max(at.now),
        None => {
            service.cron = Some(CronStatus {
                decided: at.now,
                runs: Vec::new(),
            });
            service.job.get_or_insert_default();
        }
    }
}

/// Updates the cron status of all services. Call this after the swarm's labels have changed.
pub(super) fn settle_all(state: &mut ClusterState, at: At, before: &Labels) {
    for id in state.services.keys().cloned().collect::<Vec<_>>() {
        let Some(known) = state.services.get(&id).cloned() else {
            continue;
        };
        let mut service = Service::clone(&known);
        settle(state, at, asked(before, &known.spec.labels), &mut service);
        if service != *known {
            at.touch(&mut service.meta);
            state.services.insert(id, Arc::new(service));
        }
    }
}

/// Refuses `skep cron on` while swarm-cronjob runs, because both would start the same jobs.
pub(super) fn check_swarm(state: &ClusterState, labels: &Labels) -> Result<(), Refused> {
    let is_on = labels.contains_key(ADOPTS);
    let mut services = state.services.values().filter(|_| is_on);
    match services.find(|service| is_swarm_cronjob(&service.spec)) {
        Some(service) => Err(blocked(format!(
            "service {0} is swarm-cronjob and would start the same jobs: remove it first, with 'docker service rm {0}'",
            service.spec.name
        ))),
        None => Ok(()),
    }
}

/// While `skep cron on` is in effect, refuses any service that runs swarm-cronjob.
pub(super) fn check_service(state: &ClusterState, spec: &ServiceSpec) -> Result<(), Refused> {
    let is_on = swarm_labels(state).contains_key(ADOPTS);
    if is_on && is_swarm_cronjob(spec) {
        return Err(blocked(format!(
            "the swarm starts these jobs itself, so service {} must not: leave it out, or run 'skep cron off'",
            spec.name
        )));
    }
    Ok(())
}
