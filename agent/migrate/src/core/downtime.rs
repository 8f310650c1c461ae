//! Estimates the downtime of services during a migration. The inputs are the services' settings and
//! measurements of the running containers. `engine/downtime_probe.rs` collects the inputs without changing
//! anything.
//!
//! The time that an application needs to start up or to shut down cleanly cannot be measured. The estimate
//! points this out.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_model::{HealthConfig, Nanos, ServiceSpec};
use skep_orchestrator::state::{is_job, mode_of, replicas_of};

/// Docker's defaults.
const DEFAULT_STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
const DEFAULT_HEALTH_INTERVAL: Duration = Duration::from_secs(30);
const DEFAULT_START_INTERVAL: Duration = Duration::from_secs(5);
/// The assumed time to stop a container that handles its stop signal. It is also the assumed start time if no
/// start could be measured.
const ASSUMED_START_STOP_TIME: Duration = Duration::from_secs(1);
/// The longest measured start time that is trusted. Longer times are misleading: Swarm creates a restarted
/// task's container at once, but starts it only after the restart delay of 5 s.
const MAX_MEASURED_START_TIME: Duration = Duration::from_millis(4500);
/// Docker's assumed startup time, used if systemd has no record of it.
const ASSUMED_DOCKER_START_TIME: Duration = Duration::from_secs(5);
/// The assumed time for Skep to take over the socket, restore the swarm, elect a leader and load its eBPF
/// programs.
const ASSUMED_SKEP_START_TIME: Duration = Duration::from_secs(5);

/// The measurements of one running container.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Container {
    /// The name of the container's service. `None` for a standalone container.
    pub service: Option<String>,
    pub name: String,
    /// Whether PID 1 has no handler for the stop signal, so that Docker kills it after the grace period.
    pub ignores_stop_signal: bool,
    /// The container's own stop grace period, if it has one.
    pub grace: Option<Duration>,
    /// The time from the container's creation to its start.
    pub start: Option<Duration>,
    /// The effective health check, including the image's settings.
    pub health: Option<HealthConfig>,
    /// The time from the container's start to its first successful health check, if Docker still has that
    /// result.
    pub healthy_after: Option<Duration>,
}

impl Container {
    pub fn belongs_to(&self, service: &ServiceSpec) -> bool {
        self.service.as_ref() == Some(&service.name)
    }
}

/// The measurements of one host. With the default value, the estimate uses only the services' settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HostMeasurements {
    pub containers: Vec<Container>,
    /// The service images that the host does not have.
    pub missing_images: BTreeSet<String>,
    pub cpus: u32,
    /// Whether the Engine checks health more often during the start period (since Engine 25).
    pub has_start_interval: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Downtime {
    /// The time until the last service responds again.
    pub total: Duration,
    /// User-facing lines that break down `total`, and list what is not counted.
    pub reasons: Vec<String>,
}

impl fmt::Display for Downtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "about {:.0} s", self.total.as_secs_f64())
    }
}

impl Downtime {
    fn add(&mut self, time: Duration, reason: &str) {
        self.total += time;
        self.reasons
            .push(format!("{:4.1} s  {reason}", time.as_secs_f64()));
    }

    pub fn summary(&self) -> String {
        format!("The services pause for {self}:\n  {}", self.reasons.join("\n  "))
    }
}

/// Estimates the downtime of services that are stopped in one swarm and then started in the other.
pub fn for_services(specs: &[&ServiceSpec], measured: &HostMeasurements) -> Downtime {
    let is_included = |container: &&Container| specs.iter().any(|spec| container.belongs_to(spec));
    let mut downtime = Downtime::default();
    add_stop_time(
        &mut downtime,
        specs,
        measured.containers.iter().filter(is_included),
    );
    add_start_time(&mut downtime, specs, measured);
    downtime
}

/// Estimates the downtime of a host that is migrated in place. The stop time includes standalone containers,
/// because Docker waits for all containers to stop. `docker_start` is how long Docker's last start took.
pub fn for_host(
    specs: &[&ServiceSpec],
    measured: &HostMeasurements,
    docker_start: Option<Duration>,
) -> Downtime {
    let mut downtime = Downtime::default();
    add_stop_time(&mut downtime, specs, measured.containers.iter());
    match docker_start {
        Some(time) => downtime.add(time, "Docker starts, as at its last start"),
        None => downtime.add(ASSUMED_DOCKER_START_TIME, "Docker starts (assumed)"),
    }
    downtime.add(ASSUMED_SKEP_START_TIME, "Skep takes over (assumed)");
    add_start_time(&mut downtime, specs, measured);
    downtime
}

fn add_stop_time<'a>(
    downtime: &mut Downtime,
    specs: &[&ServiceSpec],
    containers: impl Iterator<Item = &'a Container>,
) {
    let grace = |container: &Container| {
        let spec = specs.iter().find(|spec| container.belongs_to(spec));
        let configured = spec.and_then(|spec| spec.task.container.stop_grace_period);
        container
            .grace
            .or(configured.map(duration))
            .unwrap_or(DEFAULT_STOP_GRACE_PERIOD)
    };
    let ignoring_signal = containers.filter(|container| container.ignores_stop_signal);
    let waits = ignoring_signal.map(|container| {
        let name = container.service.as_ref().unwrap_or(&container.name);
        (grace(container), name)
    });
    match waits.max() {
        Some((time, name)) if time > ASSUMED_START_STOP_TIME => {
            downtime.add(
                time,
                &format!("{name} ignores its stop signal, and is killed after its grace period"),
            );
        }
        _ => downtime.add(ASSUMED_START_STOP_TIME, "the containers stop"),
    }
}

