//! Keeps backups of the swarm's own state beside the repository, and reads them for `skep restore`.
//! `control/orchestrator/src/swarm_backup.rs` has the rules.
//!
//! Workers may write to the repository, but lack the backup key. So they can neither read nor forge these files.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use serde::de::DeserializeOwned;
use skep_common::blocking::blocking;
use skep_common::timer_grid;
use skep_host::error_format::chain;
use skep_manager::Manager;
use skep_model::{NodeId, RepositoryAssignment, SECOND, Timestamp, feature_level};
use skep_orchestrator::backup_file::{Backup, BackupError, BackupKey, DIRECTORY, FILE_NAME_FORMAT};
use skep_orchestrator::state::ClusterState;
use skep_orchestrator::swarm_backup::{INTERVAL, Status, fingerprint, outdated};
use skep_storage::backups::Work;
use tokio::time::sleep;

use super::worker_client::run_worker;

const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after an upload, which limits their number in a busy swarm.
const PAUSE: Duration = Duration::from_secs(55);
const MAX_ERROR_CHARS: usize = 300;

/// Uploads the state daily and after changes. Runs on the leader, and never returns.
pub async fn upload_changes(manager: Arc<Manager>, node_id: NodeId) {
    // The index and the fingerprint of the newest state that the repository has.
    let mut saved = None;
    loop {
        timer_grid::sleep(POLL_INTERVAL).await;
        let state = manager.state().borrow().clone();
        let Some(repository) = &state.backup_repository else {
            continue;
        };
        let Some(mut status) = Status::read(&state) else {
            continue;
        };
        let current = match saved {
            Some((index, known)) if index == state.index => known,
            _ => fingerprint(&state),
        };
        let now = manager.now();
        let is_recent = (0..INTERVAL).contains(&now.saturating_sub(status.saved_at));
        if is_recent && saved.is_some_and(|(_, known)| known == current) {
            saved = Some((state.index, current));
            continue;
        }
        let backup = Backup {
            created_at: now,
            node_id: node_id.clone(),
            state: ClusterState::clone(&state),
        };
        let before = status.clone();
        match upload(&repository.config, backup).await {
            Ok(()) => {
                saved = Some((state.index, current));
                (status.saved_at, status.error) = (now, String::new());
            }
            Err(error) => status.error = format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect(),
        }
        if let Some(change) = status.store(&state).filter(|_| status != before)
            && let Err(error) = manager.propose_as_leader(change).await
        {
            tracing::info!(error = %chain(&error), "cannot record the backup of the swarm");
            saved = None;
        }
        sleep(PAUSE).await;
    }
}

async fn upload(repository: &RepositoryAssignment, backup: Backup) -> anyhow::Result<()> {
    let key = BackupKey::from_state(&backup.state)?.context("the swarm has no backup key")?;
    let (dir, now) = (key.directory(), backup.created_at / SECOND * SECOND);
    let mut times = list(repository, &dir).await?;
    times.insert(now);
    let file = blocking(move || backup.seal(&key, rand::random()).map(hex::encode)).await?;
    let write = Work::WriteFile {
        name: path(&dir, now),
        content: file,
        outdated: Vec::from_iter(outdated(&times, now).into_iter().map(|time| path(&dir, time))),
    };
    work(repository, write).await
}

/// Returns the newest intact backup that the key opens, and its file. Calls `skip` for each newer file.
///
/// # Errors
/// The repository cannot be read, has no such backup, or this version cannot read the backup.
pub async fn download(
    repository: &RepositoryAssignment,
    key: &BackupKey,
    skip: impl Fn(&str),
) -> anyhow::Result<(Backup, Vec<u8>)> {
    let dir = key.directory();
    for time in list(repository, &dir).await?.into_iter().rev() {
        let name = path(&dir, time);
        let content: Option<String> = work(repository, Work::ReadFile { name: name.clone() }).await?;
        let file = hex::decode(content.unwrap_or_default())?;
        match Backup::open(&file, key, feature_level::LATEST) {
            // The name is not authenticated, so an old backup could have been copied to it.
            Ok(backup) if backup.created_at / SECOND == time / SECOND => return Ok((backup, file)),
            Err(error @ (BackupError::UnsupportedLevel { .. } | BackupError::State(_))) => {
                return Err(error).context(name);
            }
            Ok(_) => skip(&format!("{name}: it is a copy of another backup")),
            Err(error) => skip(&format!("{name}: {error}")),
        }
    }
    bail!(
        "{} has no backup of a swarm with this key. Check both. A swarm saves itself there only after 'skep backup --confirm-key'",
        repository.location
    )
}

/// Returns the time of the newest backup that has another key, if that is newer than all with this key. It may
/// belong to another swarm.
///
/// # Errors
/// The repository cannot be read.
pub async fn newer_with_other_key(
    repository: &RepositoryAssignment,
    key: &BackupKey,
) -> anyhow::Result<Option<Timestamp>> {
    let own = list(repository, &key.directory()).await?.pop_last();
    let newest = list(repository, DIRECTORY).await?.pop_last();
    Ok(newest.filter(|_| newest > own))
}

/// Returns the backups of volumes, oldest first.
///
/// # Errors
/// The repository cannot be read.
pub async fn volume_backups(
    repository: &RepositoryAssignment,
) -> anyhow::Result<Vec<skep_storage::backups::Backup>> {
    work(repository, Work::List).await
}

fn path(dir: &str, time: Timestamp) -> String {
    let time = jiff::Timestamp::from_nanosecond(time.into()).unwrap_or_default();
    format!("{dir}/{}", time.strftime(FILE_NAME_FORMAT))
}

/// Returns the times of the backups in `dir`.
async fn list(repository: &RepositoryAssignment, dir: &str) -> anyhow::Result<BTreeSet<Timestamp>> {
    let names: Vec<String> = work(repository, Work::ListFiles { dir: dir.to_string() }).await?;
    let time = |name: &String| {
        let time = DateTime::strptime(FILE_NAME_FORMAT, name).ok()?;
        TimeZone::UTC
            .to_timestamp(time)
            .ok()?
            .as_second()
            .checked_mul(SECOND)
    };
    Ok(names.iter().filter_map(time).collect())
}

async fn work<T: DeserializeOwned>(repository: &RepositoryAssignment, work: Work) -> anyhow::Result<T> {
    Ok(run_worker(repository, work, |_| ()).await?)
}
