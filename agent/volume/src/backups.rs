//! Backups of volumes. The managers store the jobs (`control/orchestrator/src/volume/backups.rs`). This file
//! starts one async task for each job of this node, and removes what finished jobs have left. On the leader,
//! it also starts the jobs that are due.
//!
//! - `save.rs`, `restore.rs` and `trial_restore.rs` implement backups, restores and restore tests.
//!   `job_context.rs` holds their shared context.
//! - `other_swarms.rs` finds the volumes of a lost swarm.
//! - `swarm_state.rs` backs up the swarm's own state.
//! - All work on the repository runs in a separate process (`worker_client.rs`), and so does
//!   the freeze (`freezer.rs`).
//!
//! After a restart of the agent, a job starts over. Only a restore resumes where it stopped.

mod job_context;
pub mod other_swarms;
mod restore;
mod save;
pub(crate) mod scratch;
pub mod swarm_state;
mod trial_restore;
pub(crate) mod worker_client;

use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_host::error_format::chain;
use skep_manager::{Manager, run_while_leader};
use skep_model::desired_state::DesiredState;
use skep_model::id::object_id;
use skep_model::{
    Assignments, ReportVolumeJob, StringEnum, VolumeJobAssignment, VolumeJobKind, VolumeJobPhase,
};
use skep_orchestrator::volume::backups::schedule;
use skep_storage::backups::Work;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::context::NodeContext;
use crate::error::VolumeError;
use crate::local::data_dirs::Store;
use crate::report::report;
use crate::task_set::TaskSet;
use job_context::Job;
use scratch::Scratch;

/// How often the leader checks for backups that are due.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const SWEEP_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long a leave waits for [`remove_leftovers`]. A volume's disk may hang.
const LEFTOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The max length of a report's text. The managers reject long reports.
const MAX_REPORT_CHARS: usize = 1500;

/// Runs while the node is in a swarm.
pub async fn run(context: NodeContext) {
    let leading = run_while_leader(context.manager.clone(), start_due);
    let upload = |manager| swarm_state::upload_changes(manager, context.node_id.clone());
    let uploading = run_while_leader(context.manager.clone(), upload);
    let store = Store::new(&context);
    let start = |assignment| run_job(Job::new(&context, assignment));
    tokio::join!(
        leading,
        uploading,
        reconcile(context.desired.clone(), start, |assignments| sweep(
            &store,
            assignments
        ))
    );
}

async fn start_due(manager: Arc<Manager>) {
    loop {
        timer_grid::sleep(POLL_INTERVAL).await;
        let state = manager.state().borrow().clone();
        let changes = schedule::changes(&state, manager.now(), &mut || object_id(rand::random()));
        for change in changes {
            if let Err(error) = manager.propose_as_leader(change).await {
                tracing::info!(error = %chain(&error), "cannot start or end a job on volumes");
            }
        }
    }
}

/// Runs `start` for each job, and `sweep` to remove what jobs have left behind. `sweep` runs at startup and
/// after each job ends, and is retried until it succeeds.
async fn reconcile<J, S>(
    mut desired: watch::Receiver<DesiredState>,
    start: impl Fn(watch::Receiver<VolumeJobAssignment>) -> J,
    sweep: impl Fn(Arc<Assignments>) -> S,
) where
    J: Future<Output = ()> + Send + 'static,
    S: Future<Output = Result<(), VolumeError>>,
{
    let mut has_leftovers = true;
    let mut jobs = TaskSet::default();
    loop {
        let current = desired.borrow_and_update().clone();
        // Cached assignments may list jobs that ended long ago, so only assignments from the managers count.
        if current.complete {
            has_leftovers |= !jobs.sync(&current.assignments.volume_jobs, &start).is_empty();
            if has_leftovers {
                let swept = sweep(current.assignments).await;
                let warn = |error: &VolumeError| {
                    tracing::warn!(error = error.text, "cannot clean up after a job on volumes")
                };
                has_leftovers = swept.inspect_err(warn).is_err();
            }
        }
        tokio::select! {
            changed = desired.changed() => if changed.is_err() { return },
            () = sleep(SWEEP_RETRY_DELAY), if has_leftovers => {}
        }
    }
}

async fn sweep(store: &Store, assignments: Arc<Assignments>) -> Result<(), VolumeError> {
    for id in Scratch::job_ids(&store.state_dir)? {
        if !assignments.volume_jobs.contains_key(&id) {
            store.engine.remove(&trial_restore::container_name(&id)).await?;
            Scratch::for_job(&store.state_dir, &id).clear().await?;
        }
    }
    Ok(())
}

