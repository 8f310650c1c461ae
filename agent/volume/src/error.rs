//! The error type of the volume controllers, and how long they retry after a transient error.

use std::time::Duration;

use skep_common::FileError;
use skep_docker::engine::EngineError;
use skep_host::error_format::chain;

/// How long a node retries after transient errors, such as a broken connection. An agent restarts well within
/// this time.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
pub const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct VolumeError {
    /// The message for users.
    pub text: String,
    /// Whether a retry may succeed without any intervention.
    pub is_transient: bool,
}

impl VolumeError {
    pub fn permanent(text: impl Into<String>) -> VolumeError {
        let text = text.into();
        VolumeError {
            text,
            is_transient: false,
        }
    }

    pub fn transient(text: impl Into<String>) -> VolumeError {
        let text = text.into();
        VolumeError {
            text,
            is_transient: true,
        }
    }
}

impl From<EngineError> for VolumeError {
    fn from(error: EngineError) -> VolumeError {
        VolumeError {
            is_transient: error.status().is_none(),
            text: chain(&error),
        }
    }
}

impl From<FileError> for VolumeError {
    fn from(error: FileError) -> VolumeError {
        VolumeError::permanent(chain(&error))
    }
}

impl From<skep_storage::Error> for VolumeError {
    fn from(error: skep_storage::Error) -> VolumeError {
        VolumeError {
            is_transient: error.is_transient(),
            text: error.to_string(),
        }
    }
}
