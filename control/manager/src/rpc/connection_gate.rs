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
pub struct Closable<S> {
    stream: S,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    peer: Peer,
    last_read: Option<LastRead>,
    _dropped: DropGuard,
}

impl<S> Closable<S> {
    pub fn new(stream: S, token: CancellationToken, peer: Peer) -> Closable<S> {
        Closable {
            stream,
            closed: Box::pin(token.clone().cancelled_owned()),
            peer,
            last_read: None,
            _dropped: token.drop_guard(),
        }
    }

    /// Makes the stream record the time of each read in `last_read`.
    pub fn with_last_read(self, last_read: Option<LastRead>) -> Closable<S> {
        Closable { last_read, ..self }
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

impl<S> Connected for Closable<S> {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Closable<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll_closed(context)?;
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        if let Some(last_read) = &self.last_read {
            last_read.touch();
        }
        Poll::Ready(read)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Closable<S> {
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
