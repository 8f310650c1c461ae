//! Ensures that a task's volumes hold the data that the managers expect. The task reconciler checks this
//! before it creates the task's container, and again before it starts it. Also decides when a task must wait
//! for a restore.
//!
//! Nothing is deleted. If a volume holds unexpected data, that data is retained under another name. The work
//! may be cancelled at any step, when the task is removed or the agent stops. The marker is written last, so
//! the next attempt starts over. [`Preparer::sweep`] removes partial downloads.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::de::IgnoredAny;
use skep_common::blocking::in_place;
use skep_common::{FileContext, if_found};
use skep_host::io::system::now;
use skep_model::{
    Assignments, Mount, RepositoryAssignment, TaskAssignment, TaskId, TaskState, VolumeAssignment,
    VolumeJobPhase, VolumeMarker, VolumeSource,
};
use skep_orchestrator::volume_data::bind_mounts::is_within;
use skep_orchestrator::volume_data::records::verify_on_node::{DiskState, Step, marker, step};
use skep_storage::backups::Work;
use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep};

use crate::backups::scratch::{Scratch, ensure_no_symlink_mounts};
use crate::backups::worker_client::run_worker;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::local::paths::{RetainReason, rename};
use crate::local::verify::{inspect, mark, read_state, remember};

/// The delay before a failed download is retried. A storage provider may charge for each attempt.
const RETRY_DELAY: Duration = Duration::from_secs(60);
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(10);

/// When the last download of a volume failed, and why.
type Failure = Option<(Instant, VolumeError)>;

pub struct Preparer {
    store: Store,
    /// One lock per [`Scratch`], by its name. The lock is held during all work on that scratch directory.
    locks: parking_lot::Mutex<BTreeMap<String, Arc<Mutex<Failure>>>>,
    download_ended: Notify,
}

/// Sends a notification when dropped, including when the enclosing future is cancelled.
struct NotifyOnDrop<'a>(&'a Notify);

impl Drop for NotifyOnDrop<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

/// Returns the reason why the task must wait for a restore, if any. The managers may assign a task just as a
/// restore begins to swap in the data of the task's volume.
///
/// Tasks of job services never wait. A restore lets such tasks finish instead of stopping them, so the task
/// and the restore would wait for each other.
pub fn blocking_restore(assignments: &Assignments, task_id: &TaskId) -> Option<String> {
    let is_stopped = |task: &&TaskAssignment| task.desired_state != TaskState::Complete;
    let mounts = &assignments
        .tasks
        .get(task_id)
        .filter(is_stopped)?
        .spec
        .container
        .mounts;
    let jobs = assignments
        .volume_jobs
        .values()
        .filter(|assignment| assignment.job.phase() == VolumeJobPhase::Swapping);
    let mut volumes = jobs.flat_map(|assignment| &assignment.job.volumes);
    let volume = volumes.find(|volume| {
        mounts
            .iter()
            .any(|mount| is_within(&mount.source, volume) || mount.source.contains("{{"))
    })?;
    Some(format!("waiting for the restore of {volume}"))
}

fn repository(assignments: &Assignments) -> Result<&RepositoryAssignment, VolumeError> {
    let repository = assignments.repositories.values().next();
    repository
        .ok_or_else(|| VolumeError::transient("only managers know the repository, and none is reachable"))
}

impl Preparer {
    pub fn new(store: Store) -> Preparer {
        let locks = parking_lot::Mutex::default();
        Preparer {
            store,
            locks,
            download_ended: Notify::new(),
        }
    }

    /// Removes the work directories of cancelled downloads, at startup and after each download. Runs forever.
    pub async fn sweep(&self) {
        loop {
            let warn = |error: &VolumeError| {
                tracing::warn!(
                    error = error.text,
                    "cannot clean up after the restore of a volume"
                )
            };
            match self.sweep_once().await.inspect_err(warn) {
                Ok(true) => self.download_ended.notified().await,
                Ok(false) | Err(_) => sleep(SWEEP_RETRY_DELAY).await,
            }
        }
    }

    /// Returns `false` if a download is in progress.
    async fn sweep_once(&self) -> Result<bool, VolumeError> {
        let mut swept = Ok(true);
        for scratch in Scratch::list_for_volumes(&self.store.state_dir)? {
            let lock = self.lock_for(&scratch);
            let this = match lock.try_lock() {
                Ok(_guard) => scratch.clear().await.map(|()| true),
                Err(_) => Ok(false),
            };
            swept = swept.and_then(|others| Ok(this? && others));
        }
        swept
    }

