//! PID 1 of the gateway's container. It opens the listening sockets and keeps a worker process running to
//! serve them. The sockets stay open while a worker is replaced, so no client sees "connection refused"
//! during a crash or an upgrade.
//!
//! The supervisor also replaces a frozen worker, which it detects by missing heartbeats. Docker's health check
//! is not used: it would delay each start, start a process for each check, and close the sockets.

use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{SigEvent, SigevNotify, Signal, kill};
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::time::ClockId;
use nix::unistd::Pid;
use socket2::{Domain, Socket, Type};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior};
use tracing::{error, info, warn};

use super::socket_handover::{self, Listener, MAX_FDS, Protocol, READY};

/// The maximum number of connections that wait to be accepted, per socket.
const BACKLOG: i32 = 4096;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The default of [`Options::max_silence`]. It is long enough for an overloaded host.
pub const MAX_SILENCE: Duration = Duration::from_secs(20);
/// How long the supervisor stays stopped after a SIGSTOP.
const RESUME_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct Options {
    /// The ports for HTTP and HTTPS. They are bound on all addresses.
    pub http: u16,
    pub https: u16,
    /// The executable to start as a worker. It must call [`super::worker::run`]. If the file is replaced, a
    /// worker from the new file takes over.
    pub program: PathBuf,
    pub arguments: Vec<OsString>,
    /// A worker that sends no heartbeat for this long is replaced.
    pub max_silence: Duration,
}

/// How long connections are still accepted after the shutdown signal. The signal arrives once all nodes have
/// been notified to stop sending new connections.
const SHUTDOWN_DELAY: Duration = Duration::from_millis(300);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("port {port} cannot be opened")]
    Bind { port: u16, source: io::Error },
    #[error("signals cannot be received")]
    Signals(#[source] io::Error),
    #[error("the supervisor's timer cannot be set")]
    Timer(#[source] nix::Error),
}

/// The file metadata that identifies a version of the worker's executable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    device: u64,
    inode: u64,
    size: u64,
    changed: (i64, i64),
}

#[derive(Debug)]
struct Worker {
    process: Pid,
    start: Instant,
    version: Option<Version>,
    channel: tokio::net::UnixStream,
    /// The time since the last heartbeat. `None` before the first, while the worker waits for the agent.
    silence: Option<Duration>,
}

/// Tracks the workers: the current one, its successor that is still starting, and old ones that are draining
/// their connections.
struct Supervisor {
    options: Options,
    listeners: Vec<Listener>,
    current: Option<Worker>,
    next: Option<Worker>,
    draining: Vec<Worker>,
    /// A version of the executable whose worker never became ready. No worker is started from this version
    /// again.
    broken: Option<Version>,
}

/// Runs workers until SIGTERM, and then waits for them to exit.
///
/// # Errors
///
/// The ports cannot be opened.
pub async fn supervise(options: Options) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate()).map_err(Error::Signals)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(Error::Signals)?;
    let mut child_exited = signal(SignalKind::child()).map_err(Error::Signals)?;
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Nothing else watches the supervisor. If it is stopped, this timer expires, and the kernel resumes it.
    let resume = SigEvent::new(SigevNotify::SigevSignal {
        signal: Signal::SIGCONT,
        si_value: 0,
    });
    let mut resume = Timer::new(ClockId::CLOCK_MONOTONIC, resume).map_err(Error::Timer)?;
    let listeners = bind(options.http, options.https)?;
    let mut supervisor = Supervisor {
        options,
        listeners,
        current: None,
        next: None,
        draining: Vec::new(),
        broken: None,
    };
    loop {
        let expiration = Expiration::OneShot(RESUME_DELAY.into());
        resume
            .set(expiration, TimerSetTimeFlags::empty())
            .map_err(Error::Timer)?;
        tokio::select! {
            _ = ticker.tick() => {
                supervisor.current.iter_mut().for_each(Worker::read_heartbeats);
                supervisor.reconcile();
            }
            _ = child_exited.recv() => supervisor.reap(),
            is_ready = wait_until_ready(&mut supervisor.next) => supervisor.switch(is_ready),
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
        }
    }
    info!("the gateway ends");
    // Keep the listening sockets open for a moment, because new connections may still be in flight.
    tokio::time::sleep(SHUTDOWN_DELAY).await;
    supervisor.listeners.clear();
    let last = supervisor.current.take();
    last.iter().for_each(|worker| worker.send_signal(Signal::SIGINT));
    let next = supervisor.next.take();
    next.iter().for_each(Worker::drain);
    supervisor.draining.extend(last.into_iter().chain(next));
    while !supervisor.draining.is_empty() {
        child_exited.recv().await;
        supervisor.reap();
    }
    // The container's network disappears with its last process. Wait, so that clients can receive the
    // remaining bytes.
    tokio::time::sleep(SHUTDOWN_DELAY).await;
    Ok(())
}

impl Supervisor {
    /// Starts a worker if there is none, if it is frozen, or if the program was replaced.
    fn reconcile(&mut self) {
        // A worker that is not ready is frozen or waits for the agent. It has no clients in either case.
        let is_late = |w: &mut Worker| w.silence.is_none() && w.start.elapsed() > self.options.max_silence;
        for slot in [&mut self.current, &mut self.next] {
            if let Some(late) = slot.take_if(is_late) {
                info!("the new worker is not ready yet; it starts again");
                late.send_signal(Signal::SIGKILL);
            }
        }
        let version = version(&self.options.program);
        if self.next.is_some() || version.is_none() {
            return;
        }
        match &self.current {
            None => self.current = self.start(version),
            Some(current) if current.is_frozen(self.options.max_silence) => {
                warn!("the worker is frozen; a new worker gets ready");
                self.next = self.start(version);
            }
            Some(current) if current.version != version && self.broken != version => {
                info!("the program was replaced; a new worker gets ready");
                self.next = self.start(version);
            }
            Some(_) => {}
        }
    }

