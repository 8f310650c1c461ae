//! The client for the agent's socket, which serves both the Docker API and Skep's own endpoints
//! (`/skep/...`). `endpoint.rs` finds the agent, which may be on another host. If the agent rejects a
//! request, the error contains the agent's message.

pub mod docker_api;
pub mod endpoint;
pub mod json_accessors;
pub mod output;
pub mod prompt;
pub mod restore;
pub mod ssh;

use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use skep_common::http::open;
use skep_host::config::ConfigFile;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::endpoint::Endpoint;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const IMAGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);

type Connection = SendRequest<Full<Bytes>>;

/// The last SSH connection, kept for the next request. Commands poll the agent, and each SSH login is slow
/// and may prompt the user.
static IDLE: Mutex<Option<Connection>> = Mutex::const_new(None);

pub async fn get<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    decode(&get_bytes(path).await?)
}

/// Lists the objects at `path` that pass `filters`, such as `{"service": ["web"]}`.
pub async fn get_filtered<T: DeserializeOwned>(path: &str, filters: Value) -> anyhow::Result<Vec<T>> {
    get(&format!("{path}?filters={}", escape(&filters.to_string()))).await
}

pub async fn get_bytes(path: &str) -> anyhow::Result<Bytes> {
    call(build_request(Method::GET, path, Bytes::new())?, REQUEST_TIMEOUT).await
}

/// Sends a HEAD request. Returns `false` for the status 404.
pub async fn exists(path: &str) -> anyhow::Result<bool> {
    let endpoint = log_in().await?;
    let response = send(&endpoint, build_request(Method::HEAD, path, Bytes::new())?).await?;
    match response.status() {
        StatusCode::NOT_FOUND => Ok(false),
        _ => read_response(&endpoint, path, response).await.map(|_| true),
    }
}

pub async fn post<T: DeserializeOwned>(path: &str, body: &impl Serialize) -> anyhow::Result<T> {
    let body = serde_json::to_vec(body)?;
    decode(&call(build_request(Method::POST, path, body.into())?, REQUEST_TIMEOUT).await?)
}

/// Like [`get`], for a request that waits for the Docker Engines of other nodes.
pub async fn get_from_nodes<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    call_without_body(Method::GET, path, LONG_REQUEST_TIMEOUT).await
}

/// Like [`delete`], for a request that waits for the Docker Engines of other nodes.
pub async fn delete_on_nodes<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    call_without_body(Method::DELETE, path, LONG_REQUEST_TIMEOUT).await
}

/// Like [`post`], for a request that waits for the Docker Engines of other nodes.
pub async fn post_to_nodes<T: DeserializeOwned>(path: &str, body: &impl Serialize) -> anyhow::Result<T> {
    let request = build_request(Method::POST, path, serde_json::to_vec(body)?.into())?;
    decode(&call(request, LONG_REQUEST_TIMEOUT).await?)
}

/// Sends a POST request without a body.
pub async fn post_empty<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    call_without_body(Method::POST, path, REQUEST_TIMEOUT).await
}

/// Posts raw bytes with a long timeout, for work that grows with the swarm's state.
pub async fn post_long_running(path: &str, body: Bytes) -> anyhow::Result<Bytes> {
    let request = Request::post(path).header("Host", "skep");
    call(request.body(Full::new(body))?, LONG_REQUEST_TIMEOUT).await
}

/// Sends a request that may reach a registry or copy an image, with a long timeout. It is a POST request if
/// it has a body. `login` is the value of the header `X-Registry-Auth`.
pub async fn with_registry_auth<T: DeserializeOwned>(
    path: &str,
    body: Option<&impl Serialize>,
    login: Option<&str>,
) -> anyhow::Result<T> {
    decode(&with_registry_auth_bytes(path, body, login).await?)
}

/// Like [`with_registry_auth`], for a response that is not one JSON value.
pub async fn with_registry_auth_bytes(
    path: &str,
    body: Option<&impl Serialize>,
    login: Option<&str>,
) -> anyhow::Result<Bytes> {
    let mut request = match body {
        Some(body) => build_request(Method::POST, path, serde_json::to_vec(body)?.into())?,
        None => build_request(Method::GET, path, Bytes::new())?,
    };
    if let Some(login) = login {
        request.headers_mut().insert("X-Registry-Auth", login.parse()?);
    }
    call(request, IMAGE_REQUEST_TIMEOUT).await
}

