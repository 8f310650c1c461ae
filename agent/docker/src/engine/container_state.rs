//! Reads the state of a task's container from a Docker inspect response, or from an entry of Docker's
//! container list.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bollard::models::{
    ContainerInspectResponse, ContainerStateStatusEnum, ContainerSummary, ContainerSummaryStateEnum,
    HealthStatusEnum, MountPoint,
};
use skep_model::volume_writer::Writer;

use super::create::label;
use crate::core::container::{Container, Health, Phase};

/// The default of `--health-retries` (moby daemon/health.go).
const DEFAULT_RETRIES: i64 = 3;
/// The max length of a health check's output in a task's error, which the managers store.
const MAX_OUTPUT_CHARS: usize = 200;

/// Reads a container's state from an inspect response. Returns `None` if the container does not belong to a
/// task.
pub fn from_inspect(response: ContainerInspectResponse) -> Option<Container> {
    let data_root = data_root(&response);
    let config = response.config?;
    let check = config.healthcheck.unwrap_or_default();
    let retries = check
        .retries
        .filter(|retries| *retries > 0)
        .unwrap_or(DEFAULT_RETRIES);
    let test = check.test.unwrap_or_default();
    let has_check = test.first().is_some_and(|kind| kind != "NONE");
    let mut labels = config.labels?;
    let task_id = labels.remove(label::TASK_ID).filter(|id| !id.is_empty())?;
    let writer = writer(&task_id, &labels, response.mounts);
    let state = response.state.unwrap_or_default();
    use ContainerStateStatusEnum as Status;
    let phase = match state.status {
        Some(Status::CREATED) => Phase::Created,
        Some(Status::RUNNING | Status::PAUSED | Status::RESTARTING | Status::STOPPING) => Phase::Running {
            pid: state.pid.unwrap_or(0),
        },
        _ => Phase::Exited {
            code: state.exit_code.unwrap_or(0),
        },
    };
    let checks = state.health.unwrap_or_default();
    let last_output = checks
        .log
        .iter()
        .flatten()
        .last()
        .and_then(|check| check.output.as_deref());
    let health = match checks.status {
        // The Engine reports no health before the container's start.
        None if has_check && phase == Phase::Created => Health::Starting,
        None | Some(HealthStatusEnum::EMPTY | HealthStatusEnum::NONE) => Health::Unchecked,
        Some(HealthStatusEnum::STARTING) => Health::Starting,
        Some(HealthStatusEnum::HEALTHY) => Health::Healthy,
        Some(HealthStatusEnum::UNHEALTHY) if last_output.is_some_and(failed_due_to_freeze) => {
            Health::Starting
        }
        // The Engine marks every container as unhealthy when it exits (moby container/health.go,
        // `CloseMonitorChannel`).
        Some(HealthStatusEnum::UNHEALTHY)
            if matches!(phase, Phase::Exited { .. }) && checks.failing_streak.unwrap_or(0) < retries =>
        {
            Health::Starting
        }
        Some(HealthStatusEnum::UNHEALTHY) => Health::Unhealthy,
    };
    let health_output = last_output.filter(|_| health == Health::Unhealthy);
    Some(Container {
        id: response.id?,
        task_id: task_id.into(),
        phase,
        is_paused: state.paused == Some(true),
        health,
        start_period: check.start_period.filter(|_| has_check).unwrap_or(0),
        health_output: health_output.map(summarize).unwrap_or_default(),
        is_data_non_local: labels.contains_key(label::NON_LOCAL_DATA),
        dynamic_ports: dynamic_ports(labels.get(label::DYNAMIC_PORTS)),
        stop_signal: config.stop_signal.unwrap_or_default(),
        writer,
        data_root: data_root.filter(|_| !labels.contains_key(label::NON_LOCAL_DATA)),
        databases: Vec::new(),
        is_inspected: true,
    })
}

/// See [`Container::data_root`]. The Engine stores the path `ROOT/containers/ID/hostname` at each start.
fn data_root(response: &ContainerInspectResponse) -> Option<PathBuf> {
    let mut mounts = response.mounts.iter().flatten();
    mounts.find(|mount| mount.driver.as_deref() == Some("local") && mount.rw != Some(false))?;
    let path = Path::new(response.hostname_path.as_ref()?);
    // If the container mounts its own `/etc/hostname`, the path is the source of that mount.
    let is_default = path.ends_with(format!("containers/{}/hostname", response.id.as_ref()?));
    path.ancestors().nth(3).filter(|_| is_default).map(PathBuf::from)
}

