//! Finds what a restart of Docker with `live-restore` has left undone for the *survivors*, the containers that are
//! older than dockerd. Their health checks may have ended, and some new settings do not apply.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_docker::core::engine_version::has_reliable_live_restore;
use skep_docker::core::running_container::RunningContainer;
use skep_host::core::dockerd::StartSettings;
use skep_model::api::advice::Advice;
use skep_model::api::finding::{Finding, FindingId};
use skep_model::shell::quote;
use skep_model::{Assignments, TaskAssignment, TaskState};

/// How much later than its interval and timeout a probe may end on a busy host.
const PROBE_MARGIN: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub engine_version: String,
    pub has_live_restore: bool,
    /// Whether Skep has turned `live-restore` on. Only then does a stop of Docker end the containers.
    pub owns_live_restore: bool,
    /// The time since dockerd's start.
    pub uptime: Duration,
    /// `None` if dockerd's file has become invalid.
    pub settings: Option<StartSettings>,
    /// The address that the default bridge has.
    pub bridge_address: Option<String>,
    pub survivors: Vec<RunningContainer>,
}

pub fn findings(facts: &Facts, assignments: &Assignments) -> Vec<Finding> {
    let found = [
        ended_health_checks(facts),
        pending_bridge(facts),
        pending_logs(facts, assignments),
    ];
    found.into_iter().flatten().collect()
}

/// Whether a survivor can still lead to a finding before dockerd restarts again.
pub fn is_undecided(facts: &Facts, assignments: &Assignments, survivor: &RunningContainer) -> bool {
    let has_unknown_spec = survivor.task_id.is_some() && assignments.swarm.is_none();
    unprobed_period(facts, survivor).is_some()
        || has_unknown_spec
        || task_with_old_logs(facts, assignments, survivor).is_some()
}

/// Returns the period of a health check that this dockerd has not run yet, if it may never do so.
fn unprobed_period(facts: &Facts, survivor: &RunningContainer) -> Option<Duration> {
    let check = survivor.health_check?;
    let is_unprobed = check.last_probe_age.is_none_or(|age| age > facts.uptime);
    (is_unprobed && !has_reliable_live_restore(&facts.engine_version)).then_some(check.period)
}

fn ended_health_checks(facts: &Facts) -> Option<Finding> {
    let has_ended = |survivor: &&RunningContainer| {
        unprobed_period(facts, survivor).is_some_and(|period| facts.uptime > period + PROBE_MARGIN)
    };
    let names = Vec::from_iter(
        facts
            .survivors
            .iter()
            .filter(has_ended)
            .map(|one| quote(&one.name)),
    );
    if names.is_empty() {
        return None;
    }
    let text = format!(
        "a restart of Docker {} with live-restore has ended the health checks of {}",
        facts.engine_version,
        names.join(", ")
    );
    // Docker starts a container's health check again when the container is unpaused.
    let command = format!(
        "for name in {}; do docker pause $name && docker unpause $name; done",
        names.join(" ")
    );
    let advice = Advice::new("a short pause resumes the checks, and restarts nothing", command);
    Some(Finding::warning(FindingId::DockerHealthChecks, text, advice))
}

fn pending_bridge(facts: &Facts) -> Option<Finding> {
    let (bip, current) = (
        facts.settings.as_ref()?.bip.as_ref()?,
        facts.bridge_address.as_ref()?,
    );
    let is_applied = bip.split('/').next() == Some(current);
    if is_applied || !facts.has_live_restore && facts.survivors.is_empty() {
        return None;
    }
    let text =
        format!("Docker's setting bip ({bip}) is not in force: its default bridge still has {current}");
    let advice = Advice::from("Docker applies it only at a start without running containers");
    let advice = advice.or_last_resort(
        "if this node is drained, or its containers may stop",
        "all running containers of this node. Tasks are replaced, and those with a restart policy return",
        match facts.has_live_restore && !facts.owns_live_restore {
            true => "systemctl reboot",
            false => "systemctl stop docker && systemctl start docker",
        },
    );
    Some(Finding::warning(FindingId::DockerPending, text, advice))
}

/// Returns the survivor's task if a new container of that task would get other log settings.
fn task_with_old_logs<'a>(
    facts: &Facts,
    assignments: &'a Assignments,
    survivor: &RunningContainer,
) -> Option<&'a TaskAssignment> {
    let task = assignments.tasks.get(survivor.task_id.as_ref()?)?;
    let own = task.spec.log_driver.as_ref().or(task.default_log_driver.as_ref());
    let defaults = facts.settings.as_ref()?;
    // The Engine adds its options only for its own driver (moby daemon/logs.go, `mergeAndVerifyLogConfig`).
    let is_old = match survivor.log_driver == defaults.log_driver {
        true => defaults.log_options.iter().any(|(key, value)| {
            own.is_none_or(|own| !own.options.contains_key(key))
                && survivor.log_options.get(key) != Some(value)
        }),
        false => own.is_none_or(|own| own.name.is_empty()),
    };
    is_old.then_some(task)
}

