//! The requests to a backup worker. The worker has the same version as its parent, so they have no version.

use serde::{Deserialize, Serialize};

use super::backup_metadata::{Backup, VolumeDir};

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
        swarm: String,
        now: i64,
        keep: Vec<String>,
    },
    /// Returns the names of the files in a directory beside the repository. This and the following operations
    /// need no master key.
    ListFiles { dir: String },
    /// Returns a file in hexadecimal, or `None` if it is missing.
    ReadFile { name: String },
    /// Writes a file, and then removes others if the storage credentials allow that.
    WriteFile {
        name: String,
        /// In hexadecimal.
        content: String,
        outdated: Vec<String>,
    },
}

/// The request for a backup worker, sent as the only line of its input. The worker exits when its input ends.
#[derive(Serialize, Deserialize)]
pub struct WorkRequest {
    /// An encoded `skep_model::RepositoryAssignment`.
    pub repository: Vec<u8>,
    pub work: Work,
}
