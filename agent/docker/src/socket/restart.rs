//! Restarts Docker for a move of its socket. Without `live-restore`, that ends all containers: the standalone ones
//! are started again, and the agent replaces the tasks.

use std::time::Duration;

use anyhow::{Context, bail};
use skep_host::docker_socket::engine_socket;
use skep_host::io::systemd::systemctl;
use skep_host::say;
use tokio::time::{sleep, timeout};

use super::dockerd_unit::{dockerd_pid, is_running_or_starting};
use super::{live_restore_switch, restart_lock, standalone_containers};
use crate::core::container::Phase;
use crate::core::engine_version::has_reliable_live_restore;
use crate::engine::Engine;

const DOCKER_UNITS: [&str; 2] = ["docker.service", "docker.socket"];
/// How long a restart waits for the tasks' replacements. Some may have gone to other nodes.
const TASKS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The caller's consent to the effects of a restart on the running containers.
#[derive(Clone, Copy)]
pub enum Consent {
    /// The restart must not affect a container.
    Withheld,
    /// Containers may stop. If Docker would delete one, this function asks the user. An error is a refusal.
    Ask(fn(&str) -> anyhow::Result<()>),
    Given,
}

/// A restart to which the caller has consented.
pub(super) struct Restart {
    /// If false, only Docker's socket is started.
    was_running: bool,
    /// The number of tasks that the restart ends. `None` if it ends no container.
    ended_tasks: Option<usize>,
}

impl Restart {
    /// Lists the containers that the restart ends, and records the standalone ones. `gets_live_restore` is true if
    /// the option is turned on before the restart.
    pub async fn plan(
        engine: &Engine,
        was_running: bool,
        gets_live_restore: bool,
        consent: Consent,
    ) -> anyhow::Result<Restart> {
        let mut restart = Restart {
            was_running,
            ended_tasks: None,
        };
        if dockerd_pid().await?.is_none() {
            return Ok(restart);
        }
        let info = engine.info().await;
        let info =
            info.context("cannot list the containers. If Docker hangs, first run systemctl stop docker")?;
        let version = info.description.engine_version;
        // The option must be on at the stop, and at the next start.
        let keeps_containers =
            gets_live_restore || info.live_restore && live_restore_switch::configured().await? == Some(true);
        let running = engine.running_containers().await?;
        let names = Vec::from_iter(running.iter().map(|one| one.name.as_str())).join(", ");
        let is_harmless = running.is_empty() || keeps_containers && has_reliable_live_restore(&version);
        if !is_harmless && matches!(consent, Consent::Withheld) {
            bail!("Docker {version} must restart, which would disturb these containers: {names}");
        }
        if running.is_empty() || keeps_containers {
            match is_harmless {
                true => say!("Docker restarts, which stops no container"),
                false => say!(
                    "Docker {version} restarts with live-restore, which can end health checks: see skep status"
                ),
            }
            return Ok(restart);
        }
        say!("Docker restarts, and these containers stop and start again: {names}");
        let removed = running.iter().filter(|one| one.is_removed_on_stop);
        let removed = Vec::from_iter(removed.map(|one| one.name.as_str())).join(", ");
        if let Consent::Ask(confirm) = consent
            && !removed.is_empty()
        {
            let loss = format!("Docker would delete these containers, which run with --rm: {removed}");
            confirm(&format!("{loss}. Continue?")).context(loss)?;
        }
        standalone_containers::record(engine).await?;
        restart.ended_tasks = Some(running.iter().filter(|one| one.task_id.is_some()).count());
        Ok(restart)
    }

    pub fn ends_containers(&self) -> bool {
        self.ended_tasks.is_some()
    }

    /// Restarts Docker, and restarts the agent while Docker is stopped. The agent must restart to read the
    /// Engine's new socket path. The agent starts before Docker, because Docker needs its network driver.
    /// Continues after an error, because Docker must not stay down. `relay` starts or stops the relay.
    pub async fn run(&self, relay: &[&str]) -> anyhow::Result<()> {
        // By default, systemd would also stop the units that require Docker, and would not start them again.
        let stop = [&["stop", "--job-mode=ignore-requirements"], &DOCKER_UNITS[..]].concat();
        let mut steps = vec![vec!["daemon-reload"], stop];
        if is_running_or_starting("skep.service").await? {
            steps.push(vec!["restart", "skep.service"]);
        }
        steps.push(relay.to_vec());
        // Reset systemd's rate limit, which treats a few restarts within a minute as a failure.
        steps.push([&["reset-failed"], &DOCKER_UNITS[..]].concat());
        steps.push(vec!["start", "docker.socket"]);
        if self.was_running {
            steps.push(vec!["start", "docker.service"]);
        }
        let steps = async {
            let mut result = Ok(());
            for step in steps {
                result = result.and(systemctl(&step).await);
            }
            result
        };
        restart_lock::during(steps).await?;
        if !self.was_running {
            return Ok(());
        }
        let engine = Engine::new(engine_socket(None));
        let started = standalone_containers::start_recorded(&engine).await;
        started.context("the Docker Engine does not use its new socket")?;
        self.wait_for_tasks(&engine).await
    }

    /// Starts the containers that a killed command has left stopped.
    pub async fn finish_interrupted() -> anyhow::Result<()> {
        match dockerd_pid().await? {
            Some(_) => standalone_containers::start_recorded(&Engine::new(engine_socket(None))).await,
            None => Ok(()),
        }
    }

    /// A removal of the package stops the agent next, and nothing would start the tasks then.
    async fn wait_for_tasks(&self, engine: &Engine) -> anyhow::Result<()> {
        let expected = self.ended_tasks.unwrap_or(0);
        if expected == 0 {
            return Ok(());
        }
        let replaced = async {
            loop {
                let tasks = engine.list_task_containers().await?;
                let running = tasks
                    .iter()
                    .filter(|one| matches!(one.phase, Phase::Running { .. }));
                if running.count() >= expected {
                    return anyhow::Ok(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let has_agent = is_running_or_starting("skep.service").await?;
        if has_agent && let Ok(result) = timeout(TASKS_TIMEOUT, replaced).await {
            return result;
        }
        say!("fewer tasks run on this node than before. To see where they are: docker node ps");
        Ok(())
    }
}
