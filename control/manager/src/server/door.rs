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

/// Max bytes that an unauthenticated connection may send in total, so that it cannot exhaust memory. A join request takes a few kilobytes.
pub const MAX_SENT: usize = 64 << 10;

pub struct Door {
    began: Instant,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    strangers: Strangers<CancellationToken>,
    joins: Joins,
    /// The nodes' addresses according to the swarm's state.
    nodes: BTreeSet<Source>,
    /// The source of each node's latest authenticated connection. A NAT router may make it differ from the address in the state.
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
    /// Registers a new connection, which is closed by cancelling `token`. If a limit is reached, this evicts an older connection or the new one.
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

    /// Records that the connection has authenticated as `node_id`, and frees its slot.
    pub fn recognize(&self, guest: &Guest, node_id: &str) {
        let mut inner = self.inner.lock();
        inner.seen.insert(node_id.to_string(), guest.0.source);
        inner.strangers.leave(guest.0.number);
    }

    /// Updates the addresses of the swarm's nodes from the state.
    pub fn learn(&self, state: &ClusterState) {
        let nodes = node_sources(state);
        let mut inner = self.inner.lock();
        inner.nodes = nodes;
        inner.strangers.expect(state.nodes.len());
        inner.seen.retain(|node_id, _| state.nodes.contains_key(node_id));
    }

    /// Counts a join with a valid token against the rate limit, and protects the caller's connection from eviction.
    ///
    /// # Errors
    /// If too many nodes have joined recently, returns the time to wait.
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

/// The slot of an unauthenticated connection, as its calls see it. The slot is freed when the last clone is dropped.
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

/// The stream of an unauthenticated connection. It fails once the peer has sent more than [`MAX_SENT`] bytes.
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
