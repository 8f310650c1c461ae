//! The process that serves clients. It gets its sockets from the supervisor and its routes from the agent. It runs one thread per
//! core. Each thread has its own runtime and its own connections to tasks, so threads never wait for each other.
//!
//! On SIGTERM, the worker stops accepting, closes each connection after its current request, and then exits.

use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use nix::sys::memfd::{MFdFlags, memfd_create};
use skep_common::chain;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UnixStream};
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tracing::info;

use super::accept::Server;
use super::access_log::AccessLog;
use super::ask::Asker;
use super::handover::{self, Listener, Protocol, READY};
pub use super::limits::Times;
use super::limits::{Limits, memory_limit};
use super::passwords::Passwords;
use super::state::Gateway;
use super::{certificates, feed, tls};

/// How many unsent bytes the kernel buffers for a client that is not reading (`TCP_NOTSENT_LOWAT`).
const UNSENT: u32 = 256 * 1024;
/// The value to use instead of [`UNSENT`] if the container has a memory limit.
const UNSENT_IF_CONFINED: u32 = 32 * 1024;

/// How long the last worker keeps accepting connections after the shutdown signal.
const LAST_CALL: Duration = Duration::from_secs(1);
/// The process exits once it has had no connections for this long.
const QUIET: Duration = Duration::from_millis(200);
/// The timeout for sending the final report to the agent.
const LAST_REPORT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Options {
    /// The agent's socket, such as `/run/skep-gateway/feed.sock`.
    pub feed: PathBuf,
    /// How long active connections may stay open after SIGTERM.
    pub patience: Duration,
    /// The maximum number of connections per address (per /64 for IPv6). The same limit applies to open HTTP/2 requests.
    pub connections_of_client: u32,
    /// The memory limit of the container, in bytes.
    pub memory: Option<u64>,
    pub times: Times,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            feed: PathBuf::from("/run/skep-gateway/feed.sock"),
            patience: Duration::from_secs(3600),
            connections_of_client: 1000,
            memory: memory_limit(),
            times: Times::default(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Handover(#[from] handover::Error),
    #[error(transparent)]
    Tls(#[from] certificates::Error),
    #[error("{0} failed")]
    System(&'static str, #[source] std::io::Error),
}

fn failed(what: &'static str) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::System(what, error)
}

/// Serves clients until SIGTERM. The caller must then exit the process, because the worker's threads keep running.
///
/// # Errors
///
/// The process was not started by [`super::supervisor::supervise`], or the system has no memory or threads left.
pub async fn work(options: Options) -> Result<(), Error> {
    // Silence pingora, which logs every client that disconnects early. The gateway does its own logging.
    log::set_max_level(log::LevelFilter::Off);
    // Use tokio's timers, because pingora's need a thread that wakes up a hundred times a second.
    pingora_timeout::fast_timeout::set_fast_timeout_to_tokio_threshold(Some(Duration::ZERO));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed("waiting for signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed("waiting for signals"))?;
    let (listeners, line) = handover::receive()?;
    line.set_nonblocking(true)
        .map_err(failed("talking to the supervisor"))?;
    let mut line = UnixStream::from_std(line).map_err(failed("talking to the supervisor"))?;

    let host = nix::unistd::gethostname()
        .unwrap_or_default()
        .into_encoded_bytes();
    let limits = Arc::new(Limits::new(
        options.memory,
        options.connections_of_client,
        options.times,
    ));
    let gateway = Arc::new(Gateway {
        state: Arc::default(),
        limits: limits.clone(),
        log: AccessLog::new(std::io::stdout()),
        asker: Asker::default(),
        began: Instant::now(),
        passwords: Passwords::new(std::thread::available_parallelism().map_or(1, usize::from)),
        name: HeaderValue::from_bytes(&host).unwrap_or_else(|_| HeaderValue::from_static("gateway")),
    });
    let (is_ready, mut ready) = watch::channel(false);
    let (reports, asks) = mpsc::channel(1);
    tokio::spawn(feed::follow(options.feed, gateway.clone(), is_ready, asks));
    tokio::select! {
        _ = ready.wait_for(|ready| *ready) => {}
        () = ended(&mut line) => return Ok(()),
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    }
    let (replace, replaced) = watch::channel(false);
    let threads = start(&gateway, listeners, &replaced)?;
    info!("taking connections with {} threads", threads.len());
    line.write_all(&[READY])
        .await
        .map_err(failed("telling the supervisor"))?;

    tokio::select! {
        _ = terminate.recv() => drop(replace.send_replace(true)),
        // No worker takes over. Keep accepting for a moment, because queued connections would be lost when the sockets close.
        _ = interrupt.recv() => drop(tokio::spawn(async move {
            tokio::time::sleep(LAST_CALL).await;
            replace.send_replace(true);
        })),
        () = ended(&mut line) => {}
    }
    info!("closing; {} connections are open", limits.open());
    for closing in &threads {
        closing.send_replace(true);
    }
    let quiet = async {
        loop {
            limits.ended().await;
            tokio::time::sleep(QUIET).await;
            if limits.open() == 0 {
                return;
            }
        }
    };
    // Connections that outlast the drain timeout are closed when the process exits.
    tokio::time::timeout(options.patience, quiet).await.ok();
    report(&reports).await;
    Ok(())
}

/// Reports the remaining request counters to the agent. If the agent is unreachable, they are lost.
async fn report(reports: &mpsc::Sender<feed::Ask>) {
    let (ask, is_done) = oneshot::channel();
    if reports.send(ask).await.is_ok() {
        tokio::time::timeout(LAST_REPORT, is_done).await.ok();
    }
}

/// Waits for the supervisor to exit. The supervisor sends nothing after the sockets.
async fn ended(line: &mut UnixStream) {
    line.read_u8().await.ok();
}

/// Starts one thread per pair of HTTP and HTTPS sockets. The supervisor creates one pair per core. Returns a shutdown sender for each thread.
fn start(
    gateway: &Arc<Gateway>,
    listeners: Vec<Listener>,
    replaced: &watch::Receiver<bool>,
) -> Result<Vec<watch::Sender<bool>>, Error> {
    let (plain, tls): (Vec<_>, Vec<_>) = listeners
        .into_iter()
        .partition(|listener| listener.protocol == Protocol::Http);
    let acceptor = TlsAcceptor::from(tls::config(gateway.state.clone())?);
    let authorities = Arc::new(authorities()?);
    let mut shares: Vec<Vec<Listener>> = Vec::new();
    shares.resize_with(plain.len().max(tls.len()), Vec::new);
    for listeners in [plain, tls] {
        for (share, listener) in shares.iter_mut().zip(listeners) {
            prepare(&listener, gateway.limits.is_confined).map_err(failed("preparing a socket"))?;
            share.push(listener);
        }
    }
    let mut threads = Vec::new();
    for share in shares {
        let (close, closing) = watch::channel(false);
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(failed("starting a runtime"))?;
        let (gateway, acceptor, authorities) = (gateway.clone(), acceptor.clone(), authorities.clone());
        let replaced = replaced.clone();
        let serve = move || {
            runtime.block_on(async move {
                let path = format!("/proc/self/fd/{}", authorities.as_raw_fd());
                let server = Server::new(gateway, acceptor, closing, replaced, path);
                for Listener { protocol, socket } in share {
                    match TcpListener::from_std(socket) {
                        Ok(socket) => drop(tokio::spawn(
                            server.clone().accept(socket, protocol == Protocol::Https),
                        )),
                        Err(error) => tracing::error!(error = %chain(&error), "a socket cannot be used"),
                    }
                }
                // The thread runs until the process exits.
                std::future::pending::<()>().await;
            });
        };
        std::thread::Builder::new()
            .name("gateway".to_owned())
            .spawn(serve)
            .map_err(failed("starting a thread"))?;
        threads.push(close);
    }
    Ok(threads)
}

/// Sets the socket options on the listener. On Linux, accepted connections inherit them, which saves system calls.
fn prepare(listener: &Listener, is_confined: bool) -> std::io::Result<()> {
    listener.socket.set_nonblocking(true)?;
    let socket = SockRef::from(&listener.socket);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(if is_confined { UNSENT_IF_CONFINED } else { UNSENT })?;
    let probes = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(10));
    socket.set_tcp_keepalive(&probes.with_retries(6))
}

/// Creates an in-memory file with a placeholder CA certificate.
///
/// The certificates of tasks are not verified. But pingora needs at least one CA to make a TLS connection, and a container may have none. Without this file, each thread would also keep two copies of all the system's CAs.
fn authorities() -> Result<OwnedFd, Error> {
    let file = memfd_create("authorities", MFdFlags::MFD_CLOEXEC)
        .map_err(|error| failed("making a file")(error.into()))?;
    let mut file = std::fs::File::from(file);
    file.write_all(certificates::authority()?.as_bytes())
        .map_err(failed("writing a file"))?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn connections_inherit_the_settings_of_their_socket() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = Listener {
            protocol: Protocol::Http,
            socket,
        };
        prepare(&listener, false).unwrap();
        let _client = TcpStream::connect(listener.socket.local_addr().unwrap()).unwrap();
        let (connection, _) = listener.socket.accept().unwrap();
        let connection = SockRef::from(&connection);
        assert!(connection.tcp_nodelay().unwrap());
        assert!(connection.keepalive().unwrap());
        assert_eq!(connection.tcp_notsent_lowat().unwrap(), UNSENT);
    }
}