fn add_start_time(downtime: &mut Downtime, specs: &[&ServiceSpec], measured: &HostMeasurements) {
    let specs: Vec<&ServiceSpec> = specs
        .iter()
        .copied()
        .filter(|spec| task_count(spec) > 0)
        .collect();
    let count: u64 = specs.iter().map(|spec| task_count(spec)).sum();
    let times = measured.containers.iter().filter_map(|container| container.start);
    // Take the shortest measured start time as the time that one container needs. The other measurements are
    // too high, because containers that started together slowed each other down.
    let fastest_start = times.filter(|time| *time < MAX_MEASURED_START_TIME).min();
    let rounds = u32::try_from(count.div_ceil(measured.cpus.max(1).into())).unwrap_or(u32::MAX);
    let source = if fastest_start.is_some() {
        "by their last start"
    } else {
        "assumed"
    };
    let reason = format!("the containers start ({count} of them, {source})");
    let start_time = fastest_start.unwrap_or(ASSUMED_START_STOP_TIME);
    downtime.add(start_time.saturating_mul(rounds), &reason);
    let waits = specs
        .iter()
        .filter_map(|spec| Some((healthy_after(spec, measured)?, &spec.name)));
    if let Some((time, name)) = waits.max() {
        downtime.add(time, &format!("{name} waits for its first good health check"));
    }
    let images = specs.iter().map(|spec| spec.task.container.image.as_str());
    let missing: BTreeSet<&str> = images
        .filter(|image| measured.missing_images.contains(*image))
        .collect();
    if !missing.is_empty() {
        let missing = Vec::from_iter(missing).join(", ");
        downtime.reasons.push(format!(
            "Not counted: pulling {missing}. Do that before with `docker pull`."
        ));
    }
    downtime
        .reasons
        .push("Not counted: the time that your programs need to finish and to get ready.".to_string());
}

/// Returns the number of tasks that must start on one host. Jobs count as zero, because no client waits
/// for them.
fn task_count(spec: &ServiceSpec) -> u64 {
    match mode_of(spec) {
        _ if is_job(spec) => 0,
        "global" => 1,
        _ => replicas_of(spec),
    }
}

/// Estimates the time until the first successful health check, or returns `None` if the service has no health
/// check. Docker runs the first check one interval after the start.
fn healthy_after(spec: &ServiceSpec, measured: &HostMeasurements) -> Option<Duration> {
    let service_containers = || {
        measured
            .containers
            .iter()
            .filter(|container| container.belongs_to(spec))
    };
    if let Some(time) = service_containers()
        .filter_map(|container| container.healthy_after)
        .max()
    {
        return Some(time);
    }
    let check = service_containers().find_map(|container| container.health.as_ref());
    let check = check.or(spec.task.container.healthcheck.as_ref())?;
    let or = |time: Nanos, default| if time > 0 { duration(time) } else { default };
    match check.test.first().map(String::as_str) {
        None | Some("NONE") => None,
        _ if check.start_period > 0 && measured.has_start_interval => {
            Some(or(check.start_interval, DEFAULT_START_INTERVAL))
        }
        _ => Some(or(check.interval, DEFAULT_HEALTH_INTERVAL)),
    }
}

fn duration(time: Nanos) -> Duration {
    Duration::from_nanos(time.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use skep_model::{ReplicatedMode, ServiceMode};

    use super::*;

    fn service(name: &str, replicas: u64) -> ServiceSpec {
        ServiceSpec {
            name: name.to_string(),
            mode: Some(ServiceMode::Replicated(ReplicatedMode {
                replicas: Some(replicas),
            })),
            ..ServiceSpec::default()
        }
    }

    fn container(service: Option<&str>, start_ms: u64) -> Container {
        Container {
            service: service.map(String::from),
            name: "plain".to_string(),
            start: Some(Duration::from_millis(start_ms)),
            ..Container::default()
        }
    }

    #[test]
    fn a_host_waits_for_a_plain_container_and_a_group_does_not() {
        let ignores_signal = Container {
            ignores_stop_signal: true,
            ..container(None, 5200)
        };
        let measured = HostMeasurements {
            containers: vec![
                container(Some("web"), 500),
                container(Some("web"), 900),
                ignores_signal,
            ],
            cpus: 2,
            ..HostMeasurements::default()
        };
        let specs = [&service("web", 4), &service("idle", 0)];
        assert_eq!(for_services(&specs, &measured).total, Duration::from_secs(1 + 1));
        let host = for_host(&specs, &measured, Some(Duration::from_secs(2)));
        assert_eq!(
            host.total,
            Duration::from_secs(10 + 2 + 1) + ASSUMED_SKEP_START_TIME
        );
        assert!(
            host.summary().contains("10.0 s  plain ignores its stop signal"),
            "{}",
            host.summary()
        );
    }

    #[test]
    fn health_check_uses_measured_time_or_interval() {
        let mut db = service("db", 1);
        db.task.container.image = "postgres".to_string();
        db.task.container.healthcheck = Some(HealthConfig {
            test: vec!["CMD".to_string(), "true".to_string()],
            start_period: 60_000_000_000,
            ..HealthConfig::default()
        });
        let mut measured = HostMeasurements::default();
        assert_eq!(healthy_after(&db, &measured), Some(DEFAULT_HEALTH_INTERVAL));
        measured.has_start_interval = true;
        assert_eq!(healthy_after(&db, &measured), Some(DEFAULT_START_INTERVAL));
        measured.containers.push(Container {
            healthy_after: Some(Duration::from_secs(12)),
            ..container(Some("db"), 1000)
        });
        measured.missing_images.insert("postgres".to_string());
        let pause = for_services(&[&db], &measured);
        assert_eq!(pause.to_string(), "about 14 s");
        assert!(pause.summary().contains("Not counted: pulling postgres"));
    }
}
