//! `skep relay`: forwards connections from `/var/run/docker.sock` to the agent. Decides how long requests
//! wait while the agent restarts. If the agent stays down, requests go to the Docker Engine instead. Requests
//! about the swarm then get the error "Skep is not running on this node".
//!
//! The relay is a separate process, and systemd holds its socket. An upgrade of the agent or of Docker
//! therefore does not close the socket, and containers that have mounted it can keep using it.
//!
//! The streams of a local `docker exec` bypass the agent. If its restart ended them, the CLI would exit with 0.

use std::io::{self, stdin};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use parking_lot::Mutex;
use sd_notify::NotifyState;
use skep_api::{copy_both_ways, is_swarm_path};
use skep_common::next_connection;
use skep_host::error_format::chain;
use skep_host::io::systemd::property;
use tokio::io::{AsyncReadExt, AsyncWriteExt, sink};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{Instant, sleep, timeout};

/// How long requests wait for the agent, counted from the time it went down. After that, requests go directly
/// to the Engine.
const AGENT_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Same limit as Docker's (Go's `DefaultMaxHeaderBytes`).
const MAX_HEADER_SIZE: usize = 1 << 20;
const FIRST_READ_SIZE: usize = 4096;
/// An exec in a task of another node must work although this node's Engine hangs.
const EXEC_LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for a refused client to close its connection.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
/// The first line of an HTTP/2 connection (RFC 9113, 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
const AGENT_DOWN_MESSAGE: &str = "Skep is not running on this node: see systemctl status skep";

/// Forwards connections to the agent, or to the Engine if the agent is down.
pub struct Relay {
    agent: PathBuf,
    engine: PathBuf,
    /// The agent's systemd unit. If the unit was stopped, requests do not wait for the agent.
    unit: Option<&'static str>,
    /// How long requests wait for an agent that is down.
    wait_timeout: Duration,
    /// When the agent was first found to be down.
    down_since: Mutex<Option<Instant>>,
}

/// Serves the socket that systemd passes as standard input.
///
/// # Errors
/// When standard input is not a Unix socket.
pub async fn run(agent: PathBuf, engine: PathBuf) -> anyhow::Result<()> {
    let socket = std::os::unix::net::UnixListener::from(stdin().as_fd().try_clone_to_owned()?);
    socket
        .local_addr()
        .context("standard input is not a Unix socket")?;
    socket.set_nonblocking(true)?;
    let listener = UnixListener::from_std(socket).context("take the socket from systemd")?;
    sd_notify::notify(&[NotifyState::Ready]).context("notify systemd")?;
    let relay = Relay::new(agent, engine, Some("skep.service"), AGENT_WAIT_TIMEOUT);
    match relay.serve(listener).await {}
}

/// The agent's second socket, which is only for the relay. Only root may connect. Each connection starts with
/// the client's uid (4 bytes, big-endian), so that no client can impersonate another user.
pub fn relay_socket(agent: &Path) -> PathBuf {
    agent.with_file_name("relay.sock")
}

impl Relay {
    pub fn new(
        agent: PathBuf,
        engine: PathBuf,
        unit: Option<&'static str>,
        wait_timeout: Duration,
    ) -> Arc<Relay> {
        Arc::new(Relay {
            agent,
            engine,
            unit,
            wait_timeout,
            down_since: Mutex::default(),
        })
    }

    pub async fn serve(self: Arc<Relay>, listener: UnixListener) -> ! {
        loop {
            let client = next_connection(&listener).await;
            let relay = self.clone();
            tokio::spawn(async move {
                if let Err(error) = relay.handle_connection(client).await {
                    tracing::debug!(error = %chain(&error), "a connection ended");
                }
            });
        }
    }

    async fn handle_connection(self: &Arc<Relay>, mut client: UnixStream) -> io::Result<()> {
        let uid = client.peer_cred()?.uid();
        // Clients send the start of an exec in one write, on a new connection.
        let mut first = Vec::with_capacity(FIRST_READ_SIZE);
        if client.read_buf(&mut first).await? == 0 {
            return Ok(());
        }
        if let Some((id, request)) = exec_start(&first)
            && let Ok(Ok(true)) = timeout(EXEC_LOOKUP_TIMEOUT, self.is_local_exec(id)).await
        {
            let mut engine = UnixStream::connect(&self.engine).await?;
            engine.write_all(&request).await?;
            return copy_both_ways(&mut client, &mut engine).await;
        }
        if let Some(mut agent) = self.wait_for_agent(uid).await {
            agent.write_all(&first).await?;
            return copy_both_ways(&mut client, &mut agent).await;
        }
        let Some(mut request) = read_head(&mut client, first).await? else {
            return Ok(());
        };
        if is_swarm_path(request_target(&request)) || creates_overlay(&mut client, &mut request).await? {
            return refuse(client, AGENT_DOWN_MESSAGE).await;
        }
        let Ok(mut engine) = UnixStream::connect(&self.engine).await else {
            return refuse(
                client,
                "neither Skep nor the Docker Engine is running on this node",
            )
            .await;
        };
        add_connection_close(&mut request);
        engine.write_all(&request).await?;
        copy_both_ways(&mut client, &mut engine).await
    }

    /// Whether the Engine has this exec. The agent has those in the tasks of other nodes.
    async fn is_local_exec(&self, id: &str) -> io::Result<bool> {
        let mut engine = UnixStream::connect(&self.engine).await?;
        engine
            .write_all(format!("GET /exec/{id}/json HTTP/1.0\r\n\r\n").as_bytes())
            .await?;
        let mut response = Vec::new();
        engine.read_to_end(&mut response).await?;
        Ok(response.starts_with(b"HTTP/1.0 200 "))
    }

