//! Reads the key file, the log and the snapshots from a manager's `/var/lib/docker/swarm`, or from a copy.
//! Never writes.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::core::swarmkit_store::{File, Files};

const KEY_FILE: &str = "certificates/swarm-node.key";
const WAL_DIR: &str = "raft/wal-v3-encrypted";
const SNAPSHOT_DIR: &str = "raft/snap-v3-encrypted";

#[derive(Debug, thiserror::Error)]
pub enum SwarmDirError {
    #[error(
        "{0} has no {KEY_FILE}: it is not the directory /var/lib/docker/swarm of a node of Docker Swarm, nor a copy of it"
    )]
    NoSwarm(PathBuf),
    #[error(
        "{0} has no log in {WAL_DIR}: it is the directory of a worker. Only managers have the swarm's data"
    )]
    Worker(PathBuf),
    #[error("read {0}")]
    Read(PathBuf, #[source] io::Error),
}

/// # Errors
/// The directory does not belong to a manager, or a file cannot be read.
pub fn read(dir: &Path) -> Result<Files, SwarmDirError> {
    let path = dir.join(KEY_FILE);
    let key_file = fs::read(&path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => SwarmDirError::NoSwarm(dir.to_path_buf()),
        _ => SwarmDirError::Read(path, error),
    })?;
    // Read the logs first: a running manager deletes a log only after it has written the snapshot that
    // replaces the log.
    let logs = read_files(&dir.join(WAL_DIR), "wal")?;
    let snapshots = read_files(&dir.join(SNAPSHOT_DIR), "snap")?;
    if logs.is_empty() && snapshots.is_empty() {
        return Err(SwarmDirError::Worker(dir.to_path_buf()));
    }
    Ok(Files {
        key_file,
        logs,
        snapshots,
    })
}

/// Reads the files with this extension, sorted by name. etcd's names sort from oldest to newest.
fn read_files(dir: &Path, extension: &str) -> Result<Vec<File>, SwarmDirError> {
    let read_error = |error| SwarmDirError::Read(dir.to_path_buf(), error);
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(read_error)?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry.map_err(read_error)?;
        let path = entry.path();
        if path.extension().is_some_and(|actual| actual == extension) {
            files.push(File {
                name: entry.file_name().to_string_lossy().into_owned(),
                bytes: fs::read(&path).map_err(|error| SwarmDirError::Read(path, error))?,
            });
        }
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(files)
}
