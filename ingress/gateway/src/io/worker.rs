//! The process that serves clients. It gets its sockets from the supervisor and its routes from the agent. It
//! runs one thread per core. Each thread has its own runtime and its own connections to tasks, so threads
//! never wait for each other.
//!
//! On SIGTERM, the worker stops accepting, closes each connection after its current request, and then exits.

use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use nix::sys::memfd::{MFdFlags, memfd_create};
use parking_lot::RwLock;
use skep_common::chain;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, UnixStream};
use tokio::runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tracing::info;

use super::accept::Server;
use super::access_log::AccessLog;
pub use super::limits::Timeouts;
use super::limits::{Limits, memory_limit};
use super::password_queue::PasswordQueue;
use super::reachability::Reachability;
use super::socket_handover::{self, Listener, Protocol, READY};
use super::subrequest::SubrequestClient;
use super::worker_state::Gateway;
use super::{certificates, feed, tls};

/// How many unsent bytes the kernel buffers for a client that is not reading (`TCP_NOTSENT_LOWAT`).
const NOTSENT_LOWAT: u32 = 256 * 1024;
/// The value to use instead of [`NOTSENT_LOWAT`] if the container has a memory limit.
const NOTSENT_LOWAT_LOW_MEMORY: u32 = 32 * 1024;

/// How long a worker keeps accepting connections after the shutdown signal, if no other worker takes over.
const SHUTDOWN_ACCEPT_PERIOD: Duration = Duration::from_secs(1);
/// During shutdown, the process exits once it has had no connections for this long.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// The timeout for sending the final report to the agent.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Options {
    /// The agent's socket, such as `/run/skep-gateway/feed.sock`.
    pub feed: PathBuf,
    /// How long active connections may stay open after SIGTERM.
    pub drain_timeout: Duration,
    /// The maximum number of connections per address (per /64 for IPv6). The same limit applies to open
    /// HTTP/2 requests.
    pub max_connections_per_client: u32,
    /// The memory limit of the container, in bytes.
    pub memory: Option<u64>,
    pub timeouts: Timeouts,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            feed: skep_model::gateway::SOCKET.into(),
            drain_timeout: Duration::from_secs(3600),
            max_connections_per_client: 1000,
            memory: memory_limit(),
            timeouts: Timeouts::default(),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Handover(#[from] socket_handover::Error),
    #[error(transparent)]
    Tls(#[from] certificates::Error),
    #[error("{0} failed")]
    System(&'static str, #[source] std::io::Error),
}

fn failed(what: &'static str) -> impl Fn(std::io::Error) -> Error {
    move |error| Error::System(what, error)
}

/// Serves clients until SIGTERM. The caller must then exit the process, because the worker's threads keep
/// running.
///
/// # Errors
///
/// The process was not started by [`super::supervisor::supervise`], or the system has no memory or threads
/// left.
pub async fn run(options: Options) -> Result<(), Error> {
    // Silence pingora, which logs every client that disconnects early. The gateway does its own logging.
    log::set_max_level(log::LevelFilter::Off);
    // Use tokio's timers, because pingora's need a thread that wakes up a hundred times a second.
    pingora_timeout::fast_timeout::set_fast_timeout_to_tokio_threshold(Some(Duration::ZERO));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed("waiting for signals"))?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed("waiting for signals"))?;
    let (listeners, channel) = socket_handover::receive()?;
    channel
        .set_nonblocking(true)
        .map_err(failed("talking to the supervisor"))?;
    let channel = UnixStream::from_std(channel).map_err(failed("talking to the supervisor"))?;
    let (mut channel, mut to_supervisor) = channel.into_split();

    let host = nix::unistd::gethostname()
        .unwrap_or_default()
        .into_encoded_bytes();
    let limits = Arc::new(Limits::new(
        options.memory,
        options.max_connections_per_client,
        options.timeouts,
    ));
    let gateway = Arc::new(Gateway {
        state: Arc::default(),
        deny_list: RwLock::default(),
        limits: limits.clone(),
        log: AccessLog::new(std::io::stdout()),
        subrequests: SubrequestClient::default(),
        reachability: Reachability::default(),
        started_at: Instant::now(),
        passwords: PasswordQueue::new(std::thread::available_parallelism().map_or(1, usize::from)),
        name: HeaderValue::from_bytes(&host).unwrap_or_else(|_| HeaderValue::from_static("gateway")),
    });
    let probed = gateway.clone();
    tokio::spawn(async move { probed.reachability.run(|| probed.state.load_full()).await });
    let (is_ready, mut ready) = watch::channel(false);
    let (reports, flush_requests) = mpsc::channel(1);
    tokio::spawn(feed::follow(
        options.feed,
        gateway.clone(),
        is_ready,
        flush_requests,
    ));
    tokio::select! {
        _ = ready.wait_for(|ready| *ready) => {}
        () = supervisor_exited(&mut channel) => return Ok(()),
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    }
    let (replace, replaced) = watch::channel(false);
    let mut heartbeats = Vec::new();
    let threads = spawn_threads(&gateway, listeners, &replaced, &mut heartbeats)?;
    info!("taking connections with {} threads", threads.len());
    to_supervisor
        .write_all(&[READY])
        .await
        .map_err(failed("notifying the supervisor"))?;
    tokio::spawn(send_heartbeats(heartbeats, to_supervisor));

    tokio::select! {
        _ = terminate.recv() => drop(replace.send_replace(true)),
        // SIGINT means that the gateway shuts down, so no other worker will take over. Keep accepting for a
        // moment, because queued connections would be lost when the sockets close.
        _ = interrupt.recv() => drop(tokio::spawn(async move {
            tokio::time::sleep(SHUTDOWN_ACCEPT_PERIOD).await;
            replace.send_replace(true);
        })),
        () = supervisor_exited(&mut channel) => {}
    }
    info!("closing; {} connections are open", limits.open_connections());
    for closing in &threads {
        closing.send_replace(true);
    }
    let quiet = async {
        loop {
            limits.wait_until_empty().await;
            tokio::time::sleep(QUIET_PERIOD).await;
            if limits.open_connections() == 0 {
                return;
            }
        }
    };
    // Connections that outlast the drain timeout are closed when the process exits.
    tokio::time::timeout(options.drain_timeout, quiet).await.ok();
    flush_counters(&reports).await;
    Ok(())
}