    /// Connects to the agent on behalf of user `uid`. Returns `None` if the agent was stopped, or has been
    /// down for too long.
    async fn wait_for_agent(self: &Arc<Relay>, uid: u32) -> Option<UnixStream> {
        let mut was_stopped = false;
        loop {
            if let Ok(agent) = self.connect(uid).await {
                *self.down_since.lock() = None;
                return Some(agent);
            }
            // The agent counts as stopped only if systemd reports its unit as stopped in two consecutive
            // checks, because the unit is briefly inactive during a restart.
            let is_stopped = self.is_stopped().await;
            if self.downtime() > self.wait_timeout || (was_stopped && is_stopped) {
                return None;
            }
            was_stopped = is_stopped;
            sleep(RETRY_DELAY).await;
        }
    }

    async fn connect(&self, uid: u32) -> io::Result<UnixStream> {
        let mut agent = UnixStream::connect(relay_socket(&self.agent)).await?;
        agent.write_u32(uid).await?;
        Ok(agent)
    }

    fn downtime(self: &Arc<Relay>) -> Duration {
        let mut down_since = self.down_since.lock();
        if down_since.is_none() {
            tokio::spawn(self.clone().watch_for_recovery());
        }
        down_since.get_or_insert_with(Instant::now).elapsed()
    }

    /// Resets `down_since` when the agent is back. This runs in the background, because the agent may recover
    /// and go down again between two requests. The second outage would otherwise be timed from the start of
    /// the first.
    async fn watch_for_recovery(self: Arc<Relay>) {
        while UnixStream::connect(&self.agent).await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        *self.down_since.lock() = None;
    }

    async fn is_stopped(&self) -> bool {
        let Some(unit) = self.unit else { return false };
        let state = property(unit, "ActiveState").await;
        matches!(state.as_deref(), Ok("inactive" | "failed"))
    }
}

/// If the request attaches to an exec, returns its id, and the request without the API version. The agent accepts
/// versions that the Engine may refuse.
fn exec_start(request: &[u8]) -> Option<(&str, Vec<u8>)> {
    let (version, rest) = request_target(request).split_once("/exec/")?;
    let id = rest.strip_suffix("/start")?;
    let rest = request.strip_prefix(b"POST ")?.strip_prefix(version.as_bytes())?;
    let is_exec = id.bytes().all(|byte| byte.is_ascii_hexdigit()) && version.matches('/').count() <= 1;
    (is_exec && asks_for_upgrade(request)).then(|| (id, [b"POST ", rest].concat()))
}

fn asks_for_upgrade(request: &[u8]) -> bool {
    request
        .windows(10)
        .any(|ten| ten.eq_ignore_ascii_case(b"\r\nupgrade:"))
}

/// Completes the headers of the first request, which begins with `bytes`. Also returns any bytes that arrived
/// after them. Returns `None` if the client closes first.
async fn read_head(client: &mut UnixStream, mut bytes: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    while !bytes.windows(4).any(|four| four == b"\r\n\r\n") {
        if client.read_buf(&mut bytes).await? == 0 {
            return Ok(None);
        }
        if bytes.len() > MAX_HEADER_SIZE {
            return Err(io::Error::other("the request's headers are too long"));
        }
    }
    Ok(Some(bytes))
}

/// Returns the path in the request line.
fn request_target(request: &[u8]) -> &str {
    let line = request.split(|&byte| byte == b'\r').next().unwrap_or_default();
    let line = std::str::from_utf8(line).unwrap_or_default();
    line.split(' ').nth(1).unwrap_or_default()
}

/// Whether the request creates an overlay network, which the Engine alone cannot do. Reads the request's
/// body.
async fn creates_overlay(client: &mut UnixStream, request: &mut Vec<u8>) -> io::Result<bool> {
    if !request_target(request).ends_with("/networks/create") {
        return Ok(false);
    }
    let is_complete = |request: &[u8]| {
        let text = String::from_utf8_lossy(request);
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        let length = head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length")
                .then(|| value.trim().parse().ok())?
        });
        body.len() >= length.unwrap_or(0)
    };
    while !is_complete(request) && request.len() < MAX_HEADER_SIZE {
        if client.read_buf(request).await? == 0 {
            break;
        }
    }
    Ok(request.windows(9).any(|nine| nine == b"\"overlay\""))
}

/// Adds `Connection: close`, so that the client's next request opens a new connection, which can go to the
/// agent again. An upgraded connection (attach, exec, build) has no next request. The start of an HTTP/2
/// connection only looks like a request, and must not be changed.
fn add_connection_close(request: &mut Vec<u8>) {
    let end_of_line = request.windows(2).position(|two| two == b"\r\n");
    let changes_protocol = request.starts_with(HTTP2_PREFACE) || asks_for_upgrade(request);
    if let Some(at) = end_of_line.filter(|_| !changes_protocol) {
        let close = b"\r\nConnection: close";
        request.splice(at..at, close.iter().copied());
    }
}

async fn refuse(mut client: UnixStream, message: &str) -> io::Result<()> {
    let body = serde_json::json!({ "message": message }).to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    client.write_all(response.as_bytes()).await?;
    client.shutdown().await?;
    // Drain the rest of the request. If the socket were closed with unread data, the client would get an
    // error instead of the response (unix(7)).
    match timeout(LINGER_TIMEOUT, tokio::io::copy(&mut client, &mut sink())).await {
        Ok(read) => read.map(|_| ()),
        Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests;