    /// Prepares the task's volumes. `mounts` are the task's mounts, with their templates expanded.
    ///
    /// # Errors
    /// Fails if the task must wait. The message is meant for users.
    pub async fn prepare(
        &self,
        assignments: &Assignments,
        task_id: &TaskId,
        mounts: &[Mount],
    ) -> Result<(), VolumeError> {
        if let Some(reason) = blocking_restore(assignments, task_id) {
            return Err(VolumeError::transient(reason));
        }
        for (name, assignment) in &assignments.volumes {
            let Some(mount) = mounts.iter().find(|mount| is_within(&mount.source, name)) else {
                continue;
            };
            let lock = self.lock_for(&Scratch::for_volume(&self.store.state_dir, name));
            self.prepare_one(assignments, assignment, mount, &mut *lock.lock().await)
                .await?;
        }
        Ok(())
    }

    fn lock_for(&self, scratch: &Scratch) -> Arc<Mutex<Failure>> {
        let mut locks = self.locks.lock();
        let is_backing_off = |lock: &Mutex<Failure>| {
            lock.try_lock()
                .is_ok_and(|failure| failure.as_ref().is_some_and(|(at, _)| at.elapsed() < RETRY_DELAY))
        };
        locks.retain(|_, lock| Arc::strong_count(lock) > 1 || is_backing_off(lock));
        locks.entry(scratch.name().to_string()).or_default().clone()
    }

    async fn prepare_one(
        &self,
        assignments: &Assignments,
        assignment: &VolumeAssignment,
        mount: &Mount,
        failure: &mut Failure,
    ) -> Result<(), VolumeError> {
        let name = &assignment.expected.name;
        let mut disk = inspect(&self.store, name).await??;
        if !disk.exists
            && matches!(
                step(assignment, &disk),
                Step::Reset | Step::Restore | Step::Wait(_)
            )
        {
            // A plugin's volume may have taken the name.
            disk = read_state(&self.store, name, self.store.find_in_any_driver(name).await?).await?;
        }
        self.run_step(assignments, assignment, mount, &disk, failure)
            .await?;
        match disk.exists {
            true => remember(&self.store, name).await,
            false => Ok(()),
        }
    }

    async fn run_step(
        &self,
        assignments: &Assignments,
        assignment: &VolumeAssignment,
        mount: &Mount,
        disk: &DiskState,
        failure: &mut Failure,
    ) -> Result<(), VolumeError> {
        let name = &assignment.expected.name;
        match step(assignment, disk) {
            Step::Use | Step::Create => Ok(()),
            Step::Wait(reason) => Err(VolumeError::permanent(reason)),
            Step::Mark => match mark(&self.store, marker(assignment, disk)).await {
                // The data is correct, and only its marker could not be written. A full disk or a read-only
                // parent directory must not block the task.
                Err(error)
                    if [VolumeSource::Adopt, VolumeSource::Existing].contains(&assignment.source())
                        && !error.is_transient =>
                {
                    tracing::warn!(
                        volume = name,
                        error = error.text,
                        "a volume stays without a marker"
                    );
                    Ok(())
                }
                marked => marked,
            },
            Step::Reset => self.reset(assignment, mount).await,
            Step::Restore => {
                if let Some((_, error)) = failure.as_ref().filter(|(at, _)| at.elapsed() < RETRY_DELAY) {
                    return Err(error.clone());
                }
                // Open the repository before the download. A failure at this point costs nothing, so it is
                // retried without `RETRY_DELAY`.
                let explain = |error: VolumeError| {
                    VolumeError::permanent(format!(
                        "cannot restore volume {name} from its backup: {}. 'skep volume choose {}' offers other data",
                        error.text, assignment.expected.id
                    ))
                };
                let connect = Work::Connect { password: None };
                run_worker::<IgnoredAny>(repository(assignments).map_err(explain)?, connect, |_| ())
                    .await
                    .map_err(explain)?;
                let restored = self
                    .restore(assignments, assignment, mount)
                    .await
                    .map_err(explain);
                *failure = restored
                    .as_ref()
                    .err()
                    .map(|error| (Instant::now(), error.clone()));
                restored
            }
        }
    }

