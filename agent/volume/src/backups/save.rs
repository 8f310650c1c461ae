//! Makes one backup. Runs the tasks' dump commands (`skep.volume.backup-pre-hook`), copies the volumes into
//! scratch directories, and freezes the containers for the last pass of that copy. Then stores the copy in
//! the repository, while the containers run again. Decides how long the freeze may take.

use std::path::PathBuf;
use std::time::Duration;

use bollard::models::{ContainerInspectResponse, HealthConfig};
use futures_util::future::{join_all, try_join_all};
use skep_common::blocking::in_place;
use skep_docker::engine::backup_support::{hidden_volume, service_id};
use skep_orchestrator::volume_data::backup_labels::{MAX_PAUSE, PRE_BACKUP_COMMAND};
use skep_storage::backups::{Backup, Identity, VolumeDir, Work};
use skep_storage::worker::Sender;
use skep_storage::{Error, Options, Progress};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::job_context::Job;
use crate::error::VolumeError;
use crate::freezer::freezer_files_of;
use crate::local::paths::transfer_path;
use crate::local::verify::{advance_versions, verify};
use crate::passes::{catch_up, ensure_complete};
use crate::process::TRANSFER;

/// How long a backup may freeze the containers, unless the label `skep.volume.backup-pause` is set.
const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(10);
/// A container's health check can shorten the allowed freeze, but not below this time.
const MIN_PAUSE_LIMIT: Duration = Duration::from_secs(1);
const DUMP_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Max attempts to copy the volumes. An attempt fails if a process that is not frozen writes during the last
/// pass, such as a task that has just started.
const MAX_COPY_ATTEMPTS: usize = 3;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub async fn run(job: &Job) -> Result<String, VolumeError> {
    let assignment = job.assignment();
    let volumes = local_volumes(job).await?;
    let mut records = Vec::new();
    for (name, _) in &volumes {
        records.push(verify(&job.store, &job.context, name).await?);
    }
    // Check the repository first, so that no task is frozen for a backup that cannot be stored.
    job.report_step("opening the repository");
    job.work::<Vec<Backup>>(Work::List).await?;
    let dumped = dump(job, &volumes).await;
    let data_dirs: Vec<PathBuf> = volumes.iter().map(|(_, live)| live.clone()).collect();
    let containers = writers(job, &volumes).await?;
    let hidden = containers
        .iter()
        .find_map(|container| hidden_volume(container, &data_dirs));
    job.report_step("copying the data on its node");
    let dirs = job.scratch.begin(&volumes).await?;
    let mut copied = copy(job, &volumes, &dirs).await;
    for _ in 1..MAX_COPY_ATTEMPTS {
        if copied.as_ref().is_err_and(|error| error.is_transient) {
            copied = copy(job, &volumes, &dirs).await;
        }
    }
    let (at, pause) = copied?;
    let mut identities = Vec::new();
    let expected = Vec::from_iter(records.iter().map(|record| record.expected.clone()));
    let markers = advance_versions(&job.store, &job.context, &expected).await?;
    for (marker, record) in markers.into_iter().zip(records) {
        identities.push(Identity {
            name: marker.name,
            id: marker.id.into(),
            generation: marker.generation,
            version: marker.version,
            users: record.users,
        });
    }
    job.report_step("storing the backup");
    let backup = Backup {
        at,
        node: assignment.node_name,
        identities,
        swarm: job.context.cluster_id.to_string(),
        ..Backup::default()
    };
    let backup: Backup = job.work(Work::Save { backup, dirs }).await?;
    job.report
        .send_modify(|report| report.status.backup.clone_from(&backup.id));
    let id = backup.short_id();
    let [size, added] = [backup.bytes, backup.added_bytes].map(|bytes| bytes as f64 / f64::from(1 << 20));
    dumped.map_err(|error| {
        VolumeError::permanent(format!(
            "backup {id} was stored, but without a new dump: {}",
            error.text
        ))
    })?;
    if let Some(reason) = hidden {
        return Err(VolumeError::permanent(format!(
            "backup {id} was stored, but is incomplete: {reason}"
        )));
    }
    let pause = pause.map_or("nothing was frozen".to_string(), |pause| {
        format!("frozen for {} ms", pause.as_millis())
    });
    Ok(format!(
        "backup {id} has {size:.1} MiB and added {added:.1} MiB; {pause}"
    ))
}

/// The job's volumes with their data directories. Volumes whose data is elsewhere, such as on NFS, are
/// omitted.
async fn local_volumes(job: &Job) -> Result<Vec<(String, PathBuf)>, VolumeError> {
    let store = &job.store;
    let mut volumes = Vec::new();
    for volume in job.assignment().job.volumes {
        let found = store.find_readable(&volume).await?;
        let found = found.ok_or_else(|| VolumeError::permanent(format!("there is no volume {volume}")))?;
        if found.is_local {
            volumes.push((volume, found.live));
        }
    }
    match volumes.is_empty() {
        true => Err(VolumeError::permanent(
            "the volume has a driver or options that keep its data elsewhere",
        )),
        false => Ok(volumes),
    }
}

async fn writers(
    job: &Job,
    volumes: &[(String, PathBuf)],
) -> Result<Vec<ContainerInspectResponse>, VolumeError> {
    Ok(job
        .store
        .engine
        .writers(volumes.iter().map(|(_, live)| live.clone()).collect())
        .await?)
}

