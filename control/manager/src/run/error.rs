//! The errors that occur when a node creates, joins or restores a swarm, reads its files, or starts its
//! manager.

use std::path::PathBuf;

use skep_common::FileError;

use super::membership_step::Step;
use crate::ca::{AuthorityError, IdentityError};
use crate::raft::propose::ControlError;
use crate::raft::store::GroupError;
use crate::raft::store_encryption::SealError;
use crate::rpc::client::ClientError;
use crate::server::ServerError;

/// The advice appended to every error about a missing or damaged swarm file.
pub const RECOVERY_HINT: &str = "Nothing was changed. Put the file back from a backup, or give up what this node has of its swarm with `docker swarm leave --force`";

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{path} does not decode")]
    Decode {
        path: PathBuf,
        source: serde_json::Error,
    },
    #[error(
        "{path} was written by an incompatible build of Skep. Nothing was changed. To keep this node in its swarm, install that build \
         again. docs/guides/upgrade.md explains how to move to this build"
    )]
    Incompatible { path: PathBuf },
    #[error(
        "{missing} is missing, but {found} is there: this node was in a swarm. {}",
        RECOVERY_HINT
    )]
    Missing { missing: PathBuf, found: PathBuf },
    #[error("a `{}` of this node was cut short: run it again", step.command())]
    Unfinished { step: Step },
    #[error("this node is part of a swarm already")]
    AlreadyMember,
    /// The unlock key is missing or wrong.
    #[error("the stored state of this node is locked")]
    Locked,
    #[error("the swarm's unlock key")]
    UnlockKey(#[source] crate::ca::InvalidKey),
    #[error(transparent)]
    Backup(#[from] skep_orchestrator::backup_file::BackupError),
    #[error(
        "a manager of this swarm still runs at {address}, and a restore would create a second swarm of the same nodes. If that manager \
         has no leader, run `docker swarm init --force-new-cluster` there: its data is newer. To go back to the backup, run \
         `docker swarm leave --force` on all managers first"
    )]
    ManagerStillRunning { address: String },
    #[error("the lock of the Raft store")]
    Lock(#[source] SealError),
    #[error("this node is in no swarm")]
    NotMember,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error("the certificate that was just issued is not a node certificate")]
    Certificate,
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error(transparent)]
    Server(#[from] ServerError),
    #[error("the first command was not committed: {0}")]
    FirstCommand(#[source] ControlError),
}

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The join token is invalid, and nothing was changed. The message is the same as in Swarm.
    #[error("invalid join token")]
    InvalidToken,
    #[error("remote CA does not match fingerprint. Expected: {expected}")]
    Fingerprint { expected: String },
    #[error("no remote address was given")]
    NoRemote,
    #[error("the manager could not be reached: {last}")]
    Unreachable { last: String },
    /// The manager refused the join, with this message.
    #[error("{0}")]
    Refused(String),
    #[error("the leader did not take this manager into the swarm: {0}")]
    NotMember(#[source] ClientError),
    #[error("the state of the swarm did not arrive in time")]
    NoState,
    #[error(transparent)]
    Run(#[from] RunError),
}

impl From<ServerError> for JoinError {
    fn from(error: ServerError) -> JoinError {
        JoinError::Run(error.into())
    }
}
