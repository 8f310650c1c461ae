//! Inspects the running containers, including those that belong to no task, for what a restart of the Engine does to
//! them.

use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use jiff::Timestamp;
use skep_model::TaskId;

use super::create::label;
use super::{Engine, EngineError, if_exists};
use crate::core::running_container::{HealthCheck, RunningContainer};

/// The default of `--health-interval` and of `--health-timeout` (moby daemon/health.go).
const HEALTH_DEFAULT: Duration = Duration::from_secs(30);

impl Engine {
    /// Returns the running containers, sorted by name.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn running_containers(&self) -> Result<Vec<RunningContainer>, EngineError> {
        let mut running = Vec::new();
        for id in self.list(false, None).await?.into_iter().filter_map(|row| row.id) {
            running.extend(self.running_container(&id).await?);
        }
        running.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(running)
    }

    /// Returns the container with this id or name, unless it has stopped or is gone.
    ///
    /// # Errors
    /// Fails if the Engine does not respond.
    pub async fn running_container(&self, id: &str) -> Result<Option<RunningContainer>, EngineError> {
        Ok(if_exists(self.inspect(id).await)?.and_then(|response| parse(response, Timestamp::now())))
    }
}

fn parse(response: ContainerInspectResponse, now: Timestamp) -> Option<RunningContainer> {
    let state = response.state.filter(|state| state.running == Some(true))?;
    let (config, host) = (response.config?, response.host_config?);
    let check = config.healthcheck.unwrap_or_default();
    let duration = |nanos: Option<i64>| match nanos.map(u64::try_from) {
        Some(Ok(nanos @ 1..)) => Duration::from_nanos(nanos),
        _ => HEALTH_DEFAULT,
    };
    let is_paused = state.paused == Some(true);
    // The Engine does not probe a paused container.
    let health = state.health.filter(|_| !is_paused);
    let health_check = health.map(|health| {
        let last = health.log.and_then(|mut log| log.pop()?.end);
        let last = last.and_then(|text| text.parse::<Timestamp>().ok());
        HealthCheck {
            period: duration(check.interval) + duration(check.timeout),
            last_probe_age: last.map(|end| now.duration_since(end).try_into().unwrap_or_default()),
        }
    });
    let task_id = config.labels.and_then(|mut labels| labels.remove(label::TASK_ID));
    let log = host.log_config.unwrap_or_default();
    Some(RunningContainer {
        name: response.name?.trim_start_matches('/').to_string(),
        task_id: task_id.filter(|id| !id.is_empty()).map(TaskId::from),
        pid: state.pid?.try_into().ok()?,
        is_removed_on_stop: host.auto_remove == Some(true),
        is_paused,
        health_check,
        log_driver: log.typ.unwrap_or_default(),
        log_options: log.config.into_iter().flatten().collect(),
    })
}
