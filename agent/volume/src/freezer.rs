//! Freezes containers briefly with the kernel's cgroup freezer. `docker pause` is not used, because the
//! Engine then reports the container as unhealthy (moby container/health.go, `CloseMonitorChannel`), and only
//! the Engine could thaw it.
//!
//! No container stays frozen, whichever process dies. A small process, the *guard*, freezes and thaws the
//! containers. The guard thaws them when the agent finishes or dies, or when the time limit expires. If the
//! guard dies, the agent thaws them. If both die, a marker file tells the next agent what to thaw.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use skep_common::blocking::in_place;
use skep_common::{FileContext, disk, if_found};
use skep_host::error_format::chain;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};

use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::process::volume_command;

/// The name of the file that lists the cgroup freezer files of all frozen containers. It is in the agent's
/// run directory, which a reboot empties.
const MARKER_FILE: &str = "frozen";
/// The freezer file's name in cgroup v1 and v2.
const FREEZER_FILE_V1: &str = "freezer.state";
const FREEZER_FILE_V2: &str = "cgroup.freeze";
/// Extra time for the guard process, which freezes and thaws, to start and to exit.
const GUARD_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// Returns the cgroup file that freezes all processes of a container, or `None` if the container has exited.
fn freezer_file_of(container_id: &str, pid: i64) -> Result<Option<PathBuf>, VolumeError> {
    let path = PathBuf::from(format!("/proc/{pid}/cgroup"));
    let Some(groups) = if_found(fs::read_to_string(&path)).on_file("read", &path)? else {
        return Ok(None);
    };
    let mounts = skep_host::io::cgroup::mounts();
    let found = [("freezer", FREEZER_FILE_V1), ("", FREEZER_FILE_V2)]
        .into_iter()
        .find_map(|(controller, file)| {
            let cgroup_dir = skep_host::core::cgroup::cgroup_dir(&mounts, &groups, controller)?;
            // Find the ancestor cgroup that is named after the container, because the container's init
            // process may have moved into a child cgroup. Never choose a cgroup without the container's id in
            // its name: it may hold other programs.
            let is_container = |group: &&Path| {
                group
                    .file_name()
                    .is_some_and(|name| name.to_string_lossy().contains(container_id))
            };
            Some(cgroup_dir.ancestors().filter(is_container).last()?.join(file))
        });
    let missing = || VolumeError::permanent("the kernel has no freezer for the task's container");
    found.map(Some).ok_or_else(missing)
}

/// Returns the cgroup files that freeze these containers. A container that a user has paused is left out,
/// because it must stay paused.
pub fn freezer_files_of(containers: &[ContainerInspectResponse]) -> Result<Vec<PathBuf>, VolumeError> {
    let mut freezer_files = Vec::new();
    for ContainerInspectResponse { id, state, .. } in containers {
        if let (Some(id), Some(state)) = (id, state.as_ref().filter(|state| state.paused != Some(true))) {
            freezer_files.extend(in_place(|| freezer_file_of(id, state.pid.unwrap_or(0)))?);
        }
    }
    Ok(freezer_files)
}

