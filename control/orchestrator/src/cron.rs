//! Reads the `skep.cron.*` labels of scheduled services. After `skep cron swarm-cronjob on`, also reads
//! swarm-cronjob's `swarm.cronjob.*` labels. Defines the default time zone, start deadline and history
//! length. `cron_schedule.rs` computes when a schedule is due, and `plan/orchestrate/cron.rs` starts the
//! runs.

#[cfg(test)]
mod tests;

use skep_model::*;

use crate::cron_schedule::Schedule;
use crate::labels::{Entry, Scope, duration, entries};
use crate::state::ClusterState;

pub const SCHEDULE_LABEL: &str = "skep.cron.schedule";
/// This label sets the time zone of a service's schedule. On the swarm, the same label sets the default for
/// all services.
pub const TIMEZONE_LABEL: &str = "skep.cron.timezone";
const CONCURRENCY_LABEL: &str = "skep.cron.concurrency";
const DEADLINE_LABEL: &str = "skep.cron.deadline";
const HISTORY_LABEL: &str = "skep.cron.history";
/// If the swarm has this label, Skep obeys the swarm-cronjob labels of services.
pub const SWARM_CRONJOB_LABEL: &str = "skep.cron.swarm-cronjob";

/// The default max delay between the scheduled time and the start of a run. Without a limit, an outage at
/// night could make a nightly job run at noon.
const DEFAULT_DEADLINE: Nanos = 3600 * SECOND;
const DEFAULT_HISTORY: u32 = 20;

#[derive(Clone, Debug)]
pub struct Settings {
    pub schedule: Schedule,
    pub concurrency: Concurrency,
    /// The maximum delay between the scheduled time and the start of a run.
    pub deadline: Nanos,
    pub history: u32,
}

/// Returns a service's unparsed schedule and time zone, or `None` if the service has no schedule. These are
/// the only cron labels that the state machine (`apply`) reads.
pub fn raw_schedule<'a>(swarm: &'a Labels, labels: &'a Labels) -> Option<[&'a str; 2]> {
    let text = |name: &str| labels.get(name).map(String::as_str);
    let zone = swarm.get(TIMEZONE_LABEL).map_or("", String::as_str);
    if let Some(schedule) = text(SCHEDULE_LABEL) {
        return Some([schedule, text(TIMEZONE_LABEL).unwrap_or(zone)]);
    }
    let is_on = text("swarm.cronjob.enable").is_some_and(is_true) && swarm.contains_key(SWARM_CRONJOB_LABEL);
    let schedule = text("swarm.cronjob.schedule").filter(|_| is_on)?;
    Some([schedule, zone])
}

/// Accepts the same spellings of true as Go's `strconv.ParseBool`.
fn is_true(text: &str) -> bool {
    ["1", "t", "T", "TRUE", "true", "True"].contains(&text)
}

pub fn swarm_labels(state: &ClusterState) -> Labels {
    let cluster = state.cluster.as_ref();
    cluster
        .map(|cluster| cluster.spec.labels.clone())
        .unwrap_or_default()
}

/// Parses the cron labels of a scheduled service.
///
/// # Errors
/// A label is invalid. The message names the label and the reason.
pub fn settings(swarm: &Labels, labels: &Labels) -> Result<Settings, InvalidValue> {
    let [text, zone] = raw_schedule(swarm, labels).ok_or_else(|| invalid!("the service has no schedule"))?;
    let has_skep_label = labels.contains_key(SCHEDULE_LABEL);
    let name = if has_skep_label {
        SCHEDULE_LABEL
    } else {
        "swarm.cronjob.schedule"
    };
    let schedule = Schedule::parse(text, zone).map_err(|error| invalid!("label {name}={text}: {error}"))?;
    if !has_skep_label {
        // Without `skip-running`, swarm-cronjob starts a run by updating the service. That update stops the
        // tasks of the previous run.
        let skips = labels.get("swarm.cronjob.skip-running");
        let concurrency = match skips.is_some_and(|text| is_true(text)) {
            true => Concurrency::Forbid,
            false => Concurrency::Replace,
        };
        return Ok(Settings {
            schedule,
            concurrency,
            deadline: DEFAULT_DEADLINE,
            history: DEFAULT_HISTORY,
        });
    }
    let options = entries(Scope::Service, labels);
    options
        .filter(|entry| [CONCURRENCY_LABEL, DEADLINE_LABEL, HISTORY_LABEL].contains(&entry.key))
        .try_for_each(Entry::check_value)?;
    let concurrency = labels
        .get(CONCURRENCY_LABEL)
        .and_then(|text| Concurrency::parse(text));
    let history = labels.get(HISTORY_LABEL).and_then(|text| text.parse().ok());
    Ok(Settings {
        schedule,
        concurrency: concurrency.unwrap_or(Concurrency::Forbid),
        deadline: duration(labels, DEADLINE_LABEL).unwrap_or(DEFAULT_DEADLINE),
        history: history.unwrap_or(DEFAULT_HISTORY),
    })
}

/// Returns the total number of tasks in one run of the service, and how many may run concurrently. `None`
/// means one task on each node.
pub fn job(spec: &ServiceSpec) -> Option<ReplicatedJob> {
    let same = |count: u64| ReplicatedJob {
        max_concurrent: count,
        total_completions: count,
    };
    let replicas = match &spec.mode {
        Some(ServiceMode::Global(_) | ServiceMode::GlobalJob(_)) => return None,
        Some(ServiceMode::ReplicatedJob(job)) => return Some(job.clone()),
        Some(ServiceMode::Replicated(mode)) => mode.replicas,
        None => None,
    };
    // Services written for swarm-cronjob have zero replicas, so that they run only on schedule. The label
    // `swarm.cronjob.replicas` gives the number of tasks per run.
    let labelled = spec.labels.get("swarm.cronjob.replicas");
    let labelled = labelled.filter(|_| !spec.labels.contains_key(SCHEDULE_LABEL));
    let count = labelled.map_or(replicas, |text| text.parse().ok());
    Some(same(count.unwrap_or(1).max(1)))
}

/// Warnings for cron labels that have no effect because the service has no schedule.
pub fn warnings(spec: &ServiceSpec) -> impl Iterator<Item = String> {
    let has_no_schedule = !spec.labels.contains_key(SCHEDULE_LABEL);
    let labels = spec.labels.keys();
    let labels = labels.filter(move |key| has_no_schedule && key.starts_with("skep.cron."));
    labels.map(|label| format!("label {label} has no effect without {SCHEDULE_LABEL}"))
}

/// Whether the service runs the swarm-cronjob image and is not scaled to zero.
pub fn is_swarm_cronjob(spec: &ServiceSpec) -> bool {
    let is_off = matches!(&spec.mode, Some(ServiceMode::Replicated(mode)) if mode.replicas == Some(0));
    image_name::base_name(&spec.task.container.image) == "swarm-cronjob" && !is_off
}
