//! Opens a manager's Raft store: keys, log and snapshot. Distinguishes a damaged store from one that cannot be opened for another
//! reason, such as a full disk.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::ConfigError;
use openraft::error::RaftError;
use redb::DatabaseError;
use skep_common::disk;

use super::hearing::Hearing;
use super::log::{LogError, LogStore, WAY_BACK};
use super::machine::{Machine, MachineError};
use super::past::Past;
use super::seal::{SealError, Sealer};
use super::types::*;
use crate::ca::UnlockKey;

/// Name of the file with the data keys, in a member's directory.
pub const KEYS: &str = "raft.key";
/// Name of the file with the log and the vote.
pub const LOG: &str = "raft.redb";
pub(super) const SNAPSHOT: &str = "raft.snapshot";

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error("the Raft store in {path} is damaged. {}", WAY_BACK)]
    Damaged { path: PathBuf, source: Box<GroupError> },
    #[error("write the restored Raft store")]
    Seed(#[source] Box<StorageError>),
    #[error("configure Raft")]
    Config(#[source] Box<ConfigError>),
    #[error("the Raft core does not run")]
    Stopped(#[source] Box<openraft::error::Fatal<u64>>),
    #[error("initialize the Raft group")]
    Found(#[source] Box<RaftError<u64, openraft::error::InitializeError<u64, Member>>>),
    #[error("the task that opens the Raft log failed")]
    Task(#[source] tokio::task::JoinError),
}

/// Options for opening a member's store.
#[derive(Clone, Debug)]
pub struct Store {
    /// The highest cluster version that this manager supports ([`skep_swarm::core::level`]).
    pub newest_level: u32,
    /// Whether a missing log is an error.
    pub must_exist: bool,
    /// The key that unlocks the data keys if autolock is on.
    pub unlock: Option<UnlockKey>,
    /// If set, this member continues as the only member, at this `host:port` (`--force-new-cluster`).
    pub alone_at: Option<String>,
}

impl Store {
    /// Returns the options for a new manager.
    pub fn new(newest_level: u32) -> Store {
        Store {
            newest_level,
            must_exist: false,
            unlock: None,
            alone_at: None,
        }
    }

    /// Opens the store in `directory`. Fails if the store is locked, damaged or not complete.
    pub(crate) async fn open(
        self,
        directory: &Path,
        cluster_id: &str,
        node_id: &str,
        raft_id: u64,
    ) -> Result<Opened, GroupError> {
        let (directory, cluster_id, own) = (
            directory.to_path_buf(),
            cluster_id.to_string(),
            node_id.to_string(),
        );
        let whole = directory.clone();
        let opening = move || -> Result<Opened, GroupError> {
            let unlock = self.unlock.as_ref();
            let (keys, path) = (directory.join(KEYS), directory.join(LOG));
            if (self.must_exist || self.alone_at.is_some()) && !disk::exists(&keys) {
                return Err(LogError::Missing { path: keys }.into());
            }
            let sealer = Arc::new(Sealer::open(&keys, &cluster_id, &own, unlock)?);
            let mut log = match &self.alone_at {
                Some(_) => LogStore::open_released(&path, &sealer)?,
                None => LogStore::open(&path, sealer.clone(), self.must_exist)?,
            };
            let snapshot = directory.join(SNAPSHOT);
            let machine = Machine::open(&snapshot, sealer, self.newest_level, log.halt())?;
            let snapshot_end = *machine.snapshot_end().borrow();
            if log.purged()? > snapshot_end {
                return Err(LogError::Missing { path: snapshot }.into());
            }
            if let Some(snapshot_end) = snapshot_end {
                log.catch_up_with(snapshot_end)?;
            }
            log.purge_behind(machine.snapshot_end());
            let past = Past::open(&directory, raft_id, self.alone_at.is_some());
            if let Some(address) = self.alone_at {
                let member = Member {
                    node_id: own,
                    address,
                };
                log.go_on_alone(raft_id, member)?;
            }
            log.step_down(raft_id, past.vote())?;
            let hearing = Hearing::after_start(log.vote()?);
            Ok((log, machine, past, hearing))
        };
        let opened = tokio::task::spawn_blocking(opening).await;
        let opened = opened.map_err(GroupError::Task).flatten();
        opened.map_err(|error| explain(&whole, error))
    }
}

type Opened = (LogStore, Machine, Past, Hearing);

/// Wraps `error` in [`GroupError::Damaged`] if it means that the store in `directory` is damaged.
fn explain(directory: &Path, error: GroupError) -> GroupError {
    if is_damage(&error) {
        GroupError::Damaged {
            path: directory.to_path_buf(),
            source: Box::new(error),
        }
    } else {
        error
    }
}

fn is_damage(error: &GroupError) -> bool {
    match error {
        GroupError::Seal(error)
        | GroupError::Log(LogError::Seal(error))
        | GroupError::Machine(MachineError::Seal(error)) => {
            matches!(error, SealError::MalformedKeys { .. } | SealError::Damaged { .. })
        }
        GroupError::Log(error) => match error {
            LogError::Open { source, .. } => match source {
                DatabaseError::Storage(redb::StorageError::Corrupted(_)) => true,
                DatabaseError::Storage(redb::StorageError::Io(error)) => is_cut(error),
                _ => false,
            },
            LogError::Database { source, .. } => match &**source {
                redb::Error::Corrupted(_) => true,
                redb::Error::Io(error) => is_cut(error),
                _ => false,
            },
            LogError::Hole { .. } | LogError::Decode { .. } => true,
            _ => false,
        },
        GroupError::Machine(error) => matches!(error, MachineError::Record(_) | MachineError::State(_)),
        // A debug build of redb panics where others return an error.
        GroupError::Task(error) => error.is_panic(),
        _ => false,
    }
}

/// redb returns these errors for a file with a wrong header or length.
fn is_cut(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests;
