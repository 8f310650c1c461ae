//! Limits connections to the managers' port whose caller has not shown a node certificate yet. There is a limit per address and a
//! total limit. `share/src/core/table.rs` chooses which connection to close. `core/joins.rs` limits how fast nodes can join.
//!
//! A new connection is always accepted, and an old one is closed if necessary. A node needs its slot only during the handshake, so
//! idle connections cannot lock the node out. The addresses of the swarm's nodes have reserved slots, which no other address can take.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

pub use skep_common::limiter::Source;
use skep_common::limiter::{Limits, Table};
use skep_orchestrator::state::ClusterState;

/// These limits apply twice: once to the addresses of nodes, and once to all other addresses. See also [`Strangers::expect`].
const LIMITS: Limits = Limits {
    in_all: 256,
    of_one: 64,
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
pub struct Strangers<T> {
    of_nodes: Table<T>,
    of_others: Table<T>,
}

/// Identifies one connection.
#[derive(Clone, Copy, Debug)]
pub struct Number {
    is_node: bool,
    place: u64,
}

impl<T> Default for Strangers<T> {
    fn default() -> Self {
        Self {
            of_nodes: Table::new(LIMITS),
            of_others: Table::new(LIMITS),
        }
    }
}

impl<T> Strangers<T> {
    /// Raises the limits so that `nodes` nodes can handshake at once, as all nodes do after a leader change. With fewer slots, they would evict each other's connections, and a slow manager would finish no handshake.
    pub fn expect(&mut self, nodes: usize) {
        self.of_nodes.set_limits(Limits {
            in_all: LIMITS.in_all.max(nodes),
            // All nodes may be behind one router.
            of_one: LIMITS.of_one.max(nodes),
            ..LIMITS
        });
    }

    /// Adds a new connection. Returns its id, and the connection to evict, if any. If all others are joining, the new connection itself is evicted. `is_node` says whether a node of the swarm has this address.
    pub fn enter(&mut self, source: Source, is_node: bool, connection: T) -> (Number, Option<T>) {
        // With no grace period, the time does not matter: only the order of the connections counts.
        let (place, closed) = self.table(is_node).enter(source, Duration::ZERO, connection);
        (Number { is_node, place }, closed)
    }

    /// Protects a connection from eviction, because it showed a valid join token.
    pub fn joins(&mut self, number: Number) {
        self.table(number.is_node).pin(number.place);
    }

    /// Removes a connection that has ended or has shown a node certificate.
    pub fn leave(&mut self, number: Number) {
        self.table(number.is_node).leave(number.place);
    }

    fn table(&mut self, is_node: bool) -> &mut Table<T> {
        match is_node {
            true => &mut self.of_nodes,
            false => &mut self.of_others,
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
    fn nobody_takes_a_place_of_a_node() {
        let mut strangers = Strangers::default();
        assert_eq!(strangers.enter(source(7), true, "node").1, None);
        let closed = (0..1000).filter_map(|n| strangers.enter(source(n << 8), false, "other").1);
        assert_eq!(closed.collect::<Vec<_>>(), vec!["other"; 1000 - LIMITS.in_all]);
    }

    #[test]
    fn all_nodes_of_a_large_swarm_can_connect_at_once() {
        let mut strangers = Strangers::default();
        strangers.expect(1000);
        assert!((0..1000).all(|n| strangers.enter(source(7), true, n).1.is_none()));
        assert_eq!(strangers.enter(source(7), true, 1000).1, Some(0));
    }

    #[test]
    fn who_shows_a_token_stays() {
        let mut strangers = Strangers::default();
        let (first, _) = strangers.enter(source(1), false, 0);
        strangers.joins(first);
        for n in 1..LIMITS.of_one {
            let (number, _) = strangers.enter(source(1), false, n);
            strangers.joins(number);
        }
        let (_, closed) = strangers.enter(source(1), false, 1000);
        assert_eq!(closed, Some(1000), "all others are about to join");
        strangers.leave(first);
        assert_eq!(strangers.enter(source(1), false, 1001).1, None);
    }
}