    /// Returns the directory that containers mount. Creates a missing Docker volume, and fails if a running
    /// container uses the directory.
    async fn unused_dir(&self, name: &str, mount: &Mount) -> Result<PathBuf, VolumeError> {
        let live = self
            .store
            .find_or_create(name, mount.volume.labels.clone().into_iter().collect())
            .await?;
        self.store.ensure_unused(name, &live).await?;
        Ok(live)
    }

    async fn retain_data(&self, name: &str, live: &Path) -> Result<(), VolumeError> {
        self.store
            .retain_as(name, live, &RetainReason::Replaced.name_at(name, now()))
            .await
    }

    async fn reset(&self, assignment: &VolumeAssignment, mount: &Mount) -> Result<(), VolumeError> {
        let name = &assignment.expected.name;
        tracing::info!(volume = name, "starting a volume without data");
        let live = self.unused_dir(name, mount).await?;
        let old = in_place(|| if_found(fs::metadata(&live))).on_file("inspect", &live)?;
        self.retain_data(name, &live).await?;
        let create = || {
            fs::create_dir_all(&live)?;
            old.map_or(Ok(()), |old| {
                chown(&live, Some(old.uid()), Some(old.gid()))?;
                fs::set_permissions(&live, old.permissions())
            })
        };
        in_place(create).on_file("create", &live)?;
        mark(&self.store, assignment.expected.clone()).await
    }

    async fn restore(
        &self,
        assignments: &Assignments,
        assignment: &VolumeAssignment,
        mount: &Mount,
    ) -> Result<(), VolumeError> {
        let name = &assignment.expected.name;
        let repository = repository(assignments)?;
        tracing::info!(
            volume = name,
            backup = assignment.backup,
            "restoring a volume from its backup"
        );
        let scratch = Scratch::for_volume(&self.store.state_dir, name);
        let _ends = NotifyOnDrop(&self.download_ended);
        let live = self.unused_dir(name, mount).await?;
        let dirs = scratch.begin(&[(name.clone(), live)]).await?;
        let work = Work::Fetch {
            id: assignment.backup.clone(),
            dirs: dirs.clone(),
        };
        run_worker::<()>(repository, work, |_| ()).await?;
        ensure_no_symlink_mounts(assignments, &dirs)?;
        for paths in scratch.all_paths()? {
            self.store.ensure_unused(name, &paths.live).await?;
            self.retain_data(name, &paths.live).await?;
            in_place(|| rename(&paths.incoming_dir(), &paths.live))?;
        }
        let marker = VolumeMarker {
            is_restored: true,
            ..assignment.expected.clone()
        };
        mark(&self.store, marker).await?;
        scratch.clear().await
    }
}

#[cfg(test)]
mod tests {
    use skep_docker::engine::Engine;

    use super::*;
    use crate::local::paths::has_data;

    #[tokio::test(start_paused = true)]
    async fn sweep_removes_only_abandoned_downloads() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store {
            engine: Engine::new(dir.path().join("no-engine")),
            state_dir: dir.path().join("state"),
        };
        let preparer = Preparer::new(store);
        let start_download = async |volume: &str| {
            let scratch = Scratch::for_volume(&preparer.store.state_dir, volume);
            let live = dir.path().join(volume).join("_data");
            let dirs = scratch.begin(&[(volume.to_string(), live)]).await.unwrap();
            std::fs::write(dirs[0].dir.join("half"), "").unwrap();
            scratch
        };
        let has_dir = |volume: &str| has_data(&dir.path().join(volume)).unwrap();
        let before_restart = start_download("old").await;
        let test = async {
            sleep(SWEEP_RETRY_DELAY / 2).await;
            assert_eq!(
                (has_dir("old"), before_restart.has_manifest()),
                (false, Ok(false))
            );

            let given_up = start_download("given-up").await;
            let busy = start_download("busy").await;
            let lock = preparer.lock_for(&busy);
            let held = lock.lock().await;
            drop(NotifyOnDrop(&preparer.download_ended));
            sleep(2 * SWEEP_RETRY_DELAY).await;
            assert_eq!(["given-up", "busy"].map(has_dir), [false, true]);
            assert_eq!(given_up.has_manifest(), Ok(false));
            drop(held);
            sleep(2 * SWEEP_RETRY_DELAY).await;
            assert!(!has_dir("busy"));
        };
        tokio::select! {
            () = preparer.sweep() => unreachable!("the sweep runs for ever"),
            () = test => {}
        }
    }
}
