//! The client for the node's Docker Engine. Defines the timeouts and the errors for an unresponsive Engine.
//! The calls are in `engine/`, with one file for each subject.
//!
//! Requests have no version prefix, so each Engine serves them with its newest API version. No fixed version
//! suits all Engines: 20.10 ends at 1.41, and 29.0 starts at 1.44. A negotiated version would be refused
//! after the Engine is replaced.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bollard::errors::Error as BollardError;
use bollard::{API_DEFAULT_VERSION, Docker};
use parking_lot::Mutex;
use skep_host::error_format::redact_passwords;
use skep_model::database::Database;
use tokio::sync::watch;

use crate::core::userns_remap::UsernsRemap;
use crate::pulled_images::PulledImages;

pub mod backup_support;
pub mod builtin_images;
mod container_state;
mod containers;
pub mod create;
mod databases;
mod events;
mod exited_containers;
pub mod gwbridge;
pub mod image_origin;
pub mod image_pull;
pub mod image_removal;
mod image_volumes;
mod info;
pub mod masquerade;
pub mod nested_volumes;
pub mod networks;
mod process_files;
mod running_containers;
pub mod shared_pulls;
pub mod volumes;

pub use events::ContainerEvent;
pub use info::EngineInfo;

/// The name of Skep's network driver, and of the driver's socket.
pub const DRIVER: &str = "skep";
/// Timeout of the queries that concern the whole Engine, such as lists. It doubles after each timeout, so that a
/// retry succeeds if the Engine is only slow. It shrinks again when the Engine lists the tasks' containers
/// quickly.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_READ_TIMEOUT: Duration = Duration::from_secs(40);
/// Timeout of the inspection of one container or image. It is fixed, because an object that hangs says nothing
/// about the others.
const INSPECT_TIMEOUT: Duration = MAX_READ_TIMEOUT;
/// Timeout of calls such as start and remove, which involve the network driver and the disk.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the connection of a container's create or start stays open. Newer Engines cancel the call when
/// its connection closes, so a host that is only slow would begin it again and again.
const MAX_CALL_TIME: Duration = Duration::from_secs(600);
/// Timeout of calls that reach volume plugins. The Engine retries each plugin that does not respond for 15 s
/// (moby pkg/plugins/client.go), and may be doing so for another caller first.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The API version (1.x) that is assumed until the Engine has reported its own. Engine 20.10 has 1.41.
const MIN_API_MINOR: usize = 41;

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

/// The parts of `/info` that say where images and logs go.
#[derive(Debug, Default)]
struct Defaults {
    log_driver: String,
    /// Whether images are in the store of the host's containerd, which is outside of the data root.
    uses_host_containerd: bool,
}

/// A Docker Engine client. Connects for each call, because the Engine may restart.
#[derive(Clone, Debug)]
pub struct Engine {
    socket: PathBuf,
    api_minor: Arc<AtomicUsize>,
    /// See [`READ_TIMEOUT`].
    read_timeout: Arc<Mutex<Duration>>,
    remap: watch::Sender<UsernsRemap>,
    /// The Engine's data root, as of the last [`Engine::info`].
    data_root: watch::Sender<Option<PathBuf>>,
    /// The databases of the inspected containers, by container id. Finding them can take several calls.
    databases: Arc<Mutex<BTreeMap<String, Vec<Database>>>>,
    /// As of the last [`Engine::info`].
    defaults: Arc<Mutex<Defaults>>,
    /// The ledger in which pulls are recorded.
    pulled: Option<Arc<PulledImages>>,
    /// Whether a refused pull is repeated with this user's `docker login`.
    uses_own_login: bool,
}

impl Engine {
    pub fn new(socket: PathBuf) -> Engine {
        Engine {
            socket,
            api_minor: Arc::new(AtomicUsize::new(MIN_API_MINOR)),
            read_timeout: Arc::new(Mutex::new(READ_TIMEOUT)),
            remap: watch::Sender::default(),
            data_root: watch::Sender::default(),
            databases: Arc::default(),
            defaults: Arc::default(),
            pulled: None,
            uses_own_login: false,
        }
    }

    /// Makes this the client of a node's agent, whose pulls are recorded and may use the node's login.
    #[must_use]
    pub fn for_agent(self, state_dir: &Path) -> Engine {
        Engine {
            pulled: Some(Arc::new(PulledImages::load(state_dir))),
            uses_own_login: true,
            ..self
        }
    }

    /// Returns a client whose pulls are not recorded, so that their images always stay.
    #[must_use]
    pub fn without_ledger(&self) -> Engine {
        Engine {
            pulled: None,
            ..self.clone()
        }
    }

    pub fn pulled_images(&self) -> Option<&PulledImages> {
        self.pulled.as_deref()
    }

    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// The Engine's API version (1.x), as of the last [`Engine::negotiate`]. It decides which options a
    /// container can have.
    pub fn api_minor(&self) -> usize {
        self.api_minor.load(Ordering::Relaxed)
    }

