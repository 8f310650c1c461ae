//! Starts a volume job, such as a backup or a restore, and follows its progress. Also lists and
//! cancels jobs. The managers store each job, so it continues when the command exits.

use std::time::Duration;

use anyhow::{Context, bail};
use skep_common::time_format::format_time;
use skep_host::{say, say_error};
use skep_model::id::object_id;
use skep_model::{RecoveryPoint, StringEnum, VolumeJobId, VolumeJobKind};
use skep_volume::api::requests::{CancelJob, JobPhase, JobRow, ListJobs, Request, StartJob, VolumeLocation};
use tokio::time::{Instant, sleep};

use crate::commands::stats::format_bytes;
use crate::commands::tables::{relative_time, render_table};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a command waits for an unresponsive manager.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn request<R: Request>(request: R) -> anyhow::Result<R::Response> {
    let body = serde_json::to_vec(&request.into_body())?;
    skep_client::decode(&skep_client::post_long_running("/skep/volume-backups", body.into()).await?)
}

pub async fn fetch_all() -> anyhow::Result<Vec<JobRow>> {
    request(ListJobs).await
}

/// The source of the data for a restore or a test: a backup's id, or a standby's recovery point.
#[derive(Default)]
pub struct DataSource {
    pub backup: String,
    /// The time of that backup, in nanoseconds since 1970.
    pub backup_at: i64,
    pub recovery_point: Option<RecoveryPoint>,
}

/// Starts a job on the volumes of `location`, or on the repository if that is `None`. Waits for a running
/// backup of these volumes first, unless `detach` is set.
pub async fn run(
    kind: VolumeJobKind,
    location: Option<&VolumeLocation>,
    source: DataSource,
    detach: bool,
) -> anyhow::Result<()> {
    let volumes = location
        .map(|location| location.volumes.clone())
        .unwrap_or_default();
    let conflicts = |row: &JobRow| {
        row.is_open
            && location.is_some_and(|location| location.node == row.node)
            && row.volumes.iter().any(|volume| volumes.contains(volume))
    };
    let mut has_failed = false;
    let id = VolumeJobId::from(object_id(rand::random()));
    loop {
        let start = StartJob {
            id: id.clone(),
            kind: kind.into(),
            node_id: location.map(|location| location.node_id.clone()),
            volumes: volumes.clone(),
            backup: source.backup.clone(),
            backup_at: source.backup_at,
            recovery_point: source.recovery_point.clone(),
        };
        let Err(refusal) = request(start).await else { break };
        // The request failed, but perhaps only its response was lost. Look for the job in the list of jobs.
        let rows = match fetch_all().await {
            Ok(rows) => rows,
            // Both requests failed with the same error, so the job has not started. For example, this node is
            // not a manager.
            Err(error) if error.to_string() == refusal.to_string() => return Err(refusal),
            Err(_) => {
                return Err(refusal.context("the job may have started: 'skep volume job ls' shows its state"));
            }
        };
        if rows.iter().any(|row| row.id == id) {
            break;
        }
        match rows.into_iter().find(conflicts) {
            Some(row) if row.kind == VolumeJobKind::Backup && !detach => {
                say_error!("waiting for a backup that is under way");
                follow(&row.id).await?;
            }
            // No conflicting job is listed. It may have ended just after the refusal, so retry once.
            None if !std::mem::replace(&mut has_failed, true) => {}
            _ => return Err(refusal),
        }
    }
    let hint = "'skep volume job ls' shows its progress, and 'skep volume job cancel' ends it.";
    if detach {
        say!("The job has started. {hint}");
        return Ok(());
    }
    let row = tokio::select! {
        row = follow(&id) => row?,
        Ok(()) = tokio::signal::ctrl_c() => bail!("the job continues without this command. {hint}"),
    };
    if row.phase != JobPhase::Done {
        bail!(
            "the {} on {} failed: {}",
            row.kind.as_str(),
            row.node,
            row.status.error
        );
    }
    say!("{}: {}", subject(&row), row.status.text);
    Ok(())
}

/// Shows a job's progress until it has ended. The job outlives a restart of this agent and the election of a
/// new leader.
async fn follow(id: &VolumeJobId) -> anyhow::Result<JobRow> {
    let mut last_line = String::new();
    let mut last_contact_at = Instant::now();
    loop {
        let line = match fetch_all().await {
            Ok(rows) => {
                let row = rows
                    .into_iter()
                    .find(|row| row.id == *id)
                    .context("the managers have forgotten the job")?;
                if !row.is_open {
                    return Ok(row);
                }
                last_contact_at = Instant::now();
                format!("{}: {}", subject(&row), progress(&row))
            }
            Err(error) if last_contact_at.elapsed() > WAIT_TIMEOUT => {
                return Err(
                    error.context("the job may still be running: 'skep volume job ls' shows its state")
                );
            }
            Err(error) => format!("waiting for the managers: {error:#}"),
        };
        if line != last_line {
            say_error!("{line}");
            last_line = line;
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn subject(row: &JobRow) -> String {
    match row.volumes.is_empty() {
        true => row.node.clone(),
        false => row.volumes.join(", "),
    }
}

fn progress(row: &JobRow) -> String {
    let status = &row.status;
    match (row.phase, status.text.as_str(), status.done_bytes) {
        _ if !status.error.is_empty() => status.error.lines().next().unwrap_or_default().to_string(),
        (JobPhase::Waiting, ..) => "waiting for an earlier job".to_string(),
        (_, "", _) => format!("waiting for {}", row.node),
        (_, text, 0) => text.to_string(),
        (_, text, done) => format!("{text} ({})", format_bytes(done)),
    }
}

/// Returns `None` if there are no rows.
pub fn format_jobs(rows: Vec<JobRow>) -> Option<String> {
    let rows = rows.into_iter().map(|row| {
        let details = progress(&row);
        [
            relative_time(&format_time(row.created_at)),
            row.kind.as_str().to_string(),
            row.node,
            row.volumes.join(", "),
            row.phase.to_string(),
            details,
        ]
    });
    render_table(&["STARTED", "JOB", "NODE", "VOLUMES", "STATE", "DETAILS"], rows)
}

/// Cancels the unfinished jobs of `volume`, or of all volumes if it is `None`. Returns whether there were
/// any.
pub async fn cancel(volume: Option<&str>) -> anyhow::Result<bool> {
    let mut rows = fetch_all().await?;
    rows.retain(|row| {
        row.is_open && volume.is_none_or(|volume| row.volumes.iter().any(|name| name == volume))
    });
    // Cancel waiting jobs first. Otherwise one of them would start when the job before it is cancelled.
    for row in rows.iter().rev() {
        request(CancelJob(row.id.clone())).await?;
        say!("cancelled: the {} of {}", row.kind.as_str(), subject(row));
    }
    Ok(!rows.is_empty())
}
