//! Sends the requests of API clients to the node's Docker Engine. Sets the timeout ("the Docker Engine of
//! this node did not respond") and the size limit for responses. Rereads the Engine's version regularly. The
//! agent's own calls are in `agent/docker/src/engine/`.
//!
//! Each request has its own connection, because hijacked and endless streams would block a pool. With a new
//! connection for each request, Skep also notices a restart of the Engine at once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, DATE, HOST, HeaderMap, SERVER, TRANSFER_ENCODING,
};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skep_common::chain;
use skep_common::http::send_request;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use crate::core::query::encode_name;
use crate::core::version::ApiVersion;
use crate::daemon::ApiError;
use crate::io::download::{self, Download};
use crate::response::{Body, BoxError, api_error, empty_body, full_body};

/// How long the Engine may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for Skep's own requests to the Engine, made while serving a client. Proxied requests have no
/// timeout. The timeout is long, because a busy Engine can be very slow, and a direct client of the Engine
/// would wait too. In practice, the client gives up before this timeout expires.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// How long the Engine's version is cached. The Engine may be upgraded at any time.
const VERSION_TTL: Duration = Duration::from_secs(30);
/// How long a request waits for a refresh of the version or the ping headers before it uses the cached ones.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// The max size of a buffered response, in bytes.
const MAX_RESPONSE_SIZE: usize = 64 << 20;
/// The max size of the headers or trailers of an HTTP/2 message, in bytes. It is the limit of Go's gRPC.
/// BuildKit puts the Dockerfile and stack traces into the trailers of a failed call.
pub const MAX_HTTP2_HEADER_SIZE: u32 = 16 << 20;

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("the Docker Engine of this node does not respond on {socket}: {source}")]
    Connect { socket: String, source: std::io::Error },
    #[error("the Docker Engine of this node did not accept a connection on {socket} within {} s", CONNECT_TIMEOUT.as_secs())]
    ConnectTimeout { socket: String },
    #[error("the Docker Engine of this node interrupted its response: {0}")]
    Http(#[source] hyper::Error),
    #[error("querying the Docker Engine of this node for {path}: {source}")]
    Build {
        path: String,
        source: hyper::http::Error,
    },
    #[error("the Docker Engine of this node did not respond to {path} within {seconds} s")]
    Timeout { path: String, seconds: u64 },
    #[error("reading the response of the Docker Engine of this node to {path}: {source}")]
    Read { path: String, source: BoxError },
    #[error("the response of the Docker Engine of this node to {path} is not JSON: {source}")]
    Json { path: String, source: serde_json::Error },
}

/// The API versions that the Engine supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineRange {
    pub oldest: ApiVersion,
    pub newest: ApiVersion,
}

#[derive(Clone, Copy, Default)]
struct VersionCache {
    /// When the Engine was last asked for its version. A failed connection resets this to `None`, so that the
    /// next request asks again.
    requested_at: Option<Instant>,
    /// The versions that the Engine last reported.
    range: Option<EngineRange>,
}

#[derive(Clone)]
pub struct Engine {
    socket: PathBuf,
    version_cache: Arc<Mutex<VersionCache>>,
    /// The headers of the Engine's last response to `/_ping`.
    ping_headers: Arc<Mutex<Option<HeaderMap>>>,
}

impl Engine {
    pub fn new(socket: PathBuf) -> Engine {
        Engine {
            socket,
            version_cache: Arc::default(),
            ping_headers: Arc::default(),
        }
    }

