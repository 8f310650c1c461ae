//! The client for the agent's socket, which serves both the Docker API and Skep's own endpoints
//! (`/skep/...`). The socket's path comes from `DOCKER_HOST`, or else from the configuration file. If the
//! agent rejects a request, the error contains the agent's message.

pub mod json;
pub mod output;
pub mod prompt;
pub mod restore;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use skep_common::http::send_request;
use skep_host::config::ConfigFile;
use skep_host::options::DEFAULT_SOCKET;
use tokio::net::UnixStream;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

pub async fn get<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    decode(&get_bytes(path).await?)
}

pub async fn get_bytes(path: &str) -> anyhow::Result<Bytes> {
    call(build_request(Method::GET, path, Bytes::new())?, REQUEST_TIMEOUT).await
}

pub async fn post<T: DeserializeOwned>(path: &str, body: &impl Serialize) -> anyhow::Result<T> {
    let body = serde_json::to_vec(body)?;
    decode(&call(build_request(Method::POST, path, body.into())?, REQUEST_TIMEOUT).await?)
}

/// Sends a POST request without a body.
pub async fn post_empty<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    decode(&call(build_request(Method::POST, path, Bytes::new())?, REQUEST_TIMEOUT).await?)
}

/// Posts raw bytes with a long timeout, for work that grows with the swarm's state.
pub async fn post_long_running(path: &str, body: Bytes) -> anyhow::Result<Bytes> {
    let request = Request::post(path).header("Host", "skep");
    call(request.body(Full::new(body))?, LONG_REQUEST_TIMEOUT).await
}

pub async fn delete<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    decode(
        &call(
            build_request(Method::DELETE, path, Bytes::new())?,
            REQUEST_TIMEOUT,
        )
        .await?,
    )
}

/// Decodes a JSON response. An empty body counts as `null`.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> anyhow::Result<T> {
    let body = if body.is_empty() { b"null" } else { body };
    serde_json::from_slice(body).context("read the agent's answer")
}

fn agent_socket() -> anyhow::Result<PathBuf> {
    let configured = ConfigFile::read().ok().and_then(|file| file.socket());
    resolve_socket(std::env::var("DOCKER_HOST").ok().as_deref(), configured)
}

/// Percent-encodes a path segment.
pub fn escape(segment: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(segment, ESCAPED).to_string()
}

fn resolve_socket(docker_host: Option<&str>, configured: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    match docker_host {
        None | Some("") => Ok(configured.unwrap_or_else(|| PathBuf::from(DEFAULT_SOCKET))),
        Some(host) => match host.strip_prefix("unix://") {
            Some(path) => Ok(PathBuf::from(path)),
            None => bail!(
                "DOCKER_HOST is {host}: skep asks the agent of this machine; use unix://{DEFAULT_SOCKET}"
            ),
        },
    }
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
            match self.body.frame().await {
                None => return Ok(None),
                Some(frame) => {
                    let frame = frame.context("the agent ended before it had answered")?;
                    self.buffer
                        .extend_from_slice(frame.data_ref().unwrap_or(&Bytes::new()));
                }
            }
        }
    }
}

/// Opens a streaming response.
pub async fn follow(path: &str) -> anyhow::Result<Lines> {
    let socket = agent_socket()?;
    let result = timeout(
        REQUEST_TIMEOUT,
        send(&socket, build_request(Method::GET, path, Bytes::new())?),
    )
    .await;
    let response = result.with_context(|| timeout_message(&socket))??;
    match response.status() {
        status if status.is_success() => Ok(Lines {
            body: response.into_body(),
            buffer: BytesMut::new(),
        }),
        _ => match read_response(&socket, path, response).await {
            Ok(_) => bail!("{} answers without lines", socket.display()),
            Err(refusal) => Err(refusal),
        },
    }
}

