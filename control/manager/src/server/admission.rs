//! Enforces the limits for callers without a certificate, such as joining nodes, and sets how much they may
//! send. `rpc/core/unauthenticated.rs` limits their connections, and `rpc/core/join_limiter.rs` limits the
//! rate of joins.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_model::NodeId;
use skep_orchestrator::state::ClusterState;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Extensions;

use crate::rpc::core::join_limiter::JoinLimiter;
use crate::rpc::core::unauthenticated::{ConnectionId, Source, UnauthenticatedConns, node_sources};

/// Max bytes that an unauthenticated connection may send in total, so that it cannot exhaust memory. A join
/// request takes a few kilobytes.
pub const MAX_UNAUTHENTICATED_BYTES: usize = 64 << 10;

pub struct AdmissionControl {
    started_at: Instant,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    unauthenticated: UnauthenticatedConns<CancellationToken>,
    joins: JoinLimiter,
    /// The nodes' addresses according to the swarm's state.
    nodes: BTreeSet<Source>,
    /// The source address of each node's latest authenticated connection. Behind NAT, it may differ from the
    /// node's address in the swarm's state.
    last_sources: BTreeMap<NodeId, Source>,
}

impl Default for AdmissionControl {
    fn default() -> AdmissionControl {
        AdmissionControl {
            started_at: Instant::now(),
            inner: Mutex::default(),
        }
    }
}

impl AdmissionControl {
    /// Registers a new connection, which is closed by cancelling `token`. If a limit is reached, this evicts
    /// an older connection or the new one.
    pub fn register(self: &Arc<Self>, address: IpAddr, token: &CancellationToken) -> ConnectionSlot {
        let source = Source::from(address);
        let mut inner = self.inner.lock();
        let is_node =
            inner.nodes.contains(&source) || inner.last_sources.values().any(|seen| *seen == source);
        let (id, closed) = inner.unauthenticated.insert(source, is_node, token.clone());
        drop(inner);
        if let Some(closed) = closed {
            closed.cancel();
        }
        ConnectionSlot(Arc::new(SlotInner {
            admission: self.clone(),
            id,
            source,
        }))
    }

    /// Records that the connection has authenticated as `node_id`, and frees its slot.
    pub fn mark_authenticated(&self, slot: &ConnectionSlot, node_id: &NodeId) {
        let mut inner = self.inner.lock();
        inner.last_sources.insert(node_id.clone(), slot.0.source);
        inner.unauthenticated.remove(slot.0.id);
    }

    /// Updates the addresses of the swarm's nodes from the state.
    pub fn update_nodes(&self, state: &ClusterState) {
        let nodes = node_sources(state);
        let mut inner = self.inner.lock();
        inner.nodes = nodes;
        inner.unauthenticated.reserve_for_nodes(state.nodes.len());
        inner
            .last_sources
            .retain(|node_id, _| state.nodes.contains_key(node_id));
    }

    /// Counts a join with a valid token against the rate limit, and protects the caller's connection from
    /// eviction.
    ///
    /// # Errors
    /// If too many nodes have joined recently, returns the time to wait.
    pub fn admit_join(&self, caller: &Extensions, token: &str) -> Result<(), Duration> {
        let slot = caller.get::<ConnectionSlot>();
        let mut inner = self.inner.lock();
        inner
            .joins
            .try_acquire(slot.map(|slot| slot.0.source), token, self.started_at.elapsed())?;
        if let Some(slot) = slot {
            inner.unauthenticated.pin(slot.0.id);
        }
        Ok(())
    }
}

/// The slot of an unauthenticated connection, shared by the connection's calls. The slot is freed when the
/// last clone is dropped.
#[derive(Clone)]
pub struct ConnectionSlot(Arc<SlotInner>);

struct SlotInner {
    admission: Arc<AdmissionControl>,
    id: ConnectionId,
    source: Source,
}

impl Drop for SlotInner {
    fn drop(&mut self) {
        self.admission.inner.lock().unauthenticated.remove(self.id);
    }
}