/// Reports the remaining request counters to the agent. If the agent is unreachable, they are lost.
async fn flush_counters(reports: &mpsc::Sender<feed::FlushRequest>) {
    let (request, is_done) = oneshot::channel();
    if reports.send(request).await.is_ok() {
        tokio::time::timeout(FINAL_REPORT_TIMEOUT, is_done).await.ok();
    }
}

/// Sends a heartbeat each time that all threads have sent theirs. Returns if a thread or the supervisor has
/// ended.
async fn send_heartbeats(mut threads: Vec<mpsc::Receiver<()>>, mut supervisor: OwnedWriteHalf) -> Option<()> {
    loop {
        for thread in &mut threads {
            thread.recv().await?;
        }
        supervisor.write_all(&[READY]).await.ok()?;
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// Waits for the supervisor to exit. The supervisor sends nothing after the sockets.
async fn supervisor_exited(channel: &mut OwnedReadHalf) {
    channel.read_u8().await.ok();
}

/// Starts one thread per pair of HTTP and HTTPS sockets. The supervisor creates one pair per core. Returns a
/// shutdown sender for each thread, and adds the receiver of its heartbeats to `heartbeats`.
fn spawn_threads(
    gateway: &Arc<Gateway>,
    listeners: Vec<Listener>,
    replaced: &watch::Receiver<bool>,
    heartbeats: &mut Vec<mpsc::Receiver<()>>,
) -> Result<Vec<watch::Sender<bool>>, Error> {
    let (plain, tls): (Vec<_>, Vec<_>) = listeners
        .into_iter()
        .partition(|listener| listener.protocol == Protocol::Http);
    let acceptor = TlsAcceptor::from(tls::config(gateway.state.clone())?);
    let authorities = Arc::new(placeholder_ca_file()?);
    let mut groups: Vec<Vec<Listener>> = Vec::new();
    groups.resize_with(plain.len().max(tls.len()), Vec::new);
    for listeners in [plain, tls] {
        for (group, listener) in groups.iter_mut().zip(listeners) {
            configure_listener(&listener, gateway.limits.has_memory_limit)
                .map_err(failed("preparing a socket"))?;
            group.push(listener);
        }
    }
    let mut threads = Vec::new();
    for group in groups {
        let (close, closing) = watch::channel(false);
        let (heartbeat, receiver) = mpsc::channel(1);
        heartbeats.push(receiver);
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(failed("starting a runtime"))?;
        let gateway = gateway.clone();
        let acceptor = acceptor.clone();
        let authorities = authorities.clone();
        let replaced = replaced.clone();
        let serve = move || {
            runtime.block_on(async move {
                let path = format!("/proc/self/fd/{}", authorities.as_raw_fd());
                let server = Server::new(gateway, acceptor, closing, replaced, heartbeat.clone(), path);
                for Listener { protocol, socket } in group {
                    match TcpListener::from_std(socket) {
                        Ok(socket) => drop(tokio::spawn(
                            server.clone().accept(socket, protocol == Protocol::Https),
                        )),
                        Err(error) => tracing::error!(error = %chain(&error), "a socket cannot be used"),
                    }
                }
                // Requests send heartbeats too, because this future waits behind a whole batch of tasks.
                // A waiting `send` would reserve the channel's only slot, and so keep them out.
                loop {
                    heartbeat.try_send(()).ok();
                    tokio::time::sleep(HEARTBEAT_INTERVAL).await;
                }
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

/// Sets the socket options on the listener. On Linux, accepted connections inherit them, which saves system
/// calls.
fn configure_listener(listener: &Listener, has_memory_limit: bool) -> std::io::Result<()> {
    listener.socket.set_nonblocking(true)?;
    let socket = SockRef::from(&listener.socket);
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(if has_memory_limit {
        NOTSENT_LOWAT_LOW_MEMORY
    } else {
        NOTSENT_LOWAT
    })?;
    let probes = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(10));
    socket.set_tcp_keepalive(&probes.with_retries(6))
}

/// Creates an in-memory file with a placeholder CA certificate.
///
/// The certificates of tasks are not verified. But pingora needs at least one CA to make a TLS connection,
/// and a container may have none. Without this file, each thread would also keep two copies of all the
/// system's CAs.
fn placeholder_ca_file() -> Result<OwnedFd, Error> {
    let file = memfd_create("authorities", MFdFlags::MFD_CLOEXEC)
        .map_err(|error| failed("creating a file")(error.into()))?;
    let mut file = std::fs::File::from(file);
    file.write_all(certificates::placeholder_ca()?.as_bytes())
        .map_err(failed("writing a file"))?;
    Ok(file.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_blocked_thread_stops_the_heartbeats() {
        let (ours, mut supervisor) = UnixStream::pair().unwrap();
        let (_reader, writer) = ours.into_split();
        writer.writable().await.unwrap();
        // The first thread gets further than the second.
        let threads = [5, 2].map(|count| {
            let (sender, receiver) = mpsc::channel(count);
            (0..count).for_each(|_| sender.try_send(()).unwrap());
            (sender, receiver)
        });
        let (_senders, receivers): (Vec<_>, Vec<_>) = threads.into_iter().unzip();
        let sending = tokio::time::timeout(HEARTBEAT_INTERVAL * 10, send_heartbeats(receivers, writer));
        assert!(sending.await.is_err());
        let mut received = Vec::new();
        supervisor.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, [READY; 2]);
    }

    #[test]
    fn connections_inherit_the_settings_of_their_socket() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = Listener {
            protocol: Protocol::Http,
            socket,
        };
        configure_listener(&listener, false).unwrap();
        let _client = TcpStream::connect(listener.socket.local_addr().unwrap()).unwrap();
        let (connection, _) = listener.socket.accept().unwrap();
        let connection = SockRef::from(&connection);
        assert!(connection.tcp_nodelay().unwrap());
        assert!(connection.keepalive().unwrap());
        assert_eq!(connection.tcp_notsent_lowat().unwrap(), NOTSENT_LOWAT);
    }
}
