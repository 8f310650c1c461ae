//! The client for the node's Docker Engine. Defines the timeouts, the API versions and the errors for an
//! unresponsive Engine. The calls are in `engine/`, with one file for each subject.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bollard::errors::Error as BollardError;
use bollard::{ClientVersion, Docker};
use skep_host::error_format::redact_passwords;
use tokio::sync::watch;

use crate::core::userns_remap::UsernsRemap;

pub mod backup_support;
pub mod builtin_images;
mod container_state;
mod containers;
pub mod create;
mod events;
mod exited_containers;
pub mod image_pull;
mod info;
pub mod networks;
pub mod shared_pulls;
pub mod volumes;

pub use events::ContainerEvent;
pub use info::EngineInfo;

/// The name of Skep's network driver, and of the driver's socket.
pub const DRIVER: &str = "skep";
/// Timeout of read-only calls.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of calls such as create and start, which involve the network driver and the disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// Oldest and newest supported API versions (1.x). Engine 20.10 has 1.41.
const MIN_API_MINOR: usize = 41;
const MAX_API_MINOR: usize = 48;

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The Engine responded with an error.
    #[error("{message}")]
    Refused {
        operation: &'static str,
        object: String,
        status: u16,
        message: String,
    },
    #[error("{operation} {object}: the Docker Engine does not respond")]
    Unreachable {
        operation: &'static str,
        object: String,
        source: Box<BollardError>,
    },
    #[error("{operation} {object}: no response from the Docker Engine within {seconds} s")]
    Timeout {
        operation: &'static str,
        object: String,
        seconds: u64,
    },
}

impl EngineError {
    /// The HTTP status, if the Engine responded.
    pub fn status(&self) -> Option<u16> {
        match self {
            EngineError::Refused { status, .. } => Some(*status),
            _ => None,
        }
    }
}

/// A Docker Engine client. Connects for each call, because the Engine may restart.
#[derive(Clone, Debug)]
pub struct Engine {
    socket: PathBuf,
    api_minor: Arc<AtomicUsize>,
    remap: watch::Sender<UsernsRemap>,
}

impl Engine {
    pub fn new(socket: PathBuf) -> Engine {
        Engine {
            socket,
            api_minor: Arc::new(AtomicUsize::new(MIN_API_MINOR)),
            remap: watch::Sender::default(),
        }
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// The negotiated API version (1.x).
    pub fn api_minor(&self) -> usize {
        self.api_minor.load(Ordering::Relaxed)
    }

    /// The host user and group that a container's root maps to, as of the last [`Engine::info`].
    pub fn remap(&self) -> UsernsRemap {
        *self.remap.borrow()
    }

    fn client(&self, operation: &'static str, object: &str) -> Result<Docker, EngineError> {
        let version = ClientVersion {
            major_version: 1,
            minor_version: self.api_minor(),
        };
        // Give bollard a timeout of an hour, so that this crate's own timeouts expire first.
        Docker::connect_with_unix(&self.socket.to_string_lossy(), 3600, &version)
            .map_err(|source| engine_error(operation, object, source))
    }

    /// Negotiates the API version. Call it whenever the Engine may have been replaced.
    ///
    /// # Errors
    /// Returns an [`EngineError`] if the call fails. The version is then unchanged.
    pub async fn negotiate(&self) -> Result<(), EngineError> {
        let docker = self.client("query the version of", "the Docker Engine")?;
        let version = with_timeout(
            "query the version of",
            "the Docker Engine",
            READ_TIMEOUT,
            docker.version(),
        )
        .await?;
        let newest = version
            .api_version
            .as_deref()
            .and_then(|v| v.strip_prefix("1.")?.parse().ok());
        let newest: usize = newest.unwrap_or(MIN_API_MINOR);
        self.api_minor
            .store(newest.clamp(MIN_API_MINOR, MAX_API_MINOR), Ordering::Relaxed);
        Ok(())
    }
}

/// Turns the Engine's "not found" error into `None`.
fn if_exists<T>(result: Result<T, EngineError>) -> Result<Option<T>, EngineError> {
    match result {
        Err(error) if error.status() == Some(404) => Ok(None),
        other => other.map(Some),
    }
}

fn ignore_not_found(result: Result<(), EngineError>) -> Result<(), EngineError> {
    if_exists(result).map(drop)
}

async fn with_timeout<T>(
    operation: &'static str,
    object: &str,
    timeout: Duration,
    call: impl Future<Output = Result<T, BollardError>>,
) -> Result<T, EngineError> {
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(source)) => Err(engine_error(operation, object, source)),
        Err(_) => Err(EngineError::Timeout {
            operation,
            object: object.to_string(),
            seconds: timeout.as_secs(),
        }),
    }
}

fn engine_error(operation: &'static str, object: &str, source: BollardError) -> EngineError {
    let object = object.to_string();
    match source {
        BollardError::DockerResponseServerError { status_code, message } => EngineError::Refused {
            operation,
            object,
            status: status_code,
            message: redact_passwords(&message),
        },
        // An error inside a streamed response whose status was 200.
        BollardError::DockerStreamError { error } => EngineError::Refused {
            operation,
            object,
            status: 200,
            message: error,
        },
        source => EngineError::Unreachable {
            operation,
            object,
            source: Box::new(source),
        },
    }
}

#[cfg(test)]
mod tests {
    use skep_host::error_format::chain;

    use super::*;

    #[tokio::test]
    async fn errors_hide_library_messages() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("engine.sock");
        // The socket exists, but no process listens on it.
        tokio::net::UnixSocket::new_stream()
            .unwrap()
            .bind(&socket)
            .unwrap();
        let text = chain(&Engine::new(socket).info().await.unwrap_err());
        assert_eq!(
            text,
            "query the Docker Engine: the Docker Engine does not respond: connection refused"
        );
    }
}