fn pending_logs(facts: &Facts, assignments: &Assignments) -> Option<Finding> {
    let tasks = (facts.survivors.iter()).filter_map(|one| task_with_old_logs(facts, assignments, one));
    // A forced update would run a job again.
    let servers = tasks.filter(|task| task.desired_state == TaskState::Running);
    let services = Vec::from_iter(BTreeSet::from_iter(
        servers.map(|task| task.service.name.as_str()),
    ));
    if services.is_empty() {
        return None;
    }
    let text = format!(
        "Docker's new log settings do not apply to the running tasks of {}",
        services.join(", ")
    );
    let commands = services
        .iter()
        .map(|name| format!("docker service update --force {name}"));
    let advice = Advice::new(
        "only new containers get them. On a manager, replace the tasks",
        Vec::from_iter(commands).join(" && "),
    );
    Some(Finding::warning(FindingId::DockerPending, text, advice))
}

#[cfg(test)]
mod tests {
    use skep_docker::core::running_container::HealthCheck;
    use skep_model::{Annotations, Driver, TaskSpec};

    use super::*;

    fn ids(facts: &Facts, assignments: &Assignments) -> Vec<FindingId> {
        findings(facts, assignments)
            .into_iter()
            .map(|one| one.id)
            .collect()
    }

    fn options(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect()
    }

    #[test]
    fn a_health_check_has_ended_only_if_an_old_engine_is_overdue() {
        for (version, uptime, period, last_probe_age, has_ended, is_open) in [
            ("20.10.24", 100, 60, Some(110), true, true),
            ("20.10.24", 100, 60, None, true, true),
            ("20.10.24", 70, 60, Some(110), false, true),
            ("20.10.24", 1000, 3630, Some(1100), false, true),
            ("25.0.5", 100, 60, Some(90), false, false),
            ("26.0.0", 100, 60, Some(110), false, false),
        ] {
            let survivor = RunningContainer {
                name: "web".to_string(),
                health_check: Some(HealthCheck {
                    period: Duration::from_secs(period),
                    last_probe_age: last_probe_age.map(Duration::from_secs),
                }),
                ..RunningContainer::default()
            };
            let facts = Facts {
                engine_version: version.to_string(),
                uptime: Duration::from_secs(uptime),
                survivors: vec![survivor.clone()],
                ..Facts::default()
            };
            let none = Assignments::default();
            assert_eq!(
                ids(&facts, &none) == [FindingId::DockerHealthChecks],
                has_ended,
                "{facts:?}"
            );
            assert_eq!(is_undecided(&facts, &none, &survivor), is_open, "{facts:?}");
        }
    }

    #[test]
    fn a_new_bip_is_pending_only_where_a_restart_does_not_apply_it() {
        for (bip, has_live_restore, is_pending) in [
            (Some("10.9.0.1/24"), true, true),
            (Some("10.9.0.1/24"), false, false),
            (Some("172.17.0.1/16"), true, false),
            (None, true, false),
        ] {
            let mut facts = Facts {
                has_live_restore,
                bridge_address: Some("172.17.0.1".to_string()),
                ..Facts::default()
            };
            facts.settings.get_or_insert_default().bip = bip.map(String::from);
            assert_eq!(
                ids(&facts, &Assignments::default()) == [FindingId::DockerPending],
                is_pending,
                "{facts:?}"
            );
        }
    }

    #[test]
    fn log_settings_are_pending_unless_the_service_has_its_own() {
        let (new, old) = (&[("max-size", "10m")][..], &[("max-size", "1g")][..]);
        for (own, driver, current, is_pending) in [
            (None, "json-file", &[][..], true),
            (None, "json-file", old, true),
            (None, "local", new, true),
            (Some(("json-file", &[("tag", "a")][..])), "json-file", old, true),
            (None, "json-file", new, false),
            (Some(("", old)), "json-file", old, false),
            (Some(("json-file", old)), "json-file", old, false),
            (Some(("syslog", &[][..])), "syslog", &[][..], false),
        ] {
            let log_driver = own.map(|(name, pairs)| Driver {
                name: name.to_string(),
                options: options(pairs),
            });
            let task = TaskAssignment {
                desired_state: TaskState::Running.into(),
                service: Annotations {
                    name: "web".to_string(),
                    ..Annotations::default()
                }
                .into(),
                spec: TaskSpec {
                    log_driver,
                    ..TaskSpec::default()
                }
                .into(),
                ..TaskAssignment::default()
            };
            let mut assignments = Assignments::default();
            assignments.tasks.insert("t1".into(), task);
            let facts = Facts {
                settings: Some(StartSettings {
                    bip: None,
                    log_driver: "json-file".to_string(),
                    log_options: options(new),
                }),
                survivors: vec![RunningContainer {
                    task_id: Some("t1".into()),
                    log_driver: driver.to_string(),
                    log_options: options(current),
                    ..RunningContainer::default()
                }],
                ..Facts::default()
            };
            let commands = Vec::from_iter(
                findings(&facts, &assignments)
                    .into_iter()
                    .map(|one| one.advice.command),
            );
            assert_eq!(
                commands == ["docker service update --force web"],
                is_pending,
                "{own:?} {facts:?}"
            );
        }
    }
}
