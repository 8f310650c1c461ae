//! The files that the agent and the watchdog share. The agent writes the config. The watchdog writes which
//! epoch of each lease it enforces (has *armed*). Both files survive a reboot. A watchdog exits when it reads
//! the config of a newer agent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use skep_common::{FileContext, FileError, disk, if_found};
use skep_model::{LeaseAssignment, LeaseId};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct WatchdogConfig {
    /// The agent's version of Skep.
    pub version: String,
    pub engine_socket: PathBuf,
    /// The config for each lease, by the lease's id.
    pub leases: BTreeMap<LeaseId, LeaseConfig>,
}

impl WatchdogConfig {
    pub fn for_current_version(engine_socket: &Path) -> WatchdogConfig {
        WatchdogConfig {
            version: skep_common::version::get().to_string(),
            engine_socket: engine_socket.to_path_buf(),
            leases: BTreeMap::new(),
        }
    }
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LeaseConfig {
    pub assignment: LeaseAssignment,
    /// The directories of the lease's volumes. A task that may write to them needs the lease.
    pub dirs: Vec<PathBuf>,
}

/// Maps each lease's id to an epoch.
pub type Epochs = BTreeMap<LeaseId, u64>;

/// The watchdog's state, which the agent and the next watchdog read. A reboot removes the file.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WatchdogState {
    /// The freezer files of each lease's containers.
    pub freezer_files: BTreeMap<LeaseId, Vec<PathBuf>>,
    /// The freezer files of the cgroups that the watchdog has frozen.
    pub frozen: BTreeSet<PathBuf>,
    /// The leases that have expired, or are about to expire.
    pub expiring: Epochs,
}

/// The files that the agent and the watchdog share. All methods block.
#[derive(Clone)]
pub struct Files {
    config: PathBuf,
    armed: PathBuf,
    lock: PathBuf,
    state: PathBuf,
}

impl Files {
    pub fn new(state_dir: &Path, run_dir: &Path) -> Files {
        Files {
            config: state_dir.join("leases.json"),
            armed: state_dir.join("leases-armed.json"),
            lock: run_dir.join("watchdog.lock"),
            state: run_dir.join("watchdog.json"),
        }
    }

    pub fn config(&self) -> Result<WatchdogConfig, FileError> {
        read(&self.config)
    }

    pub fn write_config(&self, config: &WatchdogConfig) -> Result<(), FileError> {
        write(&self.config, config)
    }

    pub fn armed(&self) -> Result<Epochs, FileError> {
        read(&self.armed)
    }

    pub fn write_armed(&self, armed: &Epochs) -> Result<(), FileError> {
        write(&self.armed, armed)
    }

    pub fn state(&self) -> Result<WatchdogState, FileError> {
        read(&self.state)
    }

    /// Writes the state without fsync.
    pub fn write_state(&self, state: &WatchdogState) -> Result<(), FileError> {
        let bytes = serde_json::to_vec(state).map_err(io::Error::other);
        bytes
            .and_then(|bytes| disk::replace_unsynced(&self.state, &bytes))
            .on_file("write", &self.state)
    }

    /// Tries to take the lock that the watchdog holds while it runs. Returns `None` if a watchdog has it.
    pub fn lock(&self) -> Result<Option<File>, FileError> {
        let file = File::create(&self.lock).on_file("create", &self.lock)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(file)),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error).on_file("lock", &self.lock),
        }
    }
}

/// Reads a JSON file. A missing file yields the default value.
pub fn read<T: DeserializeOwned + Default>(path: &Path) -> Result<T, FileError> {
    let bytes = if_found(disk::read(path)).on_file("read", path)?;
    // Drop the parser's error, because it could quote a secret key.
    let parse = |bytes: Vec<u8>| {
        serde_json::from_slice(&bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))
    };
    bytes
        .map_or_else(|| Ok(T::default()), parse)
        .on_file("read", path)
}

/// Writes a JSON file atomically, and syncs it to disk.
pub fn write(path: &Path, value: &impl Serialize) -> Result<(), FileError> {
    let bytes = serde_json::to_vec(value).map_err(io::Error::other);
    bytes
        .and_then(|bytes| disk::replace(path, &bytes))
        .on_file("write", path)
}
