//! `skep shutdown`: ends all containers when Docker is stopped, by its administrator or with the host. It is the
//! `ExecStop` of `docker.service`. A restart of Docker counts as a stop only without `live-restore`.
//!
//! If Skep has turned on `live-restore`, containers would keep writing while Docker's data is copied or
//! moved. So the option is turned off for this stop, and Docker stops the containers itself. That saves their
//! last log lines and removes their mounts. If Docker fails to do so, this command signals the processes.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{OpenOptionsExt, symlink};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::signal::Signal;
use sd_notify::NotifyState;
use serde::de::IgnoredAny;
use skep_docker::engine::Engine;
use skep_docker::socket::live_restore_switch::{Marker, is_off_at_start, reload};
use skep_docker::socket::{dockerd_unit, live_restore, restart_lock};
use skep_docker::task_files::TaskFiles;
use skep_host::docker_socket::{current_engine_socket, is_taken};
use skep_host::io::systemd;
use skep_host::options::Options;
use skep_host::say_error;
use skep_manager::Identity;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::io::container_process::Process;
use crate::io::running_containers::{self, KILL_TIMEOUT, RunningContainer};

const UNIT: &str = "docker.service";
/// A transient unit that `docker.service` creates when it fails, and that is stopped with it.
const SURVIVORS_UNIT: &str = "skep-survivors.service";
/// How long the stop waits for other nodes to stop sending new connections to this node's tasks. They learn
/// of the stop from the next probe.
const PROPAGATION_DELAY: Duration = Duration::from_millis(500);
const AGENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long dockerd may take to exit, in addition to the grace periods. Its own `shutdown-timeout` is 15 s.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A copy of Docker's settings without `live-restore`.
const TEMP_SETTINGS: &str = "/run/skep-daemon.json";
/// A link to Docker's settings file while [`TEMP_SETTINGS`] is mounted over it. If `skep shutdown` is killed, the
/// `ExecStopPost` of `docker.service` follows the link to remove the mount.
const HIDDEN_SETTINGS: &str = "/run/skep-daemon.hidden";

/// Returns when no container runs, unless they are meant to outlast this stop.
///
/// # Errors
/// systemd cannot be queried, or a container may still run.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let files = task_files(options);
    if files.is_none() && !is_taken() {
        return Ok(());
    }
    let engine = Engine::new(current_engine_socket(options.docker_socket.as_deref()));
    if systemd::has_job(UNIT, "stop").await? && !restart_lock::is_held()? {
        stop_socket().await;
    } else if !restart_ends_containers(&engine).await? {
        return Ok(());
    }
    let info = succeeded("query Docker", engine.info().await);
    let has_live_restore = info.as_ref().is_none_or(|info| info.live_restore);
    let keeps_containers =
        has_live_restore && Marker::current() != Marker::On && !systemd::is_stopping().await?;
    if keeps_containers || info.as_ref().is_some_and(|info| info.swarm_active) {
        return Ok(());
    }
    let _extension = AbortOnDropHandle::new(tokio::spawn(extend_timeout()));
    if files.is_some() {
        notify_agent().await;
    }
    let docker_stops_containers = !has_live_restore
        || info.is_some()
            && succeeded("turn live-restore off", suspend_live_restore(&engine).await).is_some();
    let stop = Stop {
        data_root: match info {
            Some(info) => info.data_root,
            None => dockerd_unit::data_root().await,
        },
        files,
    };
    stop.run(docker_stops_containers).await
}

/// `skep stop-survivors`: does the work of [`run`] if `docker.service` is stopped after a crash or a failed start.
///
/// # Errors
/// systemd cannot be queried, or a container may still run.
pub async fn stop_survivors(options: &Options) -> anyhow::Result<()> {
    let is_stop = systemd::has_job(SURVIVORS_UNIT, "stop").await? && !restart_lock::is_held()?;
    if !is_stop || Marker::current() == Marker::Unmanaged || dockerd_unit::dockerd_pid().await?.is_some() {
        return Ok(());
    }
    stop_socket().await;
    announce_for_survivors(options).await?;
    let stop = Stop {
        data_root: dockerd_unit::data_root().await,
        files: task_files(options),
    };
    stop.run(false).await
}

/// Keeps the agent's next request from starting Docker again. A start of Docker starts its socket too.
async fn stop_socket() {
    let stop = [
        "stop",
        "--no-block",
        "--job-mode=ignore-requirements",
        "docker.socket",
    ];
    succeeded("stop Docker's socket", systemd::systemctl(&stop).await);
}

/// Handles the containers that have outlasted dockerd, as after its crash. Without `live-restore`, the next dockerd
/// ends them at its start.
pub(crate) async fn announce_for_survivors(options: &Options) -> anyhow::Result<()> {
    let stop = Stop {
        data_root: dockerd_unit::data_root().await,
        files: task_files(options),
    };
    if stop.files.is_some()
        && stop.data_root.join("containers").exists()
        && !stop.record_running()?.is_empty()
    {
        notify_agent().await;
    }
    Ok(())
}

/// Returns `None` outside a swarm. A damaged certificate counts as a membership.
fn task_files(options: &Options) -> Option<TaskFiles> {
    let is_member = !matches!(Identity::stored_node_id(&options.state_dir), Ok(None));
    is_member.then(|| TaskFiles::new(&options.state_dir, &options.run_dir))
}

