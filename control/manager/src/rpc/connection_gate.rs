//! Closes connections between nodes on demand: all connections when this manager stops, or one node's
//! connections when that node is removed. `server/authorization.rs` decides when a node loses its
//! connections.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use skep_model::CertClaims;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard, WaitForCancellationFutureOwned};
use tonic::transport::server::Connected;

/// Controls all inbound and outbound connections of this node. While the gate is closed, existing and new
/// connections fail.
#[derive(Default)]
pub struct Gate {
    token: Mutex<CancellationToken>,
}

impl Gate {
    /// Returns the cancellation token for a new connection. It is already cancelled if the gate is closed.
    pub fn token(&self) -> CancellationToken {
        self.token.lock().child_token()
    }

    pub fn close(&self) {
        self.token.lock().cancel();
    }

    /// Lets new connections in again.
    pub fn open(&self) {
        *self.token.lock() = CancellationToken::new();
    }
}

/// The remote end of a connection to this manager.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    /// The claims of the client certificate, if there is one.
    pub claims: Option<Arc<CertClaims>>,
    /// The connection's source address.
    pub source: Option<IpAddr>,
}

/// When a connection last received bytes. Clones share the time.
#[derive(Clone)]
pub struct LastRead(Arc<Mutex<Instant>>);

impl LastRead {
    pub fn now() -> LastRead {
        LastRead(Arc::new(Mutex::new(Instant::now())))
    }

    pub fn touch(&self) {
        *self.0.lock() = Instant::now();
    }

    pub fn at(&self) -> Instant {
        *self.0.lock()
    }
}

/// A stream that fails once its token is cancelled. Dropping the stream cancels the token.
///
/// A gRPC server puts a clone of `info` into the extensions of each request on the stream.
pub struct Closable<S, I = Peer> {
    stream: S,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    info: I,
    last_read: Option<LastRead>,
    /// How many more bytes the peer may send. `None` if there is no limit.
    remaining: Option<usize>,
    _dropped: DropGuard,
}

impl<S, I> Closable<S, I> {
    pub fn new(stream: S, token: CancellationToken, info: I) -> Self {
        Closable {
            stream,
            closed: Box::pin(token.clone().cancelled_owned()),
            info,
            last_read: None,
            remaining: None,
            _dropped: token.drop_guard(),
        }
    }

    /// Makes the stream record the time of each read in `last_read`.
    pub fn with_last_read(self, last_read: Option<LastRead>) -> Self {
        Closable { last_read, ..self }
    }

    /// Makes a read fail if the peer has sent more than `limit` bytes in total.
    pub fn with_read_limit(mut self, limit: usize) -> Self {
        self.remaining = Some(limit);
        self
    }

    pub fn get_mut(&mut self) -> &mut S {
        &mut self.stream
    }

    fn poll_closed(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.closed.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl<S, I: Clone + Send + Sync + 'static> Connected for Closable<S, I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<S: AsyncRead + Unpin, I: Unpin> AsyncRead for Closable<S, I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_closed(context)?;
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(last_read) = &self.last_read {
            last_read.touch();
        }
        read?;
        if let Some(remaining) = &mut self.remaining {
            let left = remaining.checked_sub(buffer.filled().len() - before);
            *remaining = left.ok_or(io::ErrorKind::QuotaExceeded)?;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, I: Unpin> AsyncWrite for Closable<S, I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_closed(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_closed(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
