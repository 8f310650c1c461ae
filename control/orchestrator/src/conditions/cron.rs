//! The conditions of services with a schedule. The evidence is the result of the last run.

use skep_model::api::advice::Advice;
use skep_model::api::condition::Condition;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::*;

use super::evidence::Evidence;
use super::node_findings;
use super::services::{
    has_paused_task, job_has_no_node, job_is_stuck, job_waits_for_data, login_is_refused, node_advice,
};
use super::slots::{advice, log_advice, slots};
use crate::cron::{settings, swarm_labels};
use crate::duration_format::format_age;
use crate::state::ClusterState;
use crate::swarm_summary::ServiceTasks;

/// A run that makes the schedule skip is reported at this age. Frequent schedules often skip a time.
const MAX_BLOCKING_PERIOD: Nanos = 3600 * SECOND;
/// A job is reported when this many runs in a row were replaced before they could end.
const MAX_REPLACED_RUNS: usize = 3;

pub fn conditions(state: &ClusterState, evidence: &Evidence) -> Vec<Condition> {
    let scheduled = state.services.values().filter_map(|service| {
        let status = service.cron.as_ref()?;
        let service_tasks = ServiceTasks::from_state(state, service);
        Some(
            condition(state, &service_tasks, status, evidence.time())
                .with_findings(login_is_refused(state, service)),
        )
    });
    scheduled.collect()
}

pub fn condition(
    state: &ClusterState,
    service_tasks: &ServiceTasks,
    status: &CronStatus,
    now: Timestamp,
) -> Condition {
    let spec = &service_tasks.service.spec;
    let name = &spec.name;
    if let Err(error) = settings(&swarm_labels(state), &spec.labels) {
        let text = format!("service {name} never runs: {error}");
        return Condition::failing(name, Finding::warning(FindingId::Cron, text, "fix the label"));
    }
    // A missed time needs no catching up after a later time was handled, or while a run is in progress.
    let is_idle = status.running().next().is_none();
    let has_result = |run: &&Run| match run.state() {
        RunState::Running | RunState::Skipped => false,
        RunState::Missed => is_idle && status.runs.last() == Some(*run),
        RunState::Complete | RunState::Failed | RunState::Replaced => true,
    };
    let results: Vec<&Run> = status.runs.iter().rev().filter(has_result).collect();
    let condition = match results.first() {
        None => Condition::starting(name),
        Some(_) => match bad_result(service_tasks, &results) {
            Some(finding) => Condition::failing(name, finding),
            None => Condition::working(name),
        },
    };
    // A run in progress is checked only if the earlier runs have caused no finding.
    let is_open = condition.is_healthy() && !is_idle;
    let in_progress = || {
        job_has_no_node(state, service_tasks)
            .or_else(|| has_paused_task(state, service_tasks))
            .or_else(|| blocks_schedule(name, status, now))
            .or_else(|| job_is_stuck(state, name, &slots(service_tasks), now))
    };
    let problem = job_waits_for_data(state, service_tasks).or_else(|| is_open.then(in_progress).flatten());
    // A failure has one id during and after its run, so that it has one silence and one alert.
    let problem = problem.map(|finding| Finding {
        id: FindingId::Cron,
        ..finding
    });
    let reported = node_findings::of_service(state, service_tasks.service);
    condition.with_findings(problem.into_iter().chain(reported))
}

/// `results` holds the runs that have a result, newest first.
fn bad_result(service_tasks: &ServiceTasks, results: &[&Run]) -> Option<Finding> {
    let name = &service_tasks.service.spec.name;
    let last = results.first()?;
    let replaced = results
        .iter()
        .take_while(|run| run.state() == RunState::Replaced)
        .count();
    let (text, advice) = match last.state() {
        RunState::Failed => (
            format!("the last run of service {name} failed: {}", last.message),
            failed_run_advice(service_tasks, last),
        ),
        RunState::Missed => (
            format!("service {name} missed its last run: no manager led the swarm in time"),
            Advice::new("see its runs", format!("skep cron ls {name}")).or_last_resort(
                "if it cannot wait, run it now",
                "the time of its schedule",
                format!("skep cron run {name}"),
            ),
        ),
        RunState::Replaced if replaced >= MAX_REPLACED_RUNS => (
            format!("the runs of service {name} do not end before the next one replaces them"),
            log_advice(name),
        ),
        RunState::Replaced | RunState::Complete | RunState::Running | RunState::Skipped => return None,
    };
    Some(Finding::warning(FindingId::Cron, text, advice))
}

fn failed_run_advice(service_tasks: &ServiceTasks, run: &Run) -> Advice {
    let name = &service_tasks.service.spec.name;
    let tasks = service_tasks.tasks.iter().copied();
    let failed =
        tasks.filter(|task| task.job_iteration == Some(run.iteration) && !task.status.err.is_empty());
    match failed.max_by_key(|task| task.meta.created_at) {
        Some(task) => advice(name, Some(task)),
        None if service_tasks.is_global() => node_advice(name),
        None => log_advice(name),
    }
}

fn blocks_schedule(name: &str, status: &CronStatus, now: Timestamp) -> Option<Finding> {
    let age = now.saturating_sub(status.running().next()?.started_at?);
    let is_skipping = status.runs.last()?.state() == RunState::Skipped;
    let text = format!(
        "service {name} skips its runs, because one has not ended for {}",
        format_age(age / SECOND)
    );
    let advice = log_advice(name).or_last_resort(
        "if the run hangs, start it again",
        "the run in progress",
        format!("skep cron run --replace {name}"),
    );
    (is_skipping && age >= MAX_BLOCKING_PERIOD).then(|| Finding::warning(FindingId::Cron, text, advice))
}
