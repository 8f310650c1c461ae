//! Finds and stops all running containers without the Docker Engine, also those that belong to no task. The
//! Engine stores each container's settings and process id in `config.v2.json` (moby container/container.go).

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use bollard::models::{ContainerInspectResponse, ContainerState};
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_common::{disk, if_found};
use skep_docker::engine::create::label;
use skep_host::say_error;
use skep_model::TaskId;
use skep_volume::freezer;

use super::container_process::{Process, stop_signal};

/// Docker's default of `--stop-timeout`.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The grace period for `--stop-timeout -1`. By default, systemd waits this long for Docker.
const UNLIMITED_GRACE_PERIOD: Duration = Duration::from_secs(90);
/// How long a killed process may take to end.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(30);

pub struct RunningContainer {
    id: String,
    process: Process,
    stop_signal: Signal,
    pub grace_period: Duration,
    pub task_id: Option<TaskId>,
}

/// Lists the containers whose process runs. Prints an error for each container that cannot be read.
pub fn list(data_root: &Path) -> anyhow::Result<Vec<RunningContainer>> {
    let parent = data_root.join("containers");
    let mut running = Vec::new();
    for directory in disk::list(&parent).with_context(|| format!("list {}", parent.display()))? {
        let path = directory.join("config.v2.json");
        match read(&path) {
            Ok(container) => running.extend(container),
            Err(error) => say_error!("cannot read {}: {error:#}", path.display()),
        }
    }
    Ok(running)
}

fn read(path: &Path) -> anyhow::Result<Option<RunningContainer>> {
    let Some(bytes) = if_found(fs::read(path))? else {
        return Ok(None);
    };
    let stored: Value = serde_json::from_slice(&bytes)?;
    let id = stored["ID"].as_str().context("the container has no id")?;
    let pid = stored["State"]["Pid"]
        .as_i64()
        .context("the container has no state")?;
    let config = &stored["Config"];
    // Any container can have this label, and the task's id becomes part of a path.
    let is_id = |text: &&str| !text.is_empty() && text.chars().all(char::is_alphanumeric);
    let process = Process::find(id, pid)?.filter(|process| !process.has_ended());
    Ok(process.map(|process| RunningContainer {
        id: id.to_string(),
        process,
        stop_signal: stop_signal(config["StopSignal"].as_str().unwrap_or_default()),
        grace_period: match config["StopTimeout"].as_i64().map(u32::try_from) {
            None => DEFAULT_GRACE_PERIOD,
            Some(Ok(seconds)) => Duration::from_secs(seconds.into()),
            Some(Err(_)) => UNLIMITED_GRACE_PERIOD,
        },
        task_id: config["Labels"][label::TASK_ID]
            .as_str()
            .filter(is_id)
            .map(TaskId::from),
    }))
}

impl RunningContainer {
    /// Sends the stop signal, and kills the container after its grace period.
    pub async fn stop(&self) -> anyhow::Result<()> {
        let id = &self.id;
        self.process
            .signal(self.stop_signal)
            .with_context(|| format!("signal the container {id}"))?;
        if !self.process.ends_within(self.grace_period).await {
            self.kill().with_context(|| format!("kill the container {id}"))?;
            ensure!(
                self.process.ends_within(KILL_TIMEOUT).await,
                "the container {id} does not end"
            );
        }
        Ok(())
    }

    /// Also kills the container's cgroup, because a signal does not end a paused container on cgroup v1.
    fn kill(&self) -> anyhow::Result<()> {
        let groups = freezer::freezer_files_of(&[ContainerInspectResponse {
            id: Some(self.id.clone()),
            state: Some(ContainerState {
                pid: Some(self.process.pid()),
                ..ContainerState::default()
            }),
            ..ContainerInspectResponse::default()
        }]);
        self.process.signal(Signal::SIGKILL)?;
        let groups = groups.map_err(|error| anyhow!(error.text))?;
        Ok(groups.iter().try_for_each(|group| freezer::kill(group))?)
    }
}