/// Upgrades a request to a raw connection into the swarm. Returns a description of the target, and the
/// connection.
pub async fn upgrade(path: &str) -> anyhow::Result<(String, TokioIo<Upgraded>)> {
    let socket = agent_socket()?;
    let request = Request::get(path)
        .header("Host", "skep")
        .header("Connection", "Upgrade")
        .header("Upgrade", "tcp")
        .body(Full::default())?;
    let result = timeout(REQUEST_TIMEOUT, send(&socket, request)).await;
    let response = result.with_context(|| timeout_message(&socket))??;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        read_response(&socket, path, response).await?;
        bail!("{} answers without a connection", socket.display());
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
    let socket = agent_socket()?;
    let path = request.uri().to_string();
    let exchange = async { read_response(&socket, &path, send(&socket, request).await?).await };
    timeout(limit, exchange)
        .await
        .with_context(|| timeout_message(&socket))?
}

async fn send(socket: &Path, request: Request<Full<Bytes>>) -> anyhow::Result<Response<Incoming>> {
    let connect_context = || match ConfigFile::read() {
        Ok(_) => format!(
            "connect to the agent at {} (is skep agent running?)",
            socket.display()
        ),
        Err(error) => format!("the agent is not running, and cannot start: {error:#}"),
    };
    let stream = UnixStream::connect(socket).await.with_context(connect_context)?;
    send_request(stream, request)
        .await
        .with_context(|| disconnected_message(socket))
}

fn disconnected_message(socket: &Path) -> String {
    format!("the agent at {} ended before it had answered", socket.display())
}

fn timeout_message(socket: &Path) -> String {
    format!("the agent at {} did not answer", socket.display())
}

/// Reads the whole response body, or returns the agent's error.
async fn read_response(socket: &Path, path: &str, response: Response<Incoming>) -> anyhow::Result<Bytes> {
    let status = response.status();
    let body = response.into_body().collect().await;
    let body = body.with_context(|| disconnected_message(socket))?.to_bytes();
    if status.is_success() {
        return Ok(body);
    }
    match error_message(&body) {
        Some(message) => bail!(message),
        None => bail!(
            "{} answers {status} to {path}: is it Skep's socket?",
            socket.display()
        ),
    }
}

#[derive(Deserialize)]
struct ErrorResponse {
    message: String,
}

/// The agent's error message, without the gRPC prefix that Docker API scripts match on. `None` if the
/// endpoint is unknown.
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
    fn docker_host_is_followed() {
        let configured = || Some(PathBuf::from("/run/y.sock"));
        assert_eq!(resolve_socket(None, None).unwrap(), PathBuf::from(DEFAULT_SOCKET));
        assert_eq!(
            resolve_socket(None, configured()).unwrap(),
            PathBuf::from("/run/y.sock")
        );
        assert_eq!(
            resolve_socket(Some("unix:///run/x.sock"), configured()).unwrap(),
            PathBuf::from("/run/x.sock")
        );
        assert!(
            resolve_socket(Some("tcp://10.0.0.1:2375"), None)
                .unwrap_err()
                .to_string()
                .contains("tcp://10.0.0.1:2375")
        );
    }

    #[test]
    fn refusals_are_told_without_their_code() {
        let told = |text: &str| error_message(text.as_bytes());
        assert_eq!(
            told(r#"{"message":"rpc error: code = NotFound desc = node x not found"}"#).as_deref(),
            Some("node x not found")
        );
        assert_eq!(
            told(r#"{"message":"This node is not a swarm manager."}"#).as_deref(),
            Some("This node is not a swarm manager.")
        );
        assert_eq!(told(r#"{"message":"page not found"}"#), None);
        assert_eq!(told("<html>"), None);
    }

    #[test]
    fn segments_are_escaped() {
        assert_eq!(escape("192.0.2.1/24"), "192.0.2.1%2F24");
        assert_eq!(escape("a b?#"), "a%20b%3F%23");
    }
}