fn writer(
    task_id: &str,
    labels: &HashMap<String, String>,
    mounts: Option<Vec<MountPoint>>,
) -> Option<Writer> {
    let writable = mounts.iter().flatten().filter(|mount| mount.rw != Some(false));
    let mut sources = Vec::from_iter(writable.filter_map(mount_source).map(str::to_string));
    // The Engine lists the mounts in a random order.
    sources.sort();
    let (slot, _) = labels.get(label::TASK_NAME)?.rsplit_once('.')?;
    let service_id = labels.get(label::SERVICE_ID)?;
    (!sources.is_empty()).then(|| Writer {
        task_id: task_id.into(),
        service_id: service_id.as_str().into(),
        slot: slot.to_string(),
        sources,
    })
}

/// The name of a volume, or the source path of a bind mount. A tmpfs has neither.
pub(super) fn mount_source(mount: &MountPoint) -> Option<&str> {
    let mut names = [&mount.name, &mount.source].into_iter().flatten();
    names.find(|name| !name.is_empty()).map(String::as_str)
}

/// Returns the end of a check's output on one line, because tools print their error last.
fn summarize(output: &str) -> String {
    let words = output.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words
        .filter(|word| !word.is_empty())
        .collect::<Vec<_>>()
        .join(" ");
    match line.chars().count().saturating_sub(MAX_OUTPUT_CHARS) {
        0 => line,
        excess => "...".chars().chain(line.chars().skip(excess)).collect(),
    }
}

fn dynamic_ports(label: Option<&String>) -> Vec<u32> {
    let numbers = label.into_iter().flat_map(|text| text.split(','));
    numbers.filter_map(|number| number.parse().ok()).collect()
}

/// Whether a health check could not start because Skep had paused the container for replication, a backup or
/// an expired lease. Such a check says nothing about the task. runc says "cannot exec in a paused container",
/// and crun "is paused".
fn failed_due_to_freeze(output: &str) -> bool {
    output.starts_with("OCI runtime exec failed") && output.contains("paused")
}

/// Whether an entry of the container list belongs to a task.
pub(super) fn is_task(summary: &ContainerSummary) -> bool {
    let task_id = summary
        .labels
        .as_ref()
        .and_then(|labels| labels.get(label::TASK_ID));
    task_id.is_some_and(|id| !id.is_empty())
}

/// Reads a container's state from an entry of the container list. Returns `None` if the container belongs to
/// no task.
///
/// The process id is 0, because list entries have none. Health and exit code come from the status text, such
/// as "Up 2 minutes (healthy)" or "Exited (137) 5 seconds ago" (moby container/state.go `State.String`).
pub fn from_summary(summary: ContainerSummary) -> Option<Container> {
    let mut labels = summary.labels?;
    let task_id = labels.remove(label::TASK_ID).filter(|id| !id.is_empty())?;
    let writer = writer(&task_id, &labels, summary.mounts);
    let text = summary.status.unwrap_or_default();
    let detail = text.split(['(', ')']).nth(1).unwrap_or_default();
    use ContainerSummaryStateEnum as State;
    let phase = match summary.state {
        Some(State::CREATED) => Phase::Created,
        Some(State::EXITED | State::DEAD | State::REMOVING) => Phase::Exited {
            code: detail.parse().unwrap_or(UNKNOWN_EXIT),
        },
        _ => Phase::Running { pid: 0 },
    };
    let health = match detail {
        "health: starting" => Health::Starting,
        "healthy" => Health::Healthy,
        "unhealthy" => Health::Unhealthy,
        _ => Health::Unchecked,
    };
    Some(Container {
        id: summary.id?,
        task_id: task_id.into(),
        phase,
        is_paused: matches!(summary.state, Some(State::PAUSED)),
        health,
        start_period: 0,
        health_output: String::new(),
        is_data_non_local: labels.contains_key(label::NON_LOCAL_DATA),
        dynamic_ports: dynamic_ports(labels.get(label::DYNAMIC_PORTS)),
        stop_signal: String::new(),
        data_root: None,
        writer,
        databases: Vec::new(),
        is_inspected: false,
    })
}

