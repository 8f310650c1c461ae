//! Decides which nodes probe each other. In a small swarm, every node probes all others. In a large swarm, a
//! hash places the nodes on a ring, and each node probes its nearest neighbours. This file sets their number.

use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_common::hash::mix;

/// The number of a node's observers on each side. In a swarm of up to 17 nodes, all nodes probe each other.
const OBSERVERS_PER_SIDE: usize = 8;

/// Assigns observers to every node. Observation is mutual, so one exchange of probes serves both nodes. All
/// nodes with the same node list get the same result. When a node joins or leaves, few assignments change.
pub fn observers(nodes: &BTreeSet<u32>) -> BTreeMap<u32, BTreeSet<u32>> {
    let ring = ring(nodes);
    let all = ring.iter().enumerate();
    all.map(|(at, node)| (*node, neighbours(&ring, at, OBSERVERS_PER_SIDE)))
        .collect()
}

/// Returns one node's entry of [`observers`]. It is empty if the node is not in `nodes`.
pub fn observers_of(nodes: &BTreeSet<u32>, node: u32) -> BTreeSet<u32> {
    nearest(nodes, node, OBSERVERS_PER_SIDE)
}

/// Returns a node's neighbours on the ring, up to this distance.
pub fn nearest(nodes: &BTreeSet<u32>, node: u32, distance: usize) -> BTreeSet<u32> {
    let ring = ring(nodes);
    let at = ring.iter().position(|other| *other == node);
    at.map(|at| neighbours(&ring, at, distance)).unwrap_or_default()
}

fn neighbours(ring: &[u32], at: usize, max_distance: usize) -> BTreeSet<u32> {
    let count = ring.len();
    let distances = 1..=max_distance.min(count - 1);
    let positions = distances.flat_map(|distance| [at + distance, at + count - distance]);
    positions.map(|position| ring[position % count]).collect()
}

/// Orders the nodes by a hash (SplitMix64). The nodes of a rack often have consecutive indexes, and must not
/// be each other's only observers.
pub fn ring(nodes: &BTreeSet<u32>) -> Vec<u32> {
    let mut ring = Vec::from_iter(nodes.iter().copied());
    ring.sort_by_key(|node| mix(u64::from(*node).wrapping_add(0x9e37_79b9_7f4a_7c15)));
    ring
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_swarm_is_a_full_mesh() {
        for count in 1..=17 {
            let nodes: BTreeSet<u32> = (1..=count).collect();
            for (node, observers) in observers(&nodes) {
                let others: BTreeSet<u32> = nodes.iter().copied().filter(|other| *other != node).collect();
                assert_eq!(observers, others);
            }
        }
    }

    #[test]
    fn large_swarm_assignment_is_mutual_and_stable() {
        let nodes: BTreeSet<u32> = (1..=100).collect();
        let before = observers(&nodes);
        for (node, observers) in &before {
            assert_eq!(observers.len(), 2 * OBSERVERS_PER_SIDE);
            assert!(!observers.contains(node));
            assert_eq!(*observers, observers_of(&nodes, *node));
            assert!(observers.iter().all(|other| before[other].contains(node)));
        }
        let fewer: BTreeSet<u32> = nodes.iter().copied().filter(|node| *node != 50).collect();
        for (node, observers) in observers(&fewer) {
            assert!(observers.difference(&before[&node]).count() <= 1, "node {node}");
        }
    }

    #[test]
    fn consecutive_nodes_have_other_observers() {
        let observers = observers(&(1..=1000).collect());
        for node in 1..=40 {
            assert!(observers[&node].iter().filter(|other| **other > 40).count() > OBSERVERS_PER_SIDE);
        }
    }
}
