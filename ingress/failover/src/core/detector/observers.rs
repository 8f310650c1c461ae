//! Decides which nodes probe each other. In a small swarm, every node probes all others. In a large swarm, a
//! hash chooses a few observers for each node. This file sets the number of observers.

use std::collections::{BTreeMap, BTreeSet};

use skep_ebpf_common::hash::mix;

/// The max number of observers per node. In a swarm of up to 16 nodes, all nodes probe each other.
pub const MAX_OBSERVERS: usize = 15;

/// Assigns observers to every node by rendezvous hashing. All nodes with the same node list get the same
/// result. When a node joins or leaves, few assignments change.
pub fn observers(nodes: &BTreeSet<u32>) -> BTreeMap<u32, BTreeSet<u32>> {
    nodes
        .iter()
        .map(|node| (*node, observers_of(*node, nodes)))
        .collect()
}

fn observers_of(node: u32, nodes: &BTreeSet<u32>) -> BTreeSet<u32> {
    let mut others: Vec<(u64, u32)> = nodes
        .iter()
        .filter(|other| **other != node)
        .map(|other| (weight(node, *other), *other))
        .collect();
    if others.len() > MAX_OBSERVERS {
        others.select_nth_unstable(MAX_OBSERVERS);
        others.truncate(MAX_OBSERVERS);
    }
    others.into_iter().map(|(_, other)| other).collect()
}

/// Hashes a pair of nodes with SplitMix64. The candidates with the lowest weights become observers.
fn weight(node: u32, candidate: u32) -> u64 {
    let pair = u64::from(node) << 32 | u64::from(candidate);
    mix(pair.wrapping_add(0x9e37_79b9_7f4a_7c15))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_swarm_is_a_full_mesh() {
        let nodes: BTreeSet<u32> = (1..=16).collect();
        for (node, observers) in observers(&nodes) {
            let others: BTreeSet<u32> = nodes.iter().copied().filter(|other| *other != node).collect();
            assert_eq!(observers, others);
        }
    }

    #[test]
    fn large_swarm_assignment_is_balanced_and_stable() {
        let nodes: BTreeSet<u32> = (1..=100).collect();
        let before = observers(&nodes);
        let mut work: BTreeMap<u32, usize> = BTreeMap::new();
        for (node, observers) in &before {
            assert_eq!(observers.len(), MAX_OBSERVERS);
            assert!(!observers.contains(node));
            observers
                .iter()
                .for_each(|other| *work.entry(*other).or_default() += 1);
        }
        assert!(work.values().all(|count| (4..=32).contains(count)), "{work:?}");
        let fewer: BTreeSet<u32> = nodes.iter().copied().filter(|node| *node != 50).collect();
        for (node, observers) in observers(&fewer) {
            let kept = observers.intersection(&before[&node]).count();
            assert!(kept >= MAX_OBSERVERS - 1, "node {node} keeps only {kept}");
        }
    }
}