/// Runs the command of the label `skep.volume.backup-pre-hook` in each task that writes to the volumes.
///
/// The command is never killed, because its orphaned children would pass to the container's init process. If
/// that is PostgreSQL, it restarts when any child dies of a signal. A command that is still running is frozen
/// with its container, so the copy stays consistent.
async fn dump(job: &Job, volumes: &[(String, PathBuf)]) -> Result<(), VolumeError> {
    let commands = job.assignment().before;
    for container in writers(job, volumes).await? {
        let (Some(command), Some(id)) = (
            service_id(&container).and_then(|id| commands.get(id)),
            &container.id,
        ) else {
            continue;
        };
        job.report_step(&format!("running {PRE_BACKUP_COMMAND}"));
        let timed_out = |_| {
            VolumeError::permanent(format!(
                "{PRE_BACKUP_COMMAND} took more than {} h",
                DUMP_TIMEOUT.as_secs() / 3600
            ))
        };
        let (code, errors) = timeout(DUMP_TIMEOUT, job.store.engine.exec(id, command))
            .await
            .map_err(timed_out)??;
        if code != 0 {
            // The output may have a password. Alerts and the dashboard show only the error's first line.
            return Err(VolumeError::permanent(format!(
                "{PRE_BACKUP_COMMAND} ended with the exit code {code}\n{errors}"
            )));
        }
    }
    Ok(())
}

/// Copies the volumes into `dirs` as a consistent snapshot. Returns its time, and how long containers were
/// frozen.
async fn copy(
    job: &Job,
    volumes: &[(String, PathBuf)],
    dirs: &[VolumeDir],
) -> Result<(i64, Option<Duration>), VolumeError> {
    let options = Options {
        is_durable: false,
        ..Options::default()
    };
    let mut starts = Vec::new();
    let mut receivers = Vec::new();
    let mut counters = Vec::new();
    for ((volume, live), dir) in volumes.iter().zip(dirs) {
        let (near, far) = tokio::io::duplex(1 << 20);
        let (progress, counter) = watch::channel(Progress::default());
        let source_dir = in_place(|| transfer_path(volume, live))?;
        starts.push(TRANSFER.start_sender(near, source_dir, options, progress));
        receivers.push(TRANSFER.receive(far, dir.dir.clone(), options));
        counters.push(counter);
    }
    let sending = async {
        let mut senders = try_join_all(starts).await?;
        catch_up(&mut senders).await?;
        last_pass(job, volumes, senders).await
    };
    let counting = async {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            job.report_progress(counters.iter().map(|counter| counter.borrow().sent).sum());
        }
    };
    let (sent, received) = tokio::select! {
        both = async { tokio::join!(sending, join_all(receivers)) } => both,
        never = counting => never,
    };
    if received
        .iter()
        .any(|result| matches!(result, Err(Error::DiskFull { .. })))
    {
        return Err(VolumeError::permanent(
            "the node's disk has no space for the copy of the data that a backup needs while it runs",
        ));
    }
    let snapshot = sent?;
    received.into_iter().collect::<Result<(), Error>>()?;
    Ok(snapshot)
}

async fn last_pass(
    job: &Job,
    volumes: &[(String, PathBuf)],
    senders: Vec<Sender>,
) -> Result<(i64, Option<Duration>), VolumeError> {
    let containers = writers(job, volumes).await?;
    let checks = containers
        .iter()
        .filter_map(|container| container.config.as_ref()?.healthcheck.as_ref());
    let mut limit = checks
        .filter_map(max_safe_freeze)
        .fold(DEFAULT_MAX_PAUSE, Duration::min);
    let freezer_files = freezer_files_of(&containers)?;
    if let Ok(nanos @ 1..) = u64::try_from(job.assignment().max_pause) {
        limit = Duration::from_nanos(nanos);
    }
    let mut at = 0;
    let pass = async {
        // Read the backup's time only once the containers are frozen, because this freeze may first have to
        // wait for another freeze to end.
        at = job.context.clock.now();
        let passes: Vec<_> = senders.into_iter().map(Sender::finish).collect();
        match try_join_all(passes).await {
            Err(error @ Error::StillWritten { .. }) => Err(VolumeError::transient(error.to_string())),
            passes => ensure_complete(&passes?),
        }
    };
    if freezer_files.is_empty() {
        pass.await?;
        return Ok((at, None));
    }
    let pause = job.freezer.while_frozen(&freezer_files, limit, pass).await?;
    match pause {
        Some(pause) => Ok((at, Some(pause))),
        None => Err(VolumeError::permanent(format!(
            "the task was thawed before the last changes were copied. It may be frozen for {limit:?}: allow more with the label {MAX_PAUSE}"
        ))),
    }
}

/// Returns the longest freeze that cannot make a container unhealthy. Each health check fails while the
/// container is frozen. Docker's defaults are an interval of 30 s and 3 retries.
fn max_safe_freeze(check: &HealthConfig) -> Option<Duration> {
    let is_on = check.test.as_ref()?.first().is_some_and(|kind| kind != "NONE");
    let positive = |value: Option<i64>| {
        value
            .and_then(|value| u64::try_from(value).ok())
            .filter(|value| *value > 0)
    };
    let interval = positive(check.interval).unwrap_or(30_000_000_000);
    let retries = positive(check.retries).unwrap_or(3);
    is_on.then(|| Duration::from_nanos(interval.saturating_mul(retries - 1)).max(MIN_PAUSE_LIMIT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_is_too_short_for_all_retries_of_a_health_check() {
        let seconds = |word: &str, interval_s: i64, retries: i64| {
            let check = HealthConfig {
                test: Some(vec![word.to_string()]),
                interval: Some(interval_s * 1_000_000_000),
                retries: Some(retries),
                ..HealthConfig::default()
            };
            max_safe_freeze(&check).map(|time| time.as_secs())
        };
        let all = [
            seconds("CMD", 0, 0),
            seconds("CMD", 2, 3),
            seconds("CMD", 5, 1),
            seconds("NONE", 1, 1),
        ];
        assert_eq!(all, [Some(60), Some(4), Some(1), None]);
    }
}
