//! Measures the factors that determine a migration's downtime: which containers ignore their stop signal, how
//! long they took to start and to become healthy, which images are missing, and how long Docker took to
//! start. Changes nothing. `core/downtime.rs` computes the estimate.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_client::json_accessors::{list, text};
use skep_host::io::systemd::property;
use skep_model::ServiceSpec;
use skep_orchestrator::state::ClusterState;

use super::engine_api::EngineApi;
use crate::core::downtime::{self, Container, Downtime, HostMeasurements};

/// Docker keeps this many results of a health check.
const HEALTH_LOG_LEN: usize = 5;

/// Estimates this host's downtime for an in-place migration of these services.
///
/// # Errors
/// Fails if the Docker Engine does not respond.
pub async fn estimate_in_place(state: &ClusterState) -> anyhow::Result<Downtime> {
    let specs: Vec<&ServiceSpec> = state.services.values().map(|service| &service.spec).collect();
    let measured = measure_containers(&specs).await?;
    Ok(downtime::for_host(
        &specs,
        &measured,
        docker_start_duration().await,
    ))
}

/// Inspects the running containers of this host, and checks which images of `specs` are missing.
///
/// # Errors
/// Fails if the Docker Engine does not respond.
pub async fn measure_containers(specs: &[&ServiceSpec]) -> anyhow::Result<HostMeasurements> {
    let api = EngineApi::local();
    let info = api.get("/info").await?;
    let major = text(&info["ServerVersion"])
        .split('.')
        .next()
        .and_then(|major| major.parse::<u32>().ok());
    let mut measured = HostMeasurements {
        cpus: info["NCPU"]
            .as_u64()
            .and_then(|count| count.try_into().ok())
            .unwrap_or(1),
        has_start_interval: major >= Some(25),
        ..HostMeasurements::default()
    };
    for row in list(&api.get("/containers/json").await?) {
        let inspected = api
            .find(&format!("/containers/{}/json", text(&row["Id"])))
            .await?;
        measured
            .containers
            .extend(inspected.as_ref().map(measure_container));
    }
    let images: BTreeSet<&String> = specs.iter().map(|spec| &spec.task.container.image).collect();
    for image in images {
        // The Engine rejects an invalid image reference. Such an image counts as missing too.
        if !matches!(api.find(&format!("/images/{image}/json")).await, Ok(Some(_))) {
            measured.missing_images.insert(image.clone());
        }
    }
    Ok(measured)
}

fn measure_container(inspected: &Value) -> Container {
    let config = &inspected["Config"];
    let state = &inspected["State"];
    let read_proc =
        |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", state["Pid"])).unwrap_or_default();
    let status = read_proc("status");
    let checks = list(&state["Health"]["Log"]);
    let first_success = checks.iter().find(|check| check["ExitCode"] == 0);
    // Docker keeps only the latest health check results. If that log is full, the first successful check may
    // no longer be in it.
    let first_success = first_success.filter(|_| checks.len() < HEALTH_LOG_LEN);
    // An init process such as tini has no signal handler, but it waits for signals and forwards them.
    let has_init = inspected["HostConfig"]["Init"] == true || read_proc("wchan").contains("sigtimedwait");
    let signal = config["StopSignal"].as_str().unwrap_or("SIGTERM");
    Container {
        service: config["Labels"]["com.docker.swarm.service.name"]
            .as_str()
            .map(String::from),
        name: text(&inspected["Name"]).trim_start_matches('/').to_string(),
        ignores_stop_signal: !has_init && ignores_signal(&status, signal),
        grace: config["StopTimeout"].as_u64().map(Duration::from_secs),
        start: duration_between(&inspected["Created"], &state["StartedAt"]),
        health: serde_json::from_value(config["Healthcheck"].clone()).ok(),
        healthy_after: first_success.and_then(|check| duration_between(&state["StartedAt"], &check["End"])),
    }
}

/// Whether a container's PID 1 ignores the signal. PID 1 receives a signal only if it has a handler for it,
/// or has blocked it in order to wait for it (pid_namespaces(7)). `status` is the content of
/// `/proc/PID/status`. Returns false if the status or the signal is unknown.
fn ignores_signal(status: &str, signal: &str) -> bool {
    let name = format!("SIG{}", signal.to_uppercase().trim_start_matches("SIG"));
    let number = signal
        .parse()
        .ok()
        .or(Signal::from_str(&name).ok().map(|signal| signal as u32));
    let Some(number @ 1..=64) = number.filter(|number| *number != Signal::SIGKILL as u32) else {
        return false;
    };
    let lacks = |key: &str| {
        let mask = status.lines().find_map(|line| line.strip_prefix(key));
        let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
        mask.is_some_and(|mask| mask & (1 << (number - 1)) == 0)
    };
    lacks("SigCgt:") && lacks("SigBlk:")
}

fn duration_between(from: &Value, to: &Value) -> Option<Duration> {
    let time = |value: &Value| value.as_str()?.parse::<Timestamp>().ok();
    time(to)?.duration_since(time(from)?).try_into().ok()
}

/// How long the last start of Docker's unit took. `None` on a host without systemd.
async fn docker_start_duration() -> Option<Duration> {
    let micros = async |name: &str| property("docker.service", name).await.ok()?.parse::<u64>().ok();
    let start = micros("ExecMainStartTimestampMonotonic")
        .await
        .filter(|time| *time > 0)?;
    let end = micros("ActiveEnterTimestampMonotonic").await?;
    end.checked_sub(start).map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_without_a_handler_is_ignored() {
        let catches_quit = "Name:\tnginx\nSigBlk:\t0000000000000000\nSigCgt:\t0000000000000004\n";
        for signal in ["SIGQUIT", "quit", "3", "SIGKILL", "SIGRTMIN+3"] {
            assert!(!ignores_signal(catches_quit, signal), "{signal}");
        }
        assert!(ignores_signal(catches_quit, "SIGTERM"));
        assert!(!ignores_signal("SigBlk:\t4000\nSigCgt:\t0\n", "SIGTERM"));
        assert!(!ignores_signal("", "SIGTERM"));
    }
}