/// Removes the copies of volumes and the test containers that interrupted backups and restores have left. A
/// node that leaves its swarm calls this before it deletes the state directory, which lists them.
///
/// # Errors
/// Something may be left. The text says why.
pub async fn remove_leftovers(store: &Store) -> Result<(), VolumeError> {
    let remove = async {
        for scratch in Scratch::list_for_volumes(&store.state_dir)? {
            scratch.clear().await?;
        }
        sweep(store, Arc::default()).await
    };
    let removed = tokio::time::timeout(LEFTOVER_TIMEOUT, remove).await;
    let removed = removed.unwrap_or_else(|_| Err(VolumeError::transient("timed out")));
    removed.map_err(|error| VolumeError {
        text: format!("remove the .skep-* directories of backups and restores: {error}"),
        ..error
    })
}

#[tracing::instrument(name = "volume_job", skip_all, fields(id = %job.assignment().job.id))]
async fn run_job(job: Job) {
    let requested = job.assignment().job;
    let kind = requested.kind().as_str();
    let volumes = &requested.volumes;
    tracing::info!(kind, ?volumes, "beginning a job on volumes");
    let work = async {
        let result = match requested.kind() {
            VolumeJobKind::Backup => save::run(&job).await,
            VolumeJobKind::Restore => restore::run(&job).await,
            VolumeJobKind::Test => trial_restore::run(&job).await,
            VolumeJobKind::Prune => prune(&job).await,
        };
        let truncate = |text: String| text.chars().take(MAX_REPORT_CHARS).collect::<String>();
        let (phase, text, error) = match result {
            Ok(text) => (VolumeJobPhase::Done, truncate(text), String::new()),
            Err(error) => (VolumeJobPhase::Failed, String::new(), truncate(error.text)),
        };
        tracing::info!(kind, text, error, "a job on volumes has ended");
        job.report.send_modify(|report| {
            report.set_phase(phase);
            (report.status.text, report.status.error, report.status.done_bytes) = (text, error, 0);
        });
    };
    let send = |report: ReportVolumeJob| job.context.client.report_volume_job(report);
    tokio::join!(work, report(job.report.subscribe(), send));
}

async fn prune(job: &Job) -> Result<String, VolumeError> {
    job.report_step("removing old backups");
    let work = Work::Prune {
        swarm: job.context.cluster_id.to_string(),
        now: job.context.clock.now(),
        keep: job.assignment().recorded,
    };
    Ok(match job.work::<Option<usize>>(work).await? {
        Some(count) => format!("removed {count} old backups"),
        None => "the swarm's key may not delete, so all backups stay".to_string(),
    })
}

#[cfg(test)]
mod tests {
    use skep_common::disk;
    use skep_docker::engine::Engine;

    use super::*;
    use crate::test_timeline::{Timeline, assign};

    #[tokio::test]
    async fn a_leave_removes_copies_unless_a_test_container_may_use_them() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store {
            engine: Engine::new(dir.path().join("no-engine")),
            state_dir: dir.path().join("state"),
        };
        let volume = dir.path().join("db");
        let live = volume.join("_data");
        std::fs::create_dir_all(&live).unwrap();
        let volumes = [("db".to_string(), live.clone())];

        let download = Scratch::for_volume(&store.state_dir, "db");
        download.begin(&volumes).await.unwrap();
        remove_leftovers(&store).await.unwrap();
        assert_eq!(disk::list(&volume).unwrap(), [live]);

        let job = Scratch::for_job(&store.state_dir, &"job".into());
        let copies = job.begin(&volumes).await.unwrap();
        let error = remove_leftovers(&store).await.unwrap_err();
        assert!(error.text.contains("skep-volume-test-job"), "{error}");
        assert!(copies[0].dir.exists());
    }

    #[tokio::test(start_paused = true)]
    async fn jobs_wait_for_the_managers_and_a_failed_sweep_is_retried() {
        let log = Timeline::new();
        let mut cached = DesiredState::default();
        Arc::make_mut(&mut cached.assignments)
            .volume_jobs
            .insert("job".into(), VolumeJobAssignment::default());
        let desired = watch::Sender::new(cached);
        let sweep = |items: Arc<Assignments>| {
            log.record(format!("sweep except {}", items.volume_jobs.len()));
            std::future::ready(log.fail_during(50..65))
        };
        let script = async {
            log.at(25).await;
            assign(&desired, |_| {});
            log.at(50).await;
            assign(&desired, |items| items.volume_jobs.clear());
            log.at(600).await;
        };
        let events = log
            .run(reconcile(desired.subscribe(), |_| log.task("job"), sweep), script)
            .await;
        assert_eq!(
            events,
            "25 start job, 25 sweep except 1, 50 sweep except 0, 50 stop job, 60 sweep except 0, 70 sweep except 0"
        );
    }
}
