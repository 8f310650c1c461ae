//! Starts the process that works on the repository (`worker.rs`), and defines the protocol between it and the
//! agent.
//!
//! The work needs a lot of memory, cannot be cancelled, and may hang on a dead NFS server. A separate process
//! isolates the agent from that. Secrets are passed through a socket, because other users can read a command
//! line.

use std::time::Duration;

use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use skep_model::{ClusterId, RepositoryAssignment};
use skep_storage::backups::{Backup, VolumeDir};
use skep_storage::worker::{Process, Response};
use tokio::time::timeout;

use crate::error::VolumeError;
use crate::process::volume_command;

/// The worker fails if it makes no progress for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// An operation for the backup worker process.
#[derive(Serialize, Deserialize)]
pub enum Work {
    /// Checks whether the repository exists.
    Exists,
    /// Checks whether the master key opens the repository.
    CheckKey,
    /// Opens the repository. Returns the master key, and whether the storage allows removing files. With a
    /// password, a missing repository is created.
    Connect { password: Option<String> },
    /// Adds a password to the repository.
    AddPassword { password: String },
    /// Returns all backups.
    List,
    /// Stores the directories, and returns the new backup.
    Save { backup: Backup, dirs: Vec<VolumeDir> },
    /// Restores a backup into the directories.
    Fetch { id: String, dirs: Vec<VolumeDir> },
    /// Removes old backups. Returns their number, or `None` if the storage credentials do not allow removing
    /// files.
    Prune {
        swarm: ClusterId,
        now: i64,
        keep: Vec<String>,
    },
}

/// The request for a backup worker, sent as the only line of its input. The worker exits when its input ends.
#[derive(Serialize, Deserialize)]
pub struct WorkRequest {
    /// An encoded [`RepositoryAssignment`].
    pub repository: Vec<u8>,
    pub work: Work,
}

/// Runs `work` in a worker process, and returns its response. Dropping the future kills the worker.
pub async fn run_worker<T: DeserializeOwned>(
    repository: &RepositoryAssignment,
    work: Work,
    progress: impl Fn(u64),
) -> Result<T, VolumeError> {
    let mut command = volume_command("work");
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
