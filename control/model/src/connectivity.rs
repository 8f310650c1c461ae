//! Chooses the pairs of nodes that test their connectivity. `agent/network/src/connectivity.rs` runs the
//! tests, and `control/orchestrator/src/network/connectivity.rs` evaluates the results.

use std::collections::BTreeSet;

/// Each node tests its connectivity to this many preceding nodes and this many following nodes, in the order
/// of node indexes. It also tests its connectivity to all managers.
const NEIGHBOURS_PER_SIDE: usize = 10;

/// Returns the nodes to which the node with index `local` tests its connectivity. A worker tests its
/// neighbours in index order and all managers. A manager tests all nodes. If A tests B, then B also tests A.
pub fn test_peers(local: u32, nodes: &BTreeSet<u32>, managers: &BTreeSet<u32>) -> BTreeSet<u32> {
    let mut peers: BTreeSet<u32> = if managers.contains(&local) {
        nodes.clone()
    } else {
        let after = nodes
            .range(local..)
            .filter(|node| **node != local)
            .chain(nodes.range(..local));
        let before = nodes
            .range(..local)
            .rev()
            .chain(nodes.range(local..).rev().filter(|node| **node != local));
        let near = after
            .take(NEIGHBOURS_PER_SIDE)
            .chain(before.take(NEIGHBOURS_PER_SIDE));
        near.chain(managers.intersection(nodes)).copied().collect()
    };
    peers.remove(&local);
    peers
}

/// Returns the nodes directly before and after `local` in index order, wrapping around at the ends. Both are
/// among its [`test_peers`].
pub fn neighbours(local: u32, nodes: &BTreeSet<u32>) -> BTreeSet<u32> {
    let after = nodes.range(local + 1..).next().or(nodes.first());
    let before = nodes.range(..local).next_back().or(nodes.last());
    let near = after.into_iter().chain(before).copied();
    near.filter(|node| *node != local).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn set(nodes: &[u32]) -> BTreeSet<u32> {
        nodes.iter().copied().collect()
    }

    #[test]
    fn test_peer_count_is_bounded() {
        let nodes: BTreeSet<u32> = (1..=1000).collect();
        let managers = set(&[1, 2, 3]);
        assert_eq!(test_peers(500, &nodes, &managers).len(), 23);
        assert_eq!(test_peers(1000, &nodes, &managers).len(), 20);
        assert_eq!(test_peers(2, &nodes, &managers).len(), 999);
        assert_eq!(test_peers(2, &set(&[1, 2, 3]), &set(&[1])), set(&[1, 3]));
        assert_eq!(test_peers(7, &set(&[7]), &set(&[])), set(&[]));
    }

    #[test]
    fn every_node_has_a_neighbour_on_each_side() {
        let nodes = set(&[2, 5, 9, 12]);
        assert_eq!(neighbours(5, &nodes), set(&[2, 9]));
        assert_eq!(neighbours(12, &nodes), set(&[9, 2]));
        assert_eq!(neighbours(2, &set(&[2, 5])), set(&[5]));
        assert_eq!(neighbours(2, &set(&[2])), set(&[]));
    }

    proptest! {
        #[test]
        fn test_peers_are_symmetric(nodes in prop::collection::btree_set(1u32..200, 1..60), managers in prop::collection::btree_set(1u32..200, 0..5)) {
            for &one in &nodes {
                let partners_of_one = test_peers(one, &nodes, &managers);
                for other in &partners_of_one {
                    prop_assert!(one != *other && test_peers(*other, &nodes, &managers).contains(&one), "{one} {other}");
                }
                for near in neighbours(one, &nodes) {
                    prop_assert!(partners_of_one.contains(&near) && neighbours(near, &nodes).contains(&one), "{one} {near}");
                }
            }
        }
    }
}
