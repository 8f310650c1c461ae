//! Opens a manager's Raft store: keys, log and snapshot. Distinguishes a damaged store from one that cannot
//! be opened for another reason, such as a full disk.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::ConfigError;
use openraft::errors::{InitializeError, RaftError};
use redb::DatabaseError;
use skep_common::disk;
use skep_model::NodeId;

use super::high_water_mark::HighWaterMark;
use super::log::{LogError, LogStore, RECOVERY_HINT};
use super::state_machine::{MachineError, StateMachine};
use super::store_encryption::{SealError, Sealer};
use super::types::*;
use crate::ca::UnlockKey;

/// Name of the file with the data keys, in a member's directory.
pub const KEY_FILE: &str = "raft.key";
/// Name of the file with the log and the vote.
pub const LOG_FILE: &str = "raft.redb";
pub(super) const SNAPSHOT_FILE: &str = "raft.snapshot";

#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error(transparent)]
    Seal(#[from] SealError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Machine(#[from] MachineError),
    #[error("the Raft store in {path} is damaged. {}", RECOVERY_HINT)]
    Damaged { path: PathBuf, source: Box<GroupError> },
    #[error("write the restored Raft store")]
    Seed(#[source] std::io::Error),
    #[error("start the Raft thread")]
    Thread(#[source] std::io::Error),
    #[error("configure Raft")]
    Config(#[source] Box<ConfigError>),
    #[error("the Raft core does not run")]
    Stopped(#[source] Box<RaftError<TypeConfig, ConfigError>>),
    #[error("initialize the Raft group")]
    Initialize(#[source] Box<RaftError<TypeConfig, InitializeError<TypeConfig>>>),
    #[error("the task that opens the Raft log failed")]
    Task(#[source] tokio::task::JoinError),
}

/// Options for opening a member's store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The highest feature level that this manager supports.
    pub newest_level: u32,
    /// Whether a missing log is an error.
    pub must_exist: bool,
    /// The key that unlocks the data keys if autolock is on.
    pub unlock: Option<UnlockKey>,
    /// If set, this member continues as the only member, at this `host:port` (`--force-new-cluster`).
    pub force_new_cluster_addr: Option<String>,
}

impl StoreOptions {
    /// Returns the options for a new manager.
    pub fn new(newest_level: u32) -> StoreOptions {
        StoreOptions {
            newest_level,
            must_exist: false,
            unlock: None,
            force_new_cluster_addr: None,
        }
    }

    /// Opens the store in `directory`. Fails if the store is locked, damaged or not complete.
    pub(crate) async fn open(
        self,
        directory: &Path,
        cluster_id: &str,
        node_id: &NodeId,
        raft_id: u64,
    ) -> Result<OpenedStore, GroupError> {
        let directory = directory.to_path_buf();
        let cluster_id = cluster_id.to_string();
        let local_id = node_id.clone();
        let store_dir = directory.clone();
        let opening = move || -> Result<OpenedStore, GroupError> {
            let unlock = self.unlock.as_ref();
            let keys = directory.join(KEY_FILE);
            let path = directory.join(LOG_FILE);
            if (self.must_exist || self.force_new_cluster_addr.is_some()) && !disk::exists(&keys) {
                return Err(LogError::Missing { path: keys }.into());
            }
            let sealer = Arc::new(Sealer::open(&keys, &cluster_id, &local_id, unlock)?);
            let log = match &self.force_new_cluster_addr {
                Some(_) => LogStore::open_released(&path, &sealer)?,
                None => LogStore::open(&path, sealer.clone(), self.must_exist)?,
            };
            let snapshot = directory.join(SNAPSHOT_FILE);
            let machine = StateMachine::open(&snapshot, sealer, self.newest_level, log.halt())?;
            let snapshot_end = machine.snapshot_end();
            if log.purged() > snapshot_end {
                return Err(LogError::Missing { path: snapshot }.into());
            }
            if let Some(snapshot_end) = snapshot_end {
                log.catch_up_with(snapshot_end)?;
            }
            let high_water_mark =
                HighWaterMark::open(&directory, raft_id, self.force_new_cluster_addr.is_some());
            if let Some(address) = self.force_new_cluster_addr {
                let member = Member {
                    node_id: local_id,
                    address,
                };
                log.force_single_member(raft_id, member)?;
            }
            if let Some(vote) = high_water_mark.vote() {
                log.restore_vote(vote)?;
            }
            Ok((log, machine, high_water_mark))
        };
        let opened = tokio::task::spawn_blocking(opening).await;
        let opened = opened.map_err(GroupError::Task).flatten();
        opened.map_err(|error| {
            if !is_corruption(&error) {
                return error;
            }
            GroupError::Damaged {
                path: store_dir,
                source: Box::new(error),
            }
        })
    }
}

type OpenedStore = (LogStore, StateMachine, HighWaterMark);

/// Whether `error` means that the store is damaged.
fn is_corruption(error: &GroupError) -> bool {
    match error {
        GroupError::Seal(error)
        | GroupError::Log(LogError::Seal(error))
        | GroupError::Machine(MachineError::Seal(error)) => {
            matches!(error, SealError::MalformedKeys { .. } | SealError::Damaged { .. })
        }
        GroupError::Log(error) => match error {
            LogError::Open { source, .. } => match source {
                DatabaseError::Storage(redb::StorageError::Corrupted(_)) => true,
                DatabaseError::Storage(redb::StorageError::Io(error)) => is_malformed_file(error),
                _ => false,
            },
            LogError::Database { source, .. } => match &**source {
                redb::Error::Corrupted(_) => true,
                redb::Error::Io(error) => is_malformed_file(error),
                _ => false,
            },
            LogError::Gap { .. } | LogError::Decode { .. } => true,
            _ => false,
        },
        GroupError::Machine(error) => matches!(error, MachineError::Record(_) | MachineError::State(_)),
        // On a damaged file, a debug build of redb panics instead of returning an error.
        GroupError::Task(error) => error.is_panic(),
        _ => false,
    }
}

/// Whether this is one of the errors that redb returns for a file with a wrong header or length.
fn is_malformed_file(error: &std::io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
}

#[cfg(test)]
mod tests;
