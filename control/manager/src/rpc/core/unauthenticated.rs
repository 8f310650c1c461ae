//! Limits connections to the managers' port whose caller has not shown a node certificate yet. There is a
//! limit per address and a total limit. `common/src/limiter/core/eviction.rs` chooses which connection to
//! close. `join_limiter.rs` limits how fast nodes can join.
//!
//! A new connection is always accepted, and an old one is closed if necessary. A node needs its slot only
//! during the handshake, so an attacker's idle connections cannot lock the node out. The addresses of the
//! swarm's nodes have reserved slots, which no other address can take.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

pub use skep_common::limiter::Source;
use skep_common::limiter::{Limits, Table};
use skep_orchestrator::state::ClusterState;

/// The limits for unauthenticated connections. Connections from the addresses of nodes and those from all
/// other addresses are counted separately. See also [`UnauthenticatedConns::reserve_for_nodes`].
const LIMITS: Limits = Limits {
    max_total: 256,
    max_per_client: 64,
    grace: Duration::ZERO,
};

/// The addresses that the swarm's nodes may connect from, according to the state.
pub fn node_sources(state: &ClusterState) -> BTreeSet<Source> {
    let addresses = state.nodes.values().flat_map(|node| {
        let manager = node.manager_address.parse::<SocketAddr>().ok();
        let others = [&node.address, &node.data_path_address].map(|text| text.parse().ok());
        others.into_iter().chain([manager.map(|address| address.ip())])
    });
    addresses.flatten().map(Source::from).collect()
}

/// The connections without a certificate. `T` is the handle with which the caller closes a connection.
#[derive(Debug)]
pub struct UnauthenticatedConns<T> {
    from_nodes: Table<T>,
    from_others: Table<T>,
}

/// Identifies one connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionId {
    is_node: bool,
    slot: u64,
}

impl<T> Default for UnauthenticatedConns<T> {
    fn default() -> Self {
        Self {
            from_nodes: Table::new(LIMITS),
            from_others: Table::new(LIMITS),
        }
    }
}

impl<T> UnauthenticatedConns<T> {
    /// Raises the limits so that `nodes` nodes can handshake at once, as all nodes do after a leader change.
    /// With fewer slots, they would evict each other's connections, and a slow manager would finish no
    /// handshake.
    pub fn reserve_for_nodes(&mut self, nodes: usize) {
        self.from_nodes.set_limits(Limits {
            max_total: LIMITS.max_total.max(nodes),
            // Raise the limit per address too, because all nodes may be behind one NAT router.
            max_per_client: LIMITS.max_per_client.max(nodes),
            ..LIMITS
        });
    }

    /// Adds a new connection. Returns its id, and the connection to evict, if any. If [`Self::pin`] protects
    /// all other connections, the new connection itself is evicted. `is_node` says whether a node of the
    /// swarm has this address.
    pub fn insert(&mut self, source: Source, is_node: bool, connection: T) -> (ConnectionId, Option<T>) {
        // With no grace period, the time does not matter: only the order of the connections counts.
        let (slot, closed) = self.table(is_node).insert(source, Duration::ZERO, connection);
        (ConnectionId { is_node, slot }, closed)
    }

    /// Protects a connection from eviction, because it showed a valid join token.
    pub fn pin(&mut self, id: ConnectionId) {
        self.table(id.is_node).pin(id.slot);
    }

    /// Removes a connection that has ended or has shown a node certificate.
    pub fn remove(&mut self, id: ConnectionId) {
        self.table(id.is_node).remove(id.slot);
    }

    fn table(&mut self, is_node: bool) -> &mut Table<T> {
        match is_node {
            true => &mut self.from_nodes,
            false => &mut self.from_others,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn source(number: u32) -> Source {
        Source::from(IpAddr::from(number.to_be_bytes()))
    }

    #[test]
    fn unknown_sources_cannot_evict_nodes() {
        let mut conns = UnauthenticatedConns::default();
        assert_eq!(conns.insert(source(7), true, "node").1, None);
        let closed = (0..1000).filter_map(|n| conns.insert(source(n << 8), false, "other").1);
        assert_eq!(closed.collect::<Vec<_>>(), vec!["other"; 1000 - LIMITS.max_total]);
    }

    #[test]
    fn all_nodes_of_a_large_swarm_can_connect_at_once() {
        let mut conns = UnauthenticatedConns::default();
        conns.reserve_for_nodes(1000);
        assert!((0..1000).all(|n| conns.insert(source(7), true, n).1.is_none()));
        assert_eq!(conns.insert(source(7), true, 1000).1, Some(0));
    }

    #[test]
    fn pinned_connection_is_not_evicted() {
        let mut conns = UnauthenticatedConns::default();
        let (first, _) = conns.insert(source(1), false, 0);
        conns.pin(first);
        for n in 1..LIMITS.max_per_client {
            let (number, _) = conns.insert(source(1), false, n);
            conns.pin(number);
        }
        let (_, closed) = conns.insert(source(1), false, 1000);
        assert_eq!(closed, Some(1000), "all others are about to join");
        conns.remove(first);
        assert_eq!(conns.insert(source(1), false, 1001).1, None);
    }
}
