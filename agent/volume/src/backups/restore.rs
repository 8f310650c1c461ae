//! Restores volumes from a backup or a standby. Fetches the data next to the volumes while the tasks run,
//! waits until the managers have stopped the tasks, and then swaps the data. The previous data is retained
//! under another name.
//!
//! A crash may interrupt any step, which is then repeated. Once the first volume may have been swapped, the
//! restore never gives up. Otherwise a task could start on volumes from different points in time.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use skep_common::blocking::in_place;
use skep_common::{FileContext, disk};
use skep_model::{ReportVolumeJob, VolumeJobAssignment, VolumeJobPhase};
use skep_storage::backups::Work;
use tokio::sync::watch;
use tokio::time::sleep;

use super::job_context::Job;
use super::scratch::ensure_no_symlink_mounts;
use crate::error::VolumeError;
use crate::local::paths::{RetainReason, VolumePaths, exists, rename};
use crate::replication::source_io;
use crate::task_set::until;

const SWAP_RETRY_DELAY: Duration = Duration::from_secs(2);

/// The steps of a restore that change the node. Each is idempotent.
#[async_trait]
trait Steps: Sync {
    /// Fetches the data. Does nothing if an earlier attempt has already fetched it.
    async fn fetch(&self) -> Result<(), VolumeError>;
    /// Swaps in the fetched data. Returns the names under which the previous data is retained.
    async fn swap(&self) -> Result<Vec<String>, VolumeError>;
    fn has_begun_swap(&self) -> Result<bool, VolumeError>;
}

pub async fn run(job: &Job) -> Result<String, VolumeError> {
    restore(job, &job.assignment, &job.report).await
}

async fn restore(
    steps: &impl Steps,
    assignment: &watch::Receiver<VolumeJobAssignment>,
    report: &watch::Sender<ReportVolumeJob>,
) -> Result<String, VolumeError> {
    let mut is_fetched = false;
    loop {
        let attempt = async {
            steps.fetch().await?;
            is_fetched = true;
            if report.borrow().phase() != VolumeJobPhase::Swapping {
                report.send_modify(|report| {
                    report.set_phase(VolumeJobPhase::Swapping);
                    report.status.text = "stopping the tasks".to_string();
                    report.status.done_bytes = 0;
                });
            }
            until(assignment, |assignment| assignment.may_swap).await;
            steps.swap().await
        };
        match attempt.await {
            Ok(retained) if retained.is_empty() => {
                return Ok("restored; there was no data before".to_string());
            }
            Ok(retained) => {
                return Ok(format!(
                    "restored; the data from before is kept as {}",
                    retained.join(", ")
                ));
            }
            // Give up only if the swap has certainly not begun. If the marker files cannot be read, assume
            // that it has.
            Err(error) if !(error.is_transient && is_fetched) && steps.has_begun_swap() == Ok(false) => {
                return Err(error);
            }
            Err(error) => {
                report.send_if_modified(|report| {
                    std::mem::replace(&mut report.status.error, error.text.clone()) != error.text
                });
                sleep(SWAP_RETRY_DELAY).await;
            }
        }
    }
}

/// The path of the marker file that records the start of the swap. The file is created in the first volume's
/// work directory just before the first rename.
fn swap_marker(paths: &VolumePaths) -> PathBuf {
    paths.work.join("swapping")
}

#[async_trait]
impl Steps for Job {
    async fn fetch(&self) -> Result<(), VolumeError> {
        let mut marks = Vec::new();
        for paths in self.scratch.all_paths()? {
            marks.push(in_place(|| exists(&paths.complete_marker()))?);
        }
        if (marks.is_empty() || marks.contains(&false)) && !self.has_begun_swap()? {
            fetch(self).await?;
        }
        Ok(())
    }

    async fn swap(&self) -> Result<Vec<String>, VolumeError> {
        swap(self).await
    }

    fn has_begun_swap(&self) -> Result<bool, VolumeError> {
        let all_paths = self.scratch.all_paths()?;
        Ok(all_paths
            .first()
            .map_or(Ok(false), |first| in_place(|| exists(&swap_marker(first))))?)
    }
}

