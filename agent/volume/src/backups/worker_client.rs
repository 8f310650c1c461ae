//! Starts the process that works on the repository (`agent/volume-worker/src/backup_worker.rs`).
//!
//! The work needs a lot of memory, cannot be cancelled, and may hang on a dead NFS server. A separate process
//! isolates the agent from that. Secrets are passed through a socket, because other users can read a command
//! line.

use std::time::Duration;

use prost::Message;
use serde::de::DeserializeOwned;
use skep_model::RepositoryAssignment;
use skep_storage::backups::{Work, WorkRequest};
use skep_storage::worker::{Process, Response};
use tokio::time::timeout;

use crate::error::VolumeError;
use crate::process::worker_command;

/// The worker fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Runs `work` in a worker process, and returns its response. Dropping the future kills the worker.
pub async fn run_worker<T: DeserializeOwned>(
    repository: &RepositoryAssignment,
    work: Work,
    progress: impl Fn(u64),
) -> Result<T, VolumeError> {
    let mut command = worker_command("backup")?;
    command.kill_on_drop(true);
    let mut process = Process::spawn(command, tokio::io::empty())?;
    process
        .send(WorkRequest {
            repository: repository.encode_to_vec(),
            work,
        })
        .await?;
    let stalled = |_| {
        let minutes = STALL_TIMEOUT.as_secs() / 60;
        VolumeError::permanent(format!(
            "{} made no progress for {minutes} min",
            repository.location
        ))
    };
    loop {
        match timeout(STALL_TIMEOUT, process.receive())
            .await
            .map_err(stalled)??
        {
            Response::Progress(bytes) => progress(bytes),
            Response::Done(value) => return Ok(value),
        }
    }
}
