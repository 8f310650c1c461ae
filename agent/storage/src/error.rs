//! The error type of this crate.

use rustix::io::Errno;

/// Using an alias keeps serde from trying to borrow `&'static str` fields from its input.
type StaticStr = &'static str;

/// The reason why a transfer failed. Each message can be shown to users as it is. A side that fails sends its
/// message to the other side.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum Error {
    #[error("cannot {action} {path} on the {side}: {errno}")]
    #[serde(skip)]
    File {
        action: StaticStr,
        path: String,
        side: StaticStr,
        errno: Errno,
    },
    #[error("the target's disk is full: there is no space for {path}")]
    DiskFull { path: String },
    #[error("{path} changed during the last pass: a program still writes to the directory")]
    StillWritten { path: String },
    #[error("the directory has too many files or too much data: their list needs more than {} MiB of memory", .limit >> 20)]
    TooLarge { limit: u64 },
    #[error("{path} cannot be copied: {reason}")]
    #[serde(skip)]
    Unsupported { path: String, reason: StaticStr },
    #[error("another copy still writes to the target's directory")]
    Busy,
    #[error("the connection between source and target broke: {0}")]
    Connection(String),
    #[error("the other node sent an invalid message: {0}")]
    #[serde(skip)]
    Protocol(StaticStr),
    #[error(
        "the nodes have no version of the copy protocol in common ({ours} and {theirs}): upgrade the older node"
    )]
    Version { ours: u16, theirs: u16 },
    /// The error of the other side.
    #[error("{text}")]
    Peer { text: String, transient: bool },
    #[error("the copy is damaged: {0}")]
    Damaged(String),
    #[error("the copy has no such recovery point")]
    NoRecoveryPoint,
    #[error("too many changes have arrived since the last complete sync")]
    Backlog,
    #[error("the copy was cancelled")]
    Cancelled,
    /// An operation on a backup repository failed.
    #[error("{0}")]
    Backup(String),
    /// A worker process failed, or reported a permanent error.
    #[error("{0}")]
    Worker(String),
    /// The password or the key does not open a backup repository.
    #[error("{0}")]
    WrongSecret(String),
}

impl Error {
    pub(crate) fn worker(cause: impl std::fmt::Display) -> Self {
        Self::Worker(format!("the volume worker process failed: {cause}"))
    }

    /// Converts a variant that serde cannot serialize into [`Error::Worker`] with the same message.
    pub(crate) fn into_serializable(self) -> Self {
        match self {
            Self::File { .. } | Self::Unsupported { .. } | Self::Protocol(_) => {
                Self::Worker(self.to_string())
            }
            other => other,
        }
    }

    /// Whether a new session may succeed without any intervention.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Busy | Self::Backlog | Self::Connection(_) | Self::Cancelled => true,
            Self::Peer { transient, .. } => *transient,
            _ => false,
        }
    }
}