/// A dockerd that has exited or hangs ends no container. See [`announce_for_survivors`] for that case.
async fn restart_ends_containers(engine: &Engine) -> anyhow::Result<bool> {
    if dockerd_unit::dockerd_pid().await?.is_none() {
        return Ok(false);
    }
    // A rewritten `daemon.json` may lack Skep's option. The next dockerd would then kill the containers, and
    // not start those with `unless-stopped` (moby/moby#31735). With an invalid file, it does not start at all.
    let loses_option = Marker::current() == Marker::On && matches!(is_off_at_start().await, Ok(true));
    Ok(succeeded("query Docker", engine.info().await).is_some_and(|info| !info.live_restore || loses_option))
}

struct Stop {
    data_root: PathBuf,
    /// `None` outside a swarm.
    files: Option<TaskFiles>,
}

impl Stop {
    async fn run(&self, docker_stops_containers: bool) -> anyhow::Result<()> {
        let mut limit = EXIT_TIMEOUT;
        if docker_stops_containers {
            let running = self.record_running()?;
            limit += running
                .iter()
                .map(|one| one.grace_period)
                .max()
                .unwrap_or_default();
        }
        // dockerd must end first, because it would start the containers that have a restart policy again.
        succeeded("end dockerd", end_dockerd(limit).await);
        let left = self.record_running()?;
        join_all(left.iter().map(RunningContainer::stop))
            .await
            .into_iter()
            .collect()
    }

    /// Returns the running containers, and records that their tasks do not end by themselves.
    fn record_running(&self) -> anyhow::Result<Vec<RunningContainer>> {
        let running = running_containers::list(&self.data_root)?;
        if let Some(files) = &self.files {
            for task_id in running.iter().filter_map(|one| one.task_id.as_ref()) {
                succeeded("record a task", files.record_docker_stop(task_id));
            }
        }
        Ok(running)
    }
}

/// Prints the error of a step after which the stop must go on.
fn succeeded<T>(step: &str, result: Result<T, impl Into<anyhow::Error>>) -> Option<T> {
    result
        .map_err(|error| say_error!("cannot {step}: {:#}", error.into()))
        .ok()
}

/// Keeps systemd from ending this command during a long grace period. Each wait has its own limit.
async fn extend_timeout() {
    let state = [NotifyState::ExtendTimeoutUsec(60_000_000)];
    while succeeded("extend the timeout", sd_notify::notify(&state)).is_some() {
        sleep(Duration::from_secs(10)).await;
    }
}

async fn notify_agent() {
    let request = async {
        let request = skep_client::post_empty::<IgnoredAny>("/skep/shutdown");
        timeout(AGENT_TIMEOUT, request).await?
    };
    if succeeded("notify the other nodes", request.await).is_some() {
        sleep(PROPAGATION_DELAY).await;
    }
}

async fn end_dockerd(limit: Duration) -> anyhow::Result<()> {
    let pid = dockerd_unit::dockerd_pid().await?.unwrap_or(0);
    let Some(dockerd) = Process::find(UNIT, pid.into())? else {
        return Ok(());
    };
    dockerd.signal(Signal::SIGTERM)?;
    if !dockerd.ends_within(limit).await {
        dockerd.signal(Signal::SIGKILL)?;
        ensure!(
            dockerd.ends_within(KILL_TIMEOUT).await,
            "it still runs after SIGKILL"
        );
    }
    Ok(())
}

async fn suspend_live_restore(engine: &Engine) -> anyhow::Result<()> {
    // Without containerd, Docker cannot send stop signals, and would only kill the containers.
    let has_own_containerd = !dockerd_unit::dockerd_command().await?.contains("--containerd");
    ensure!(
        has_own_containerd || systemd::is_active("containerd.service").await?,
        "containerd does not run"
    );
    // Turn `live-restore` off by mounting a modified copy over `daemon.json` while Docker reloads it. The
    // real file stays unchanged, because the option must be on again at the next start.
    let path = dockerd_unit::settings_file().await?;
    let settings = live_restore::render(&path, false)?;
    let file = File::options()
        .create(true)
        .write(true)
        .truncate(true)
        .mode(0o600)
        .open(TEMP_SETTINGS);
    file.and_then(|mut file| file.write_all(settings.as_bytes()))
        .with_context(|| format!("write {TEMP_SETTINGS}"))?;
    let none = None::<&str>;
    mount(Some(TEMP_SETTINGS), &path, none, MsFlags::MS_BIND, none)
        .with_context(|| format!("mount over {}", path.display()))?;
    let is_linked = succeeded("record the mount", symlink(&path, HIDDEN_SETTINGS)).is_some();
    let reloaded = reload(engine, false).await;
    if is_linked {
        succeeded("remove the mount's record", fs::remove_file(HIDDEN_SETTINGS));
    }
    umount2(&path, MntFlags::MNT_DETACH).with_context(|| format!("unmount {}", path.display()))?;
    fs::remove_file(TEMP_SETTINGS).with_context(|| format!("remove {TEMP_SETTINGS}"))?;
    reloaded
}