/// Docker's exit code for a container whose real exit code is lost (moby daemon/daemon.go `restore`).
const UNKNOWN_EXIT: i64 = 255;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn health_check_during_freeze_is_ignored() {
        let health = |output: &str| {
            let checks = json!({"Status": "unhealthy", "Log": [{"Output": "failed"}, {"Output": output}]});
            let response = json!({"Id": "c1", "Config": {"Labels": {label::TASK_ID: "t1"}}, "State": {"Status": "running", "Health": checks}});
            from_inspect(serde_json::from_value(response).unwrap())
                .unwrap()
                .health
        };
        let frozen = "OCI runtime exec failed: exec failed: cannot exec in a paused container (use --ignore-paused to override): unknown";
        assert_eq!(
            [frozen, "the queue is paused"].map(health),
            [Health::Starting, Health::Unhealthy]
        );
    }

    #[test]
    fn an_exited_container_is_unhealthy_only_if_its_checks_failed() {
        let read = |streak: i64, output: &str| {
            let checks = json!({"Status": "unhealthy", "FailingStreak": streak, "Log": [{"Output": output}]});
            let state = json!({"Status": "exited", "Health": checks});
            let response = json!({"Id": "c1", "Config": {"Labels": {label::TASK_ID: "t1"}}, "State": state});
            let container = from_inspect(serde_json::from_value(response).unwrap()).unwrap();
            (container.health, container.health_output)
        };
        assert_eq!(read(2, "no"), (Health::Starting, String::new()));
        assert_eq!(read(3, "a\r\n\x07b\n"), (Health::Unhealthy, "a b".to_string()));
        let (_, output) = read(3, &("ü".repeat(4000) + " refused"));
        assert!(output.ends_with("ü refused") && output.chars().count() == MAX_OUTPUT_CHARS + 3);
    }

    #[test]
    fn a_writer_has_the_writable_volumes_and_bind_mounts() {
        let labels = json!({label::TASK_ID: "t1", label::TASK_NAME: "db.1.t1", label::SERVICE_ID: "s1"});
        let mounts = json!([
            {"Type": "volume", "Name": "data", "Source": "/var/lib/docker/volumes/data/_data", "RW": true},
            {"Type": "volume", "Name": "certs", "RW": false},
            {"Type": "bind", "Source": "/srv/db", "RW": true},
            {"Type": "tmpfs", "Source": "", "RW": true},
        ]);
        let row = json!({"Id": "c1", "Labels": labels, "Mounts": mounts});
        let writer = from_summary(serde_json::from_value(row).unwrap())
            .unwrap()
            .writer
            .unwrap();
        assert_eq!(writer.slot, "db.1");
        assert_eq!(writer.sources, ["/srv/db", "data"]);
    }

    #[test]
    fn summary_has_health_and_exit_code() {
        let read = |state: &str, status: &str| {
            let row = json!({"Id": "c1", "Labels": {label::TASK_ID: "t1"}, "State": state, "Status": status});
            let container = from_summary(serde_json::from_value(row).unwrap()).unwrap();
            (container.phase, container.health)
        };
        let running = |health| (Phase::Running { pid: 0 }, health);
        let exited = |code| (Phase::Exited { code }, Health::Unchecked);
        assert_eq!(read("created", "Created"), (Phase::Created, Health::Unchecked));
        assert_eq!(read("running", "Up 2 minutes"), running(Health::Unchecked));
        assert_eq!(
            read("running", "Up 1 second (health: starting)"),
            running(Health::Starting)
        );
        assert_eq!(
            read("running", "Up 2 hours (unhealthy)"),
            running(Health::Unhealthy)
        );
        assert_eq!(read("paused", "Up 2 hours (Paused)"), running(Health::Unchecked));
        assert_eq!(read("exited", "Exited (0) 5 seconds ago"), exited(0));
        assert_eq!(read("exited", "Exited (137) 5 seconds ago"), exited(137));
        assert_eq!(read("dead", "Dead"), exited(UNKNOWN_EXIT));
    }
}
