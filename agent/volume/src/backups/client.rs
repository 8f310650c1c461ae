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
use skep_model::RepositoryAssignment;
use skep_storage::backups::{Backup, VolumeDir};
use skep_storage::worker::{Process, Response};
use tokio::time::timeout;

use crate::error::VolumeError;
use crate::process::volume_command;

/// Max time without progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// The work of the backup process. The comment of each variant describes its response.
#[derive(Serialize, Deserialize)]
pub enum Work {
    /// Whether there is a repository.
    Exists,
    /// The master key, and whether files may be removed. With a password, a missing repository is created.
    Connect { password: Option<String> },
    /// An empty response.
    AddPassword { password: String },
    /// All backups.
    List,
    /// The new backup.
    Save { backup: Backup, dirs: Vec<VolumeDir> },
    /// An empty response.
    Fetch { id: String, dirs: Vec<VolumeDir> },
    /// The number of backups that were removed, or `None` if the key may not remove files.
    Prune {
        swarm: String,
        now: i64,
        keep: Vec<String>,
    },
}

/// The only line of the worker's input. The worker exits when its input ends.
#[derive(Serialize, Deserialize)]
pub struct WorkRequest {
    /// An encoded [`RepositoryAssignment`].
    pub repository: Vec<u8>,
    pub work: Work,
}

/// Dropping the future kills the worker.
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
