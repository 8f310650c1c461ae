//! Wraps a client's connection for pingora, and adds three timeouts that pingora lacks. They limit the time
//! to send a request's head (against slowloris attacks), the time to read a response, and the time between
//! requests.
//!
//! The connection also keeps requests apart: pingora sees the bytes of one request at a time, and pipelined
//! bytes wait. An idle connection has no buffers.

use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_trait::async_trait;
use pingora_core::protocols::raw_connect::ProxyDigest;
use pingora_core::protocols::tls::SslDigest;
use pingora_core::protocols::{
    ALPN, GetProxyDigest, GetSocketDigest, GetTimingDigest, Peek, Shutdown, SocketDigest, Ssl, TimingDigest,
    UniqueID, UniqueIDType,
};
use socket2::SockRef;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, Sleep};

use self::http2_throttle::Burst;
use super::body_tracker::UnsentGuard;
use super::memory_budget::MemoryAccount;
use crate::core::request_target::RequestLine;
use crate::core::request_target::http2_frames::FrameRewriter;
pub use shared_state::{ConnectionState, Phase};
pub use socket::Socket;

mod http2_throttle;
mod read;
mod shared_state;
mod socket;
mod write;

/// The bytes to reserve in the memory budget for the unsent frames of an HTTP/2 connection whose client stops
/// reading. Memory for response bodies is reserved separately, by each request.
const STALLED_FRAME_BYTES: u64 = 128 * 1024;

#[derive(Debug)]
pub struct Connection {
    /// The client's socket. It is `None` only while the connection is being dropped.
    socket: Option<Socket>,
    is_http2: bool,
    /// The frame rewriter, which is set once the connection is served as HTTP/2.
    frames: Option<FrameRewriter>,
    burst: Burst,
    /// How far the first line of the current HTTP/1 request has been read.
    line: RequestLine,
    state: Arc<ConnectionState>,
    /// The metadata (*digest*) that pingora passes to each request. It carries the connection's
    /// [`ConnectionState`].
    digest: Arc<ProxyDigest>,
    tls: Option<Arc<SslDigest>>,
    /// Bytes from the client that pingora has not read yet.
    read_ahead: Vec<u8>,
    /// The number of bytes read so far of the current request head.
    head_len: usize,
    /// The deadline for receiving the current request head.
    deadline: Instant,
    /// The write buffer. The bytes from offset `sent` on have not been written to the socket yet.
    write_buffer: Vec<u8>,
    sent: usize,
    stall: Stall,
    /// A guard that is held while writes to the socket would block.
    blocked: Option<UnsentGuard>,
    timer: Option<Pin<Box<Sleep>>>,
}

/// How long a response has waited for the client to read, and how many bytes the client read meanwhile.
#[derive(Debug, Default)]
struct Stall {
    since: Option<Instant>,
    accumulated: Duration,
    bytes_written: usize,
}

impl Stall {
    fn record_progress(&mut self, written: usize) {
        if let Some(since) = self.since.take() {
            self.accumulated += since.elapsed();
        }
        if !self.accumulated.is_zero() {
            self.bytes_written += written;
        }
    }
}

impl Connection {
    pub fn new(socket: Socket, state: ConnectionState) -> Connection {
        let session = match &socket {
            Socket::Plain(_) => None,
            Socket::Tls(stream) => Some(stream.get_ref().1),
        };
        let state = Arc::new(state);
        let deadline = Instant::now() + state.permit.timeouts().head;
        Connection {
            is_http2: session.is_some_and(|session| session.alpn_protocol() == Some(b"h2")),
            tls: session.map(|_| {
                Arc::new(SslDigest::new(
                    "",
                    state.tls.unwrap_or(""),
                    None,
                    None,
                    Vec::new(),
                ))
            }),
            digest: Arc::new(shared_state::digest(state.clone())),
            state,
            socket: Some(socket),
            read_ahead: Vec::new(),
            head_len: 0,
            deadline,
            write_buffer: Vec::new(),
            sent: 0,
            frames: None,
            burst: Burst::default(),
            line: RequestLine::default(),
            stall: Stall::default(),
            blocked: None,
            timer: None,
        }
    }