    fn start(&self, version: Option<Version>) -> Option<Worker> {
        let started = start(&self.options, &self.listeners, version);
        started
            .inspect_err(|error| error!("{} cannot be started: {error}", self.options.program.display()))
            .ok()
    }

    /// Switches to the new worker if it is ready, and abandons it otherwise.
    fn switch(&mut self, is_ready: bool) {
        let Some(mut next) = self.next.take() else {
            return;
        };
        if is_ready {
            info!("the new worker has taken over");
            next.silence = Some(Duration::ZERO);
            let previous = self.current.replace(next);
            previous.iter().for_each(Worker::drain);
            // A frozen worker is killed only now, because it may still serve some clients.
            let is_frozen = |worker: &&Worker| worker.is_frozen(self.options.max_silence);
            if let Some(frozen) = previous.as_ref().filter(is_frozen) {
                frozen.send_signal(Signal::SIGKILL);
            }
            self.draining.extend(previous);
        } else {
            self.mark_broken(&next);
            next.drain();
            self.draining.push(next);
        }
    }

    fn mark_broken(&mut self, next: &Worker) {
        warn!(
            "the new worker never got ready; the old one keeps running until the program is replaced again"
        );
        self.broken = next.version;
    }

    /// Reaps processes that have exited. As PID 1, the supervisor also inherits orphaned processes.
    fn reap(&mut self) {
        while let Ok(status) = waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            let Some(process) = status.pid() else {
                return;
            };
            self.draining.retain(|worker| worker.process != process);
            if let Some(next) = self.next.take_if(|worker| worker.process == process) {
                self.mark_broken(&next);
            }
            if let Some(current) = self.current.take_if(|worker| worker.process == process) {
                warn!("the worker ended ({status:?}); another one starts");
                // A worker that fails right after its start is restarted only at the next periodic check, so
                // that a crash loop does not keep the machine busy.
                if current.start.elapsed() > POLL_INTERVAL {
                    self.reconcile();
                }
            }
        }
    }
}

impl Worker {
    /// Runs at each periodic check. The silence is counted in checks, and not by the clock, so that a pause of
    /// the whole container or host does not count.
    fn read_heartbeats(&mut self) {
        self.silence = match self.channel.try_read(&mut [0; 64]) {
            Ok(1..) => Some(Duration::ZERO),
            // `reap` handles a worker that has closed the channel by exiting.
            Ok(0) | Err(_) => self.silence.map(|silence| silence + POLL_INTERVAL),
        };
    }

    fn is_frozen(&self, max_silence: Duration) -> bool {
        self.silence.is_some_and(|silence| silence >= max_silence)
    }

    /// Signals the worker to accept no more connections, and to exit after its last connection.
    fn drain(&self) {
        self.send_signal(Signal::SIGTERM);
    }

    /// Sends a signal. Errors are ignored, because the worker may have exited already.
    fn send_signal(&self, signal: Signal) {
        kill(self.process, signal).ok();
    }
}

/// Waits until the worker accepts connections. Returns false if it exits first.
async fn wait_until_ready(worker: &mut Option<Worker>) -> bool {
    match worker {
        Some(worker) => matches!(worker.channel.read_u8().await, Ok(READY)),
        None => std::future::pending().await,
    }
}

fn start(
    options: &Options,
    listeners: &[Listener],
    version: Option<Version>,
) -> Result<Worker, Box<dyn std::error::Error>> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut command = Command::new(&options.program);
    command
        .args(&options.arguments)
        .stdin(Stdio::from(OwnedFd::from(theirs)));
    socket_handover::send(&ours, listeners)?;
    ours.set_nonblocking(true)?;
    let channel = tokio::net::UnixStream::from_std(ours)?;
    // `reap` notices when the process exits.
    let process = command.spawn()?;
    let process = Pid::from_raw(i32::try_from(process.id())?);
    Ok(Worker {
        process,
        start: Instant::now(),
        version,
        channel,
        silence: None,
    })
}

fn version(program: &Path) -> Option<Version> {
    let file = std::fs::metadata(program).ok()?;
    let changed = (file.mtime(), file.mtime_nsec());
    Some(Version {
        device: file.dev(),
        inode: file.ino(),
        size: file.size(),
        changed,
    })
}

/// Binds one socket per core and port. The kernel spreads connections over them, so that a worker's threads
/// need not share a queue.
fn bind(http: u16, https: u16) -> Result<Vec<Listener>, Error> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let mut listeners = Vec::new();
    for (protocol, port) in [(Protocol::Http, http), (Protocol::Https, https)] {
        for _ in 0..cores.min(MAX_FDS / 2) {
            let socket = listen(port).map_err(|source| Error::Bind { port, source })?;
            listeners.push(Listener { protocol, socket });
        }
    }
    Ok(listeners)
}

fn listen(port: u16) -> io::Result<TcpListener> {
    let dual_stack = SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
    let ipv4_only = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    // A machine may have no IPv6 at all.
    let (socket, address) = match Socket::new(Domain::IPV6, Type::STREAM, None) {
        Ok(socket) => {
            socket.set_only_v6(false)?;
            (socket, dual_stack)
        }
        Err(_) => (Socket::new(Domain::IPV4, Type::STREAM, None)?, ipv4_only),
    };
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
