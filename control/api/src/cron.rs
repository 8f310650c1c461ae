//! Serves `/skep/cron` for `skep cron`. Lists scheduled services and their runs, starts manual runs, and
//! turns support for swarm-cronjob labels on or off. `control/orchestrator/src/cron.rs` interprets the
//! labels, and `control/orchestrator/src/apply/cron.rs` checks the changes.

use hyper::body::Incoming;
use skep_model::api::cron::{CronConfig, CronList, CronRun, CronService, RunStarted, StartRun};
use skep_model::*;
use skep_orchestrator::cron::{
    SWARM_CRONJOB_LABEL, Settings, TIMEZONE_LABEL, raw_schedule, settings, swarm_labels,
};
use skep_orchestrator::cron_schedule::find_zone;
use skep_orchestrator::state::ClusterState;

use crate::Api;
use crate::core::name_lookup;
use crate::daemon::page_not_found;
use crate::events::now;
use crate::response::{ApiResult, bad_request, lookup, ok, read_skep_json, require_manager};
use crate::swarm::set_labels;

fn no_schedule(reference: &str) -> String {
    format!("service {reference} has no schedule: give it the label skep.cron.schedule")
}

/// `GET /skep/cron`
pub async fn list(api: &Api) -> ApiResult {
    let (_, state) = api.fresh_state().await?;
    let now = now();
    let services = state.services.values();
    let services = services.filter_map(|service| {
        let status = service.cron.as_ref()?;
        Some(service_json(&state, service, status, now))
    });
    let labels = swarm_labels(&state);
    ok(&CronList {
        reads_swarm_cronjob: labels.contains_key(SWARM_CRONJOB_LABEL),
        timezone: labels
            .get(TIMEZONE_LABEL)
            .map_or("UTC", String::as_str)
            .to_string(),
        services: services.collect(),
    })
}

fn service_json(state: &ClusterState, service: &Service, status: &CronStatus, now: Timestamp) -> CronService {
    let swarm = swarm_labels(state);
    let labels = &service.spec.labels;
    let [schedule, zone] = raw_schedule(&swarm, labels).unwrap_or_default();
    let settings = settings(&swarm, labels);
    let next = settings.as_ref().ok().and_then(|settings| {
        let next = settings.schedule.next(status.last_handled, now)?;
        Some(settings.schedule.format_time(next))
    });
    CronService {
        service: service.spec.name.clone(),
        schedule: schedule.to_string(),
        timezone: if zone.is_empty() { "UTC" } else { zone }.to_string(),
        next,
        last: status
            .runs
            .last()
            .map(|last| run_json(last, settings.as_ref().ok())),
        error: settings.err().map(|error| error.to_string()),
    }
}

/// Builds the JSON of one run, with times in the schedule's time zone.
fn run_json(run: &Run, settings: Option<&Settings>) -> CronRun {
    let time = |at: Timestamp| match settings {
        Some(settings) => settings.schedule.format_time(at),
        None => crate::core::dto::format_time(at),
    };
    CronRun {
        time: Some(time(run.tick)),
        first: run.first_tick.filter(|first| *first != run.tick).map(time),
        is_manual: run.is_manual,
        state: run.state(),
        started: run.started_at.map(time),
        ended: run.ended_at.map(time),
        text: run.message.clone(),
    }
}

/// `GET /skep/cron/SERVICE`: its runs, the newest first.
pub async fn history(api: &Api, reference: &str) -> ApiResult {
    let manager = require_manager(api.daemon.membership())?;
    manager.barrier().await?;
    let (state, service) = lookup(&manager, |state| name_lookup::service(state, reference)).await?;
    let status = service
        .cron
        .as_ref()
        .ok_or_else(|| bad_request(no_schedule(reference)))?;
    let settings = settings(&swarm_labels(&state), &service.spec.labels).ok();
    let runs = status.runs.iter().rev();
    ok(&runs
        .map(|run| run_json(run, settings.as_ref()))
        .collect::<Vec<_>>())
}

/// `POST /skep/cron/SERVICE/run`
pub async fn start(api: &Api, reference: &str, body: Incoming) -> ApiResult {
    let StartRun { replace } = read_skep_json(body).await?;
    let manager = require_manager(api.daemon.membership())?;
    let (state, service) = lookup(&manager, |state| name_lookup::service(state, reference)).await?;
    if service.cron.is_none() {
        return Err(bad_request(no_schedule(reference)));
    }
    let settings = settings(&swarm_labels(&state), &service.spec.labels).map_err(bad_request)?;
    let concurrency = match settings.concurrency {
        _ if replace => Concurrency::Replace,
        Concurrency::Allow => Concurrency::Allow,
        // A manual run stops a run in progress only if the request sets `replace`. The service's own setting
        // `Replace` is not enough, because the user may not know that a run is in progress.
        Concurrency::Forbid | Concurrency::Replace => Concurrency::Forbid,
    };
    let run = RunService {
        service_id: service.id.clone(),
        state: RunState::Running.into(),
        concurrency: concurrency.into(),
        history_limit: settings.history,
        ..RunService::default()
    };
    manager.propose(Change::RunService(run)).await?;
    ok(&RunStarted {
        service: service.spec.name.clone(),
    })
}

/// `POST /skep/cron`. Responds like `GET`.
pub async fn update_settings(api: &Api, body: Incoming) -> ApiResult {
    let request: CronConfig = read_skep_json(body).await?;
    let cronjob_label = request.reads_swarm_cronjob.then(|| "true".to_string());
    let mut labels = vec![(SWARM_CRONJOB_LABEL, cronjob_label)];
    if let Some(zone) = request.timezone {
        find_zone(&zone).map_err(bad_request)?;
        labels.push((TIMEZONE_LABEL, Some(zone)));
    }
    set_labels(api, labels).await?;
    list(api).await
}

pub async fn handle(api: &Api, method: &str, rest: &[&str], body: Incoming) -> ApiResult {
    match (method, rest) {
        ("GET", []) => list(api).await,
        ("POST", []) => update_settings(api, body).await,
        ("GET", [service]) => history(api, service).await,
        ("POST", [service, "run"]) => start(api, service, body).await,
        _ => Err(page_not_found()),
    }
}