    /// Sends a request, and returns once the response head has arrived. The caller handles an upgrade.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, EngineError> {
        let stream = self.connect().await?;
        send_request(stream, request).await.map_err(EngineError::Http)
    }

    /// Like [`Engine::send`], but cheaper for a long response. The request must have no body and no upgrade.
    pub async fn download(&self, request: Request<Body>) -> Result<Response<Download>, EngineError> {
        let stream = self.connect().await?;
        download::start(stream, request).await.map_err(EngineError::Http)
    }

    /// Like [`Engine::send`], but in HTTP/2 with prior knowledge (RFC 9113, 3.3). The request's URI must be
    /// absolute. Engines before 29.2 close such a connection.
    pub async fn send_http2(&self, request: Request<Body>) -> Result<Response<Incoming>, EngineError> {
        let stream = TokioIo::new(self.connect().await?);
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder.max_header_list_size(MAX_HTTP2_HEADER_SIZE);
        let (mut sender, connection) = builder.handshake(stream).await.map_err(EngineError::Http)?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(error = %chain(&error), "an HTTP/2 connection to the Engine ended");
            }
        });
        sender.send_request(request).await.map_err(EngineError::Http)
    }

    async fn connect(&self) -> Result<UnixStream, EngineError> {
        let socket = self.socket.display().to_string();
        match timeout(CONNECT_TIMEOUT, UnixStream::connect(&self.socket)).await {
            Ok(Ok(stream)) => Ok(stream),
            Ok(Err(source)) => {
                self.version_cache.lock().requested_at = None;
                Err(EngineError::Connect { socket, source })
            }
            Err(_) => Err(EngineError::ConnectTimeout { socket }),
        }
    }

    /// Sends one of Skep's own requests, with an optional JSON body, and reads the full response.
    pub async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Bytes), EngineError> {
        let mut request = Request::builder().method(method).uri(path).header(HOST, "docker");
        let body = match body {
            Some(value) => {
                request = request.header(CONTENT_TYPE, "application/json");
                full_body(value.to_string())
            }
            None => empty_body(),
        };
        let request = request.body(body).map_err(|source| EngineError::Build {
            path: path.to_string(),
            source,
        })?;
        let exchange = async {
            let response = self.send(request).await?;
            let status = response.status();
            let bytes = read(response.into_body(), path).await?;
            Ok((status, bytes))
        };
        timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(|_| EngineError::Timeout {
                path: path.to_string(),
                seconds: REQUEST_TIMEOUT.as_secs(),
            })?
    }

    /// Sends a GET request, and parses the response as JSON.
    pub async fn get(&self, path: &str) -> Result<(StatusCode, Value), EngineError> {
        let (status, bytes) = self.request(Method::GET, path, None).await?;
        let value = serde_json::from_slice(&bytes).map_err(|source| EngineError::Json {
            path: path.to_string(),
            source,
        })?;
        Ok((status, value))
    }

    /// Inspects a container by client-supplied name or id. Returns the Engine's status and body.
    pub async fn inspect_container(&self, reference: &str) -> Result<(StatusCode, Value), EngineError> {
        // Accept a leading slash, because the Engine itself shows container names with one (moby
        // daemon/names.go).
        let name = reference.strip_prefix('/').unwrap_or(reference);
        match encode_name(name) {
            Some(name) => self.get(&format!("/containers/{name}/json")).await,
            None => Ok(not_found(format!("No such container: {reference}"))),
        }
    }

    /// Inspects a network by client-supplied name or id. Returns the Engine's status and body.
    pub async fn inspect_network(&self, reference: &str) -> Result<(StatusCode, Value), EngineError> {
        match encode_name(reference) {
            Some(name) => self.get(&format!("/networks/{name}")).await,
            None => Ok(not_found(format!("network {reference} not found"))),
        }
    }

    /// Returns the headers with which the Engine describes itself in `/_ping`. If the Engine is down or slow,
    /// returns those of its last response. Until it has responded once, waits for at most `first_timeout`.
    pub async fn ping_headers(&self, first_timeout: Duration) -> Option<HeaderMap> {
        let is_cached = self.ping_headers.lock().is_some();
        let limit = if is_cached { REFRESH_TIMEOUT } else { first_timeout };
        match timeout(limit, self.ping()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(error = %chain(&error), "pinging the Engine"),
            Err(_) => tracing::debug!("the Engine has not responded to a ping yet"),
        }
        self.ping_headers.lock().clone()
    }

    /// Checks that the Engine responds. Has no timeout.
    pub async fn ping(&self) -> Result<(), EngineError> {
        let request = Request::get("/_ping").header(HOST, "docker").body(empty_body());
        let request = request.map_err(|source| EngineError::Build {
            path: "/_ping".to_string(),
            source,
        })?;
        let (mut head, _) = self.send(request).await?.into_parts();
        if head.status == StatusCode::OK {
            for name in [
                CONNECTION,
                CONTENT_LENGTH,
                CONTENT_TYPE,
                DATE,
                SERVER,
                TRANSFER_ENCODING,
            ] {
                head.headers.remove(name);
            }
            *self.ping_headers.lock() = Some(head.headers);
        }
        Ok(())
    }

    /// The Engine's cached version range. Never waits.
    pub fn cached_version_range(&self) -> Option<EngineRange> {
        self.version_cache.lock().range
    }

    /// Returns the range of API versions that the Engine supports. Waits for the Engine only if no range is
    /// cached. A stale range is refreshed in the background.
    pub async fn version_range(&self) -> Result<EngineRange, EngineError> {
        let VersionCache { requested_at, range } = *self.version_cache.lock();
        let Some(range) = range else {
            return self.fetch_version_range().await;
        };
        if requested_at.is_some_and(|requested_at| requested_at.elapsed() < VERSION_TTL) {
            return Ok(range);
        }
        self.version_cache.lock().requested_at = Some(Instant::now());
        let engine = self.clone();
        let refresh = tokio::spawn(async move { engine.fetch_version_range().await });
        match timeout(REFRESH_TIMEOUT, refresh).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Ok(range),
        }
    }

    async fn fetch_version_range(&self) -> Result<EngineRange, EngineError> {
        let (_, version) = self.get("/version").await?;
        let read = |key: &str| version[key].as_str().and_then(ApiVersion::parse);
        // Every Engine still in use sends these fields, so the fallbacks should never apply.
        let newest = read("ApiVersion").unwrap_or(ApiVersion::v1(24));
        let oldest = read("MinAPIVersion").unwrap_or(newest);
        let range = EngineRange { oldest, newest };
        *self.version_cache.lock() = VersionCache {
            requested_at: Some(Instant::now()),
            range: Some(range),
        };
        Ok(range)
    }
}