/// Kills all processes of a cgroup, so that none of them runs again even if the cgroup is frozen now.
pub fn kill(freezer_file: &Path) -> io::Result<()> {
    set_frozen(freezer_file, true)?;
    let mut groups = Vec::from_iter(freezer_file.parent().map(Path::to_path_buf));
    while let Some(group) = groups.pop() {
        groups.extend(
            if_found(disk::list(&group))?
                .into_iter()
                .flatten()
                .filter(|path| path.is_dir()),
        );
        let pids = if_found(fs::read_to_string(group.join("cgroup.procs")))?.unwrap_or_default();
        for pid in pids
            .lines()
            .filter_map(|pid| pid.parse().ok())
            .filter(|pid| *pid > 0)
        {
            match nix::sys::signal::kill(Pid::from_raw(pid), Signal::SIGKILL) {
                Ok(()) | Err(nix::errno::Errno::ESRCH) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
    }
    // Thaw the killed processes, because with cgroup v1 a frozen process exits only after it is thawed.
    set_frozen(freezer_file, false)
}

/// Freezes or thaws a cgroup. A missing cgroup is not an error.
pub fn set_frozen(freezer_file: &Path, is_frozen: bool) -> io::Result<()> {
    let values = if freezer_file.ends_with(FREEZER_FILE_V1) {
        ["THAWED", "FROZEN"]
    } else {
        ["0", "1"]
    };
    let file = if_found(OpenOptions::new().write(true).open(freezer_file))?;
    file.map_or(Ok(()), |mut file| {
        file.write_all(values[usize::from(is_frozen)].as_bytes())
    })
}

/// Whether all processes of the group have stopped.
fn is_frozen(freezer_file: &Path) -> io::Result<bool> {
    let (file, line) = match freezer_file.ends_with(FREEZER_FILE_V1) {
        true => (freezer_file.to_path_buf(), "FROZEN"),
        false => (freezer_file.with_file_name("cgroup.events"), "frozen 1"),
    };
    Ok(if_found(fs::read_to_string(file))?.is_none_or(|text| text.lines().any(|found| found == line)))
}

/// Thaws all cgroups, even if some fail. Returns the first error.
fn thaw(freezer_files: &[PathBuf]) -> io::Result<()> {
    let results: Vec<_> = freezer_files
        .iter()
        .map(|freezer_file| set_frozen(freezer_file, false))
        .collect();
    results.into_iter().collect()
}

/// Thaws the cgroups listed in the marker file, and removes the file. The agent also calls this at startup.
pub fn thaw_recorded(run_dir: &Path) {
    let marker = run_dir.join(MARKER_FILE);
    let thawed = if_found(fs::read_to_string(&marker)).and_then(|text| match text {
        Some(text) => {
            thaw(&text.lines().map(PathBuf::from).collect::<Vec<_>>()).and_then(|()| fs::remove_file(&marker))
        }
        None => Ok(()),
    });
    if let Err(error) = thawed {
        tracing::error!(error = %chain(&error), note = %marker.display(), "cannot thaw the containers that were frozen for a backup or a sync");
    }
}

/// Thaws the recorded cgroups, and only then lets the next freeze begin.
struct ThawOnDrop {
    run_dir: PathBuf,
    _lock: OwnedMutexGuard<()>,
}

impl Drop for ThawOnDrop {
    fn drop(&mut self) {
        thaw_recorded(&self.run_dir);
    }
}

/// Serializes the freezes on one node.
pub struct Freezer {
    run_dir: PathBuf,
    lock: Arc<tokio::sync::Mutex<()>>,
}

impl Freezer {
    pub fn new(context: &NodeContext) -> Freezer {
        let run_dir = context.run_dir.clone();
        let lock = context.freezing.clone();
        Freezer { run_dir, lock }
    }

    /// Runs `work` while the containers are frozen, and returns the duration of the freeze. Returns `None` if
    /// the containers were thawed before the work was done.
    pub async fn while_frozen(
        &self,
        freezer_files: &[PathBuf],
        limit: Duration,
        work: impl Future<Output = Result<(), VolumeError>>,
    ) -> Result<Option<Duration>, VolumeError> {
        let lock = self.lock.clone().lock_owned().await;
        // Skip containers that are frozen already. The lease watchdog may have frozen them, and then they
        // must not be thawed.
        let running: Vec<&PathBuf> = freezer_files
            .iter()
            .filter(|freezer_file| !is_frozen(freezer_file).unwrap_or(false))
            .collect();
        if running.is_empty() {
            return work.await.map(|()| Some(Duration::ZERO));
        }
        let marker = self.run_dir.join(MARKER_FILE);
        let lines: String = running
            .iter()
            .map(|freezer_file| format!("{}\n", freezer_file.display()))
            .collect();
        disk::replace_unsynced(&marker, lines.as_bytes()).on_file("write", &marker)?;
        let cleanup = ThawOnDrop {
            run_dir: self.run_dir.clone(),
            _lock: lock,
        };
        let mut command = volume_command("freeze");
        command.arg(limit.as_millis().to_string()).args(running);
        with_guard(command, cleanup, limit, work).await
    }
}

async fn with_guard(
    mut command: Command,
    cleanup: ThawOnDrop,
    limit: Duration,
    work: impl Future<Output = Result<(), VolumeError>>,
) -> Result<Option<Duration>, VolumeError> {
    let freeze_error = |error: io::Error| VolumeError::permanent(format!("cannot freeze the task: {error}"));
    let mut guard = command.spawn().map_err(freeze_error)?;
    let input = guard.stdin.take();
    let output = guard.stdout.take();
    // A separate task holds the lock until the guard exits, even if this future is dropped. Otherwise the
    // guard's thaw could undo the next freeze.
    let mut exited = tokio::spawn(wait_for_guard(guard, cleanup, limit));
    let mut lines =
        BufReader::new(output.ok_or_else(|| freeze_error(io::ErrorKind::BrokenPipe.into()))?).lines();
    let frozen = async {
        match lines.next_line().await.map_err(freeze_error)?.as_deref() {
            Some("frozen") => {}
            Some(reason) => return Err(freeze_error(io::Error::other(reason))),
            None => return Ok(None),
        }
        let began = Instant::now();
        tokio::select! {
            done = work => done?,
            _ = &mut exited => return Ok(None),
        }
        drop(input);
        Ok(exited.await.unwrap_or(false).then(|| began.elapsed()))
    };
    timeout(limit + GUARD_GRACE_PERIOD, frozen)
        .await
        .unwrap_or(Ok(None))
}

/// Returns whether the guard has succeeded. Kills a guard that hangs.
async fn wait_for_guard(mut guard: Child, cleanup: ThawOnDrop, limit: Duration) -> bool {
    let status = timeout(limit + GUARD_GRACE_PERIOD, guard.wait()).await;
    if status.is_err() {
        drop(guard.start_kill());
    }
    drop(cleanup);
    matches!(status, Ok(Ok(status)) if status.success())
}

/// Runs the guard process (`skep volume freeze`). Its exit code is 0 only if the containers stayed frozen
/// until its input ended.
///
/// # Errors
/// Fails, before freezing anything, if the signal handlers cannot be installed.
pub async fn guard(limit: Duration, freezer_files: &[PathBuf]) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let freeze = async {
        freezer_files
            .iter()
            .try_for_each(|freezer_file| set_frozen(freezer_file, true))?;
        for freezer_file in freezer_files {
            while !is_frozen(freezer_file)? {
                sleep(Duration::from_millis(1)).await;
            }
        }
        writeln!(io::stdout(), "frozen")?;
        std::future::pending::<io::Result<()>>().await
    };
    let mut input = tokio::io::stdin();
    let mut byte = [0];
    let (is_in_time, failure) = tokio::select! {
        failed = freeze => (false, failed.err()),
        _ = input.read(&mut byte) => (true, None),
        () = sleep(limit) => (false, None),
        _ = terminate.recv() => (false, None),
        _ = interrupt.recv() => (false, None),
    };
    // If thawing fails here, the agent tries to thaw the containers itself, and logs the error.
    let is_thawed = thaw(freezer_files).is_ok();
    if let Some(error) = failure {
        drop(writeln!(io::stdout(), "{error}"));
    }
    // Exit directly, because returning would wait for the thread that reads stdin.
    std::process::exit(i32::from(!(is_in_time && is_thawed)))
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use tokio::sync::{Mutex, Notify};

    use super::*;

    #[tokio::test]
    async fn a_cancelled_freeze_holds_the_lock_until_its_guard_exits() {
        let dir = tempfile::tempdir().unwrap();
        let lock = Arc::new(Mutex::new(()));
        let cleanup = ThawOnDrop {
            run_dir: dir.path().to_path_buf(),
            _lock: lock.clone().lock_owned().await,
        };
        let mut command = Command::new("sh");
        command.args(["-c", "echo frozen; read line; sleep 0.05; echo >thawed"]);
        command.current_dir(dir.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let began = Notify::new();
        let work = async {
            began.notify_one();
            std::future::pending().await
        };
        tokio::select! {
            ended = with_guard(command, cleanup, Duration::from_secs(600), work) => panic!("{ended:?}"),
            () = began.notified() => {}
        }
        let _next = lock.lock().await;
        assert!(dir.path().join("thawed").exists());
    }
}
