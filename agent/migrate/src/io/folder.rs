//! Reads the key file, the log and the snapshots from a manager's `/var/lib/docker/swarm`, or from a copy. Never writes.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::core::store::{File, Files};

const KEY_FILE: &str = "certificates/swarm-node.key";
const LOGS: &str = "raft/wal-v3-encrypted";
const SNAPSHOTS: &str = "raft/snap-v3-encrypted";

#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    #[error(
        "{0} has no {KEY_FILE}: it is not the folder /var/lib/docker/swarm of a node of Docker Swarm, nor a copy of it"
    )]
    NoSwarm(PathBuf),
    #[error("{0} has no log in {LOGS}: it is the folder of a worker. Only managers have the swarm's data")]
    Worker(PathBuf),
    #[error("read {0}")]
    Read(PathBuf, #[source] io::Error),
}

/// # Errors
/// The directory does not belong to a manager, or a file cannot be read.
pub fn read(folder: &Path) -> Result<Files, FolderError> {
    let path = folder.join(KEY_FILE);
    let key_file = fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => FolderError::NoSwarm(folder.to_path_buf()),
        _ => FolderError::Read(path, error),
    })?;
    // Read the logs first: a running manager deletes a log only after it has written the snapshot that replaces the log.
    let logs = files(&folder.join(LOGS), "wal")?;
    let snapshots = files(&folder.join(SNAPSHOTS), "snap")?;
    if logs.is_empty() && snapshots.is_empty() {
        return Err(FolderError::Worker(folder.to_path_buf()));
    }
    Ok(Files {
        key_file,
        logs,
        snapshots,
    })
}

/// Reads the files with this extension, sorted by name. etcd's names sort from oldest to newest.
fn files(folder: &Path, extension: &str) -> Result<Vec<File>, FolderError> {
    let unread = |error| FolderError::Read(folder.to_path_buf(), error);
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(unread)?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.map_err(unread)?;
        let path = entry.path();
        if path.extension().is_some_and(|own| own == extension) {
            files.push(File {
                name: entry.file_name().to_string_lossy().into_owned(),
                bytes: fs::read(&path).map_err(|error| FolderError::Read(path, error))?,
            });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