pub async fn delete<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    call_without_body(Method::DELETE, path, REQUEST_TIMEOUT).await
}

/// Decodes a JSON response. An empty body counts as `null`.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> anyhow::Result<T> {
    let body = if body.is_empty() { b"null" } else { body };
    serde_json::from_slice(body).context("read the agent's response")
}

/// Percent-encodes a path segment.
pub fn escape(segment: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(segment, ESCAPED).to_string()
}

/// The non-empty lines of a streaming response.
pub struct Lines {
    body: Incoming,
    buffer: BytesMut,
}

impl Lines {
    /// Returns `None` at the end of the stream.
    pub async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line = self.buffer.split_to(end + 1).freeze().slice(..end);
                if !line.is_empty() {
                    return Ok(Some(line));
                }
                continue;
            }
            if !self.read_more().await? {
                return Ok(None);
            }
        }
    }

    /// Returns `false` at the end of the stream.
    async fn read_more(&mut self) -> anyhow::Result<bool> {
        let Some(frame) = self.body.frame().await else {
            return Ok(false);
        };
        let frame = frame.context("the agent closed the connection without responding")?;
        self.buffer
            .extend_from_slice(frame.data_ref().unwrap_or(&Bytes::new()));
        Ok(true)
    }
}

/// Opens a streaming response.
pub async fn follow(path: &str) -> anyhow::Result<Lines> {
    let endpoint = log_in().await?;
    let response = send(&endpoint, build_request(Method::GET, path, Bytes::new())?).await?;
    if !response.status().is_success() {
        read_response(&endpoint, path, response).await?;
        bail!("{endpoint} did not return a stream");
    }
    Ok(Lines {
        body: response.into_body(),
        buffer: BytesMut::new(),
    })
}

/// Returns at least the first `len` bytes of a response, or all of a shorter one.
pub async fn get_prefix(path: &str, len: usize) -> anyhow::Result<Bytes> {
    let mut stream = follow(path).await?;
    while stream.buffer.len() < len && stream.read_more().await? {}
    Ok(stream.buffer.freeze())
}

/// Sends an HTTP upgrade request, which opens a raw connection to a task. Returns a description of the task,
/// and the connection.
pub async fn upgrade(path: &str) -> anyhow::Result<(String, TokioIo<Upgraded>)> {
    let endpoint = log_in().await?;
    let request = Request::get(path)
        .header("Host", "skep")
        .header("Connection", "Upgrade")
        .header("Upgrade", "tcp")
        .body(Full::default())?;
    let response = send(&endpoint, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        read_response(&endpoint, path, response).await?;
        bail!("{endpoint} did not upgrade the connection");
    }
    let task = response.headers().get("Skep-Task");
    let task = task.and_then(|task| task.to_str().ok()).unwrap_or_default();
    let task = task.to_string();
    Ok((task, TokioIo::new(hyper::upgrade::on(response).await?)))
}

fn build_request(method: Method, path: &str, body: Bytes) -> anyhow::Result<Request<Full<Bytes>>> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("Host", "skep")
        .header("Content-Type", "application/json");
    Ok(request.body(Full::new(body))?)
}

async fn call(request: Request<Full<Bytes>>, limit: Duration) -> anyhow::Result<Bytes> {
    exchange(&log_in().await?, request, limit).await
}

async fn call_without_body<T: DeserializeOwned>(
    method: Method,
    path: &str,
    limit: Duration,
) -> anyhow::Result<T> {
    decode(&call(build_request(method, path, Bytes::new())?, limit).await?)
}

async fn exchange(
    endpoint: &Endpoint,
    request: Request<Full<Bytes>>,
    limit: Duration,
) -> anyhow::Result<Bytes> {
    let path = request.uri().to_string();
    let exchange = async {
        let mut connection = connect(endpoint).await?;
        let response = connection.send_request(request).await;
        let response = response.with_context(|| disconnected_message(endpoint))?;
        let body = read_response(endpoint, &path, response).await;
        if endpoint.is_remote() {
            *IDLE.lock().await = Some(connection);
        }
        body
    };
    timeout(limit, exchange)
        .await
        .with_context(|| timeout_message(endpoint))?
}