async fn fetch(job: &Job) -> Result<(), VolumeError> {
    let requested = job.assignment().job;
    let mut volumes = Vec::new();
    job.report_step(if requested.recovery_point.is_some() {
        "fetching the copy"
    } else {
        "fetching the backup"
    });
    for volume in requested.volumes {
        let live = job.store.find_or_create(&volume, HashMap::new()).await?;
        volumes.push((volume, live));
    }
    let dirs = job.scratch.begin(&volumes).await?;
    match &requested.recovery_point {
        Some(recovery_point) => source_io::fetch(&job.store, &job.context, recovery_point, &dirs).await?,
        None => {
            job.work(Work::Fetch {
                id: requested.backup,
                dirs: dirs.clone(),
            })
            .await?
        }
    }
    let assignments = job.context.desired.borrow().assignments.clone();
    ensure_no_symlink_mounts(&assignments, &dirs)?;
    for paths in job.scratch.all_paths()? {
        in_place(|| disk::replace(&paths.complete_marker(), b""))
            .on_file("write", paths.complete_marker())?;
    }
    Ok(())
}

async fn swap(job: &Job) -> Result<Vec<String>, VolumeError> {
    let requested = job.assignment().job;
    let store = &job.store;
    let all_paths = job.scratch.all_paths()?;
    for (volume, paths) in requested.volumes.iter().zip(&all_paths) {
        store.ensure_unused(volume, &paths.live).await?;
    }
    if let Some(mark) = all_paths.first().map(swap_marker) {
        in_place(|| disk::replace(&mark, b"")).on_file("write", &mark)?;
    }
    let mut retained = Vec::new();
    for (volume, paths) in requested.volumes.iter().zip(&all_paths) {
        let name = RetainReason::Replaced.name_at(volume, requested.created_at);
        if in_place(|| exists(&paths.incoming_dir()))? {
            store.retain_as(volume, &paths.live, &name).await?;
            in_place(|| rename(&paths.incoming_dir(), &paths.live))?;
        }
        retained.extend(store.non_empty_dir(&name).await?.map(|_| name));
    }
    Ok(retained)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_timeline::Timeline;

    /// The swap fails until second 103.
    struct Scripted {
        log: Timeline,
        fetched: Result<(), VolumeError>,
        has_begun: Result<bool, VolumeError>,
    }

    #[async_trait]
    impl Steps for Scripted {
        async fn fetch(&self) -> Result<(), VolumeError> {
            self.fetched.clone()
        }

        async fn swap(&self) -> Result<Vec<String>, VolumeError> {
            self.log.record("swap");
            self.log.fail_during(0..103).map(|()| Vec::new())
        }

        fn has_begun_swap(&self) -> Result<bool, VolumeError> {
            self.has_begun.clone()
        }
    }

    /// The tasks have stopped at second 100.
    async fn play(fetched: Result<(), VolumeError>, has_begun: Result<bool, VolumeError>) -> String {
        let steps = Scripted {
            log: Timeline::new(),
            fetched,
            has_begun,
        };
        let item = watch::Sender::new(VolumeJobAssignment::default());
        let report = watch::Sender::default();
        let subject = async {
            let result = restore(&steps, &item.subscribe(), &report).await;
            steps.log.record(if result.is_ok() { "done" } else { "failed" });
        };
        let script = async {
            steps.log.at(100).await;
            assert_eq!(report.borrow().phase(), VolumeJobPhase::Swapping);
            item.send_modify(|item| item.may_swap = true);
            steps.log.at(600).await;
        };
        steps.log.run(subject, script).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_restore_gives_up_before_the_first_rename() {
        assert_eq!(
            play(Err(VolumeError::transient("no route")), Ok(false)).await,
            "0 failed, 0 exit"
        );
        assert_eq!(play(Ok(()), Ok(false)).await, "100 swap, 100 failed, 100 exit");
    }

    #[tokio::test(start_paused = true)]
    async fn a_swap_that_may_have_begun_is_retried_until_it_succeeds() {
        for has_begun in [Ok(true), Err(VolumeError::permanent("unreadable"))] {
            assert_eq!(
                play(Ok(()), has_begun).await,
                "100 swap, 102 swap, 104 swap, 104 done, 104 exit"
            );
        }
    }
}