    /// The host user and group that a container's root maps to, as of the last [`Engine::info`].
    pub fn remap(&self) -> UsernsRemap {
        *self.remap.borrow()
    }

    /// The Engine's data root, as of the last [`Engine::info`].
    pub fn data_root(&self) -> Option<PathBuf> {
        self.data_root.borrow().clone()
    }

    fn client(&self, operation: &'static str, object: &str) -> Result<Docker, EngineError> {
        // Give bollard a timeout of an hour, so that this crate's own timeouts expire first. bollard requires
        // a version, but does not send it. A test checks that.
        Docker::connect_with_unix(&self.socket.to_string_lossy(), 3600, API_DEFAULT_VERSION)
            .map_err(|source| engine_error(operation, object, source))
    }

    /// Awaits a query that concerns the whole Engine.
    async fn read<T>(
        &self,
        operation: &'static str,
        object: &str,
        call: impl Future<Output = Result<T, BollardError>>,
    ) -> Result<T, EngineError> {
        let timeout = *self.read_timeout.lock();
        let result = with_timeout(operation, object, timeout, call).await;
        if let Err(EngineError::Timeout { .. }) = result {
            self.adapt_read_timeout(timeout);
        }
        result
    }

    /// Gives the next such queries twice the time that a call has taken.
    fn adapt_read_timeout(&self, took: Duration) {
        *self.read_timeout.lock() = (took * 2).clamp(READ_TIMEOUT, MAX_READ_TIMEOUT);
    }

    /// Reads the Engine's API version. Call it whenever the Engine may have been replaced.
    ///
    /// # Errors
    /// Returns an [`EngineError`] if the call fails. The version is then unchanged.
    pub async fn negotiate(&self) -> Result<(), EngineError> {
        let docker = self.client("query the version of", "the Docker Engine")?;
        let version = self
            .read("query the version of", "the Docker Engine", docker.version())
            .await?;
        let newest = version
            .api_version
            .as_deref()
            .and_then(|v| v.strip_prefix("1.")?.parse().ok());
        self.api_minor
            .store(newest.unwrap_or(MIN_API_MINOR), Ordering::Relaxed);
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
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;
    use tokio::time::timeout;

    use super::*;

    /// An Engine 29.0.2 that refuses every request with a version prefix.
    fn strict_engine(directory: &Path) -> Engine {
        let socket = directory.join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    assert!(stream.read_line(&mut head).await.unwrap() > 0);
                }
                let response = match head.split(' ').nth(1).unwrap() {
                    "/version" => "200 OK\r\n\r\n{\"ApiVersion\":\"1.52\"}",
                    "/info" => "200 OK\r\n\r\n{\"ServerVersion\":\"29.0.2\"}",
                    _ => "400 Bad Request\r\n\r\n{\"message\":\"unsupported version\"}",
                };
                stream
                    .write_all(format!("HTTP/1.1 {response}").as_bytes())
                    .await
                    .unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        Engine::new(socket)
    }

    #[skep_sim_kernel::test]
    async fn requests_have_no_version_prefix() {
        let directory = tempfile::tempdir().unwrap();
        let engine = strict_engine(directory.path());
        engine.negotiate().await.unwrap();
        assert_eq!(engine.api_minor(), 52);
        engine.info().await.unwrap();
    }

    #[skep_sim_kernel::test]
    async fn a_crashing_engine_is_refused_with_the_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let refused = strict_engine(directory.path()).ensure_supported().await;
        assert_eq!(
            refused.unwrap_err().to_string(),
            "Docker 29.0.2 crashes with network plugins such as Skep's: 29.0.3 or later is needed. \
             First install a newer package of docker.io or docker-ce"
        );
    }

    #[skep_sim_kernel::test]
    async fn a_start_keeps_its_connection_after_its_timeout() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let started = Engine::new(socket).start("web").await;
        assert!(matches!(started, Err(EngineError::Timeout { .. })), "{started:?}");
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut sink = tokio::io::sink();
        let mut closed = std::pin::pin!(tokio::io::copy(&mut stream, &mut sink));
        timeout(WRITE_TIMEOUT, &mut closed).await.unwrap_err();
        timeout(MAX_CALL_TIME, closed).await.unwrap().unwrap();
    }

    #[skep_sim_kernel::test]
    async fn a_hung_inspection_changes_no_other_timeout() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("engine.sock");
        let _listener = UnixListener::bind(&socket).unwrap();
        let engine = Engine::new(socket);
        engine.inspect("web").await.unwrap_err();
        engine.has_image("web").await.unwrap_err();
        let listed = engine.list_task_containers().await;
        assert!(
            matches!(listed, Err(EngineError::Timeout { seconds: 10, .. })),
            "{listed:?}"
        );
    }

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