/// Returns the selected endpoint. For an SSH endpoint, also opens a connection unless an idle one exists. The
/// SSH login is separate from the request because it may prompt the user, and that wait must not count
/// against the request's timeout.
async fn log_in() -> anyhow::Result<Endpoint> {
    let endpoint = Endpoint::current()?;
    if endpoint.is_remote() && IDLE.lock().await.is_none() {
        let ping = build_request(Method::GET, "/_ping", Bytes::new())?;
        exchange(&endpoint, ping, LONG_REQUEST_TIMEOUT).await?;
    }
    Ok(endpoint)
}

/// Sends a request whose response is a stream. The timeout covers only the response's headers.
async fn send(endpoint: &Endpoint, request: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>> {
    let exchange = async {
        let response = connect(endpoint).await?.send_request(request).await;
        response.with_context(|| disconnected_message(endpoint))
    };
    timeout(REQUEST_TIMEOUT, exchange)
        .await
        .with_context(|| timeout_message(endpoint))?
}

async fn connect(endpoint: &Endpoint) -> anyhow::Result<Connection> {
    let idle = IDLE.lock().await.take();
    if let Some(mut connection) = idle
        && connection.ready().await.is_ok()
    {
        return Ok(connection);
    }
    let connect_context = || match ConfigFile::read() {
        Ok(_) => format!("connect to the agent at {endpoint} (if it is stopped: systemctl start skep)"),
        Err(error) => format!("the agent is not running, and cannot start: {error:#}"),
    };
    let stream = match endpoint {
        Endpoint::Unix(path) => UnixStream::connect(path).await.with_context(connect_context)?,
        Endpoint::Ssh(target) => target.connect(Command::new("ssh"))?,
    };
    open(stream).await.with_context(|| disconnected_message(endpoint))
}

fn disconnected_message(endpoint: &Endpoint) -> String {
    match endpoint {
        Endpoint::Unix(_) => format!("the agent at {endpoint} closed the connection without responding"),
        Endpoint::Ssh(_) => format!("the connection to {endpoint} failed (does 'docker info' work there?)"),
    }
}

fn timeout_message(endpoint: &Endpoint) -> String {
    format!("the agent at {endpoint} did not respond")
}

/// Reads the entire response body, or returns the agent's error.
async fn read_response(
    endpoint: &Endpoint,
    path: &str,
    response: Response<Incoming>,
) -> anyhow::Result<Bytes> {
    let status = response.status();
    let body = response.into_body().collect().await;
    let body = body.with_context(|| disconnected_message(endpoint))?.to_bytes();
    if status.is_success() {
        return Ok(body);
    }
    match error_message(&body) {
        Some(message) => bail!(message),
        None => bail!("{endpoint} returned {status} for {path}: is it Skep's socket?"),
    }
}

#[derive(Deserialize)]
struct ErrorResponse {
    message: String,
}

/// Extracts the agent's error message from a response body. Strips the prefix `rpc error: code = ... desc =
/// `, which the agent sends only for scripts that use the Docker API. Returns `None` if the agent does not
/// know the endpoint.
fn error_message(body: &[u8]) -> Option<String> {
    let body: ErrorResponse = serde_json::from_slice(body).ok()?;
    let message = Some(body.message.as_str()).filter(|m| *m != "page not found")?;
    let bare = message.strip_prefix("rpc error: code = ");
    let bare = bare.and_then(|rest| rest.split_once(" desc = "));
    Some(bare.map_or(message, |(_, text)| text).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_message_strips_rpc_code() {
        let parse = |text: &str| error_message(text.as_bytes());
        assert_eq!(
            parse(r#"{"message":"rpc error: code = NotFound desc = node x not found"}"#).as_deref(),
            Some("node x not found")
        );
        assert_eq!(
            parse(r#"{"message":"This node is not a swarm manager."}"#).as_deref(),
            Some("This node is not a swarm manager.")
        );
        assert_eq!(parse(r#"{"message":"page not found"}"#), None);
        assert_eq!(parse("<html>"), None);
    }

    #[test]
    fn segments_are_escaped() {
        assert_eq!(escape("192.0.2.1/24"), "192.0.2.1%2F24");
        assert_eq!(escape("a b?#"), "a%20b%3F%23");
    }
}