    /// Whether the client speaks HTTP/2. Without TLS, only its first bytes show this. Call it once, after
    /// [`Connection::wait_for_request`].
    pub fn is_http2(&mut self) -> bool {
        // No HTTP/1 method starts with these bytes (RFC 9113, 3.4).
        self.is_http2 |= self.tls.is_none() && self.read_ahead.starts_with(b"PRI ");
        if self.is_http2 {
            self.state.set_phase(Phase::Streaming);
            self.state.tracker.begin_request(Some(STALLED_FRAME_BYTES));
            let first = std::mem::take(&mut self.read_ahead);
            let stats = self
                .frames
                .get_or_insert_default()
                .encode(&first, &mut self.read_ahead);
            self.burst.add(stats);
        }
        self.is_http2
    }

    pub fn account(&self) -> &Arc<MemoryAccount> {
        &self.state.permit.account
    }

    /// Prepares the connection for the next request.
    pub fn reset(&mut self) {
        self.state.set_phase(Phase::Head);
        self.head_len = 0;
        self.line = RequestLine::default();
        self.account().touch();
        self.deadline = Instant::now() + self.state.permit.limits().idle_timeout();
        self.write_buffer = Vec::new();
        if self.read_ahead.is_empty() {
            self.read_ahead = Vec::new();
        }
    }

    /// Shortens the deadline for the next request. Used during shutdown.
    pub fn shorten_idle_timeout(&mut self) {
        let idle_timeout = self.state.permit.timeouts().idle_on_shutdown;
        self.deadline = self.deadline.min(Instant::now() + idle_timeout);
    }

    /// Waits until the deadline `at`. If `at` is earlier than the timer's current deadline, the timer is
    /// reset at once. If `at` is later, the timer is reset only when it fires, which avoids a reset for every
    /// request.
    fn poll_timer(&mut self, context: &mut Context<'_>, at: Instant) -> Poll<()> {
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
        if timer.deadline() > at {
            timer.as_mut().reset(at);
        }
        ready!(timer.as_mut().poll(context));
        if timer.deadline() < at {
            timer.as_mut().reset(at);
            return timer.as_mut().poll(context);
        }
        Poll::Ready(())
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let Some(socket) = self.socket.take() else {
            return;
        };
        if self.blocked.is_some() || self.account().is_evicted() {
            // Close with a TCP reset, which frees the kernel's buffers at once. If this call fails, the
            // kernel frees them after its own time limit.
            SockRef::from(socket.tcp()).set_linger(Some(Duration::ZERO)).ok();
        } else if !self.read_ahead.is_empty()
            || self.head_len > 0 && matches!(self.state.phase(), Phase::Head | Phase::Body)
        {
            socket::linger(socket, self.state.clone());
        }
    }
}

#[async_trait]
impl Shutdown for Connection {
    async fn shutdown(&mut self) {
        // An error means that the client has already disconnected, which is fine.
        AsyncWriteExt::shutdown(self).await.ok();
    }
}

impl UniqueID for Connection {
    fn id(&self) -> UniqueIDType {
        self.socket.as_ref().map_or(-1, |socket| socket.tcp().as_raw_fd())
    }
}

impl Ssl for Connection {
    fn get_ssl_digest(&self) -> Option<Arc<SslDigest>> {
        self.tls.clone()
    }

    fn selected_alpn_proto(&self) -> Option<ALPN> {
        Some(if self.is_http2 { ALPN::H2 } else { ALPN::H1 })
    }
}

impl GetProxyDigest for Connection {
    fn get_proxy_digest(&self) -> Option<Arc<ProxyDigest>> {
        Some(self.digest.clone())
    }
}

/// Gives pingora no socket metadata (digest). Otherwise it would query the socket for addresses that
/// [`ConnectionState`] already has.
impl GetSocketDigest for Connection {
    fn get_socket_digest(&self) -> Option<Arc<SocketDigest>> {
        None
    }
}

impl GetTimingDigest for Connection {
    fn get_timing_digest(&self) -> Vec<Option<TimingDigest>> {
        Vec::new()
    }
}

impl Peek for Connection {}
