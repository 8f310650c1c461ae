//! Starts the process that works on the repository (`worker.rs`), and defines what the two say to each other.
//!
//! The work needs much memory, cannot be cancelled, and may hang on a dead NFS server. A process of its own keeps all that away from
//! the agent. The secrets reach it through a pipe, because other users can read a command line.

use std::process::Stdio;
use std::time::Duration;

use prost::Message;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use skep_swarm::model::RepositoryItem;
use skep_volume::backups::{Backup, Part};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

use crate::moves::fault::Fault;

/// The longest time in which the work may make no progress.
const SILENCE: Duration = Duration::from_secs(30 * 60);

/// The work of the backup process. The comment of each variant describes its answer.
#[derive(Serialize, Deserialize)]
pub enum Work {
    /// Whether there is a repository.
    Exists,
    /// The master key, and whether files may be removed. With a password, a missing repository is created.
    Connect { password: Option<String> },
    /// An empty answer.
    AddPassword { password: String },
    /// All backups.
    List,
    /// The new backup.
    Save { backup: Backup, parts: Vec<Part> },
    /// An empty answer.
    Fetch { id: String, parts: Vec<Part> },
    /// The number of backups that were removed, or `None` if the key may not remove files.
    Prune {
        swarm: String,
        now: i64,
        keep: Vec<String>,
    },
}

/// The only line of the worker's input. The worker exits when its input ends.
#[derive(Serialize, Deserialize)]
pub struct Order {
    /// An encoded [`RepositoryItem`].
    pub repository: Vec<u8>,
    pub work: Work,
}

/// A line of the worker's output.
#[derive(Serialize, Deserialize)]
pub enum Line {
    /// The work has advanced, and has handled this many bytes of files.
    Progress(u64),
    Done(Value),
    Failed(String),
}

/// A command for this program. `/proc/self/exe` refers to the running program, even if the program's file has been replaced.
pub fn own_command(subcommand: &str) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0("skep").args(["volume", subcommand]).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

/// Dropping the future ends the work.
pub async fn order<T: DeserializeOwned>(
    repository: &RepositoryItem,
    work: Work,
    progress: impl Fn(u64),
) -> Result<T, Fault> {
    let broken = |error: &dyn std::fmt::Display| Fault::lasting(format!("the process for backups: {error}"));
    let mut child = own_command("work")
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| broken(&error))?;
    let (Some(mut input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
        return Err(broken(&"it has no pipes"));
    };
    let order = json!(Order {
        repository: repository.encode_to_vec(),
        work
    })
    .to_string()
        + "\n";
    input
        .write_all(order.as_bytes())
        .await
        .map_err(|error| broken(&error))?;
    let mut lines = BufReader::new(output).lines();
    loop {
        let silent = |_| {
            Fault::lasting(format!(
                "{} made no progress for {} min",
                repository.location,
                SILENCE.as_secs() / 60
            ))
        };
        let Some(line) = timeout(SILENCE, lines.next_line())
            .await
            .map_err(silent)?
            .map_err(|error| broken(&error))?
        else {
            let status = child.wait().await.map_err(|error| broken(&error))?;
            return Err(broken(&format!("it ended without an answer ({status})")));
        };
        // An error of the parser could quote a secret.
        match serde_json::from_str(&line).map_err(|_| broken(&"its answer cannot be read"))? {
            Line::Progress(bytes) => progress(bytes),
            Line::Done(value) => {
                return serde_json::from_value(value).map_err(|_| broken(&"its answer cannot be read"));
            }
            Line::Failed(text) => return Err(Fault::lasting(text)),
        }
    }
}