/// The Engine's response for an object that does not exist.
fn not_found(message: String) -> (StatusCode, Value) {
    (StatusCode::NOT_FOUND, json!({"message": message}))
}

/// Reads a full response from the Engine. More than 64 MiB is an error.
pub async fn read(
    body: impl hyper::body::Body<Error = hyper::Error>,
    path: &str,
) -> Result<Bytes, EngineError> {
    read_at_most(body, path, MAX_RESPONSE_SIZE).await
}

/// The max size of another node's response. Workers are not trusted, and parsed JSON takes many times more
/// memory than its text.
pub const MAX_NODE_RESPONSE: usize = 4 << 20;

/// Reads a full response from another node.
pub async fn read_from_node(body: Incoming, path: &str) -> Result<Bytes, EngineError> {
    read_at_most(body, path, MAX_NODE_RESPONSE).await
}

async fn read_at_most(
    body: impl hyper::body::Body<Error = hyper::Error>,
    path: &str,
    max_bytes: usize,
) -> Result<Bytes, EngineError> {
    let collected = Limited::new(body, max_bytes)
        .collect()
        .await
        .map_err(|source| EngineError::Read {
            path: path.to_string(),
            source,
        })?;
    Ok(collected.to_bytes())
}

/// Reads a full response from the Engine as JSON. Fails with status 502 if it is not JSON.
pub async fn read_json_response<T: DeserializeOwned>(body: Incoming, path: &str) -> Result<T, ApiError> {
    serde_json::from_slice(&read(body, path).await?).map_err(|error| {
        let text = format!("the Docker Engine's response is not JSON: {error}");
        api_error(StatusCode::BAD_GATEWAY, text)
    })
}

impl From<EngineError> for ApiError {
    fn from(error: EngineError) -> ApiError {
        api_error(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;
    use tokio::time::sleep;

    use super::*;

    /// Responds to each `/version` after a minute, with a newer version than before.
    async fn slow_engine(listener: UnixListener) {
        for minor in 41.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            sleep(Duration::from_secs(60)).await;
            let response = format!("HTTP/1.1 200 OK\r\n\r\n{{\"ApiVersion\":\"1.{minor}\"}}");
            stream.write_all(response.as_bytes()).await.unwrap();
            // Dropping the stream is not enough: a program that another test is starting holds a copy of the
            // socket until its `exec`.
            stream.shutdown().await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_engine_fails_no_request_and_delays_only_the_first() {
        // The paused clock jumps to the next timer even while bytes wait in a socket. This timer keeps the
        // jumps short.
        tokio::spawn(async {
            loop {
                sleep(Duration::from_millis(100)).await;
            }
        });
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("engine.sock");
        tokio::spawn(slow_engine(UnixListener::bind(&socket).unwrap()));
        let engine = Engine::new(socket);
        assert_eq!(engine.version_range().await.unwrap().newest.minor, 41);
        sleep(VERSION_TTL * 2).await;
        assert_eq!(engine.version_range().await.unwrap().newest.minor, 41);
        sleep(Duration::from_secs(70)).await;
        assert_eq!(engine.version_range().await.unwrap().newest.minor, 42);
    }
}
