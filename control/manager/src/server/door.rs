//! Enforces the limits for callers without a certificate, such as joining nodes, and sets how much they may send. `core/strangers.rs`
//! limits their connections, and `core/joins.rs` limits the rate of joins.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use skep_orchestrator::state::ClusterState;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Extensions;
use tonic::transport::server::Connected;

use crate::rpc::core::joins::Joins;
use crate::rpc::core::strangers::{Number, Source, Strangers, node_sources};

/// Bytes that a connection without a certificate may send in its life: a request to join has a few thousand. So nothing that
/// it sends, however often, can fill the memory.
pub const MAX_SENT: usize = 64 << 10;

pub struct Door {
    began: Instant,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    strangers: Strangers<CancellationToken>,
    joins: Joins,
    /// What the state tells of nodes' addresses,
    nodes: BTreeSet<Source>,
    /// and where each node's latest connection with a certificate came from: a router may change its address.
    seen: BTreeMap<String, Source>,
}

impl Default for Door {
    fn default() -> Door {
        Door {
            began: Instant::now(),
            inner: Mutex::default(),
        }
    }
}

impl Door {
    /// A new connection, which lives as long as the token. Others may be closed for it, or it for others.
    pub fn enter(self: &Arc<Self>, address: IpAddr, token: &CancellationToken) -> Guest {
        let source = Source::from(address);
        let mut inner = self.inner.lock();
        let is_node = inner.nodes.contains(&source) || inner.seen.values().any(|seen| *seen == source);
        let (number, closed) = inner.strangers.enter(source, is_node, token.clone());
        drop(inner);
        if let Some(closed) = closed {
            closed.cancel();
        }
        Guest(Arc::new(GuestConnection {
            door: self.clone(),
            number,
            source,
        }))
    }

    /// The connection turned out to be that node's: it is no stranger any more.
    pub fn recognize(&self, guest: &Guest, node_id: &str) {
        let mut inner = self.inner.lock();
        inner.seen.insert(node_id.to_string(), guest.0.source);
        inner.strangers.leave(guest.0.number);
    }

    /// Takes over where the swarm's nodes are.
    pub fn learn(&self, state: &ClusterState) {
        let nodes = node_sources(state);
        let mut inner = self.inner.lock();
        inner.nodes = nodes;
        inner.strangers.expect(state.nodes.len());
        inner.seen.retain(|node_id, _| state.nodes.contains_key(node_id));
    }

    /// A caller showed a valid join token: its connection stays until it has joined.
    ///
    /// # Errors
    /// Too many have joined lately: the time to wait.
    pub fn join(&self, caller: &Extensions, token: &str) -> Result<(), Duration> {
        let guest = caller.get::<Guest>();
        let mut inner = self.inner.lock();
        inner
            .joins
            .count(guest.map(|guest| guest.0.source), token, self.began.elapsed())?;
        if let Some(guest) = guest {
            inner.strangers.joins(guest.0.number);
        }
        Ok(())
    }
}

/// A connection that has shown no certificate, as the calls on it see it. Its place is free when the last clone is gone.
#[derive(Clone)]
pub struct Guest(Arc<GuestConnection>);

struct GuestConnection {
    door: Arc<Door>,
    number: Number,
    source: Source,
}

impl Drop for GuestConnection {
    fn drop(&mut self) {
        self.door.inner.lock().strangers.leave(self.number);
    }
}

/// The stream of such a connection. It fails when the other end has sent too much.
pub struct Limited<S> {
    stream: S,
    guest: Guest,
    left: usize,
}

impl<S> Limited<S> {
    pub fn new(stream: S, guest: Guest) -> Limited<S> {
        Limited {
            stream,
            guest,
            left: MAX_SENT,
        }
    }
}

impl<S> Connected for Limited<S> {
    type ConnectInfo = Guest;

    fn connect_info(&self) -> Guest {
        self.guest.clone()
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Limited<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        match self.left.checked_sub(buffer.filled().len() - before) {
            Some(left) => self.left = left,
            None => return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into())),
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Limited<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
