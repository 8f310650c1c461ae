//! Decides which nodes count as cut off, and whether new tasks avoid those nodes. The warnings for
//! `docker node inspect` and `docker info` are also here. `control/model/src/connectivity.rs` chooses the
//! pairs of nodes that test their connectivity.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::connectivity::test_peers;
use skep_model::{NodeId, Task};

use crate::state::ClusterState;

pub const CUT_OFF_WARNING: &str =
    "overlay networks do not work between it and most other nodes: it gets no new tasks that need one";
pub const SPLIT_WARNING: &str = "overlay networks do not work between most nodes, so new tasks are placed as if they did (docker node inspect shows why)";

/// Returns each ready node whose `is_isolated` flag must change, with the new value. `reports` maps the id of
/// each reporting node to the indexes of the nodes that it cannot reach. A node's flag changes only after
/// test results are known for at least half of its [`test_peers`].
pub fn cut_off_changes(
    state: &ClusterState,
    reports: &BTreeMap<NodeId, BTreeSet<u32>>,
) -> Vec<(NodeId, bool)> {
    // Return early in the usual case, in which nothing is broken. This keeps the check cheap in a large
    // swarm.
    if reports.values().all(BTreeSet::is_empty) && !state.nodes.values().any(|node| node.is_isolated) {
        return Vec::new();
    }

    let nodes: BTreeSet<u32> = state.ready_nodes().map(|node| node.index).collect();
    let managers: BTreeSet<u32> = state
        .ready_nodes()
        .filter(|node| node.raft_id != 0)
        .map(|node| node.index)
        .collect();
    let reports: BTreeMap<u32, &BTreeSet<u32>> = state
        .ready_nodes()
        .filter_map(|node| Some((node.index, reports.get(&node.id)?)))
        .collect();
    let changes = state.ready_nodes().filter_map(|node| {
        let is_cut_off = is_cut_off(node.index, &test_peers(node.index, &nodes, &managers), &reports)?;
        (is_cut_off != node.is_isolated).then(|| (node.id.clone(), is_cut_off))
    });
    changes.collect()
}

/// Whether connectivity tests fail between the node and most of its `peers`. Returns `None` if too few
/// results are known.
fn is_cut_off(node: u32, peers: &BTreeSet<u32>, reports: &BTreeMap<u32, &BTreeSet<u32>>) -> Option<bool> {
    let reports_unreachable =
        |reporter: u32, other: u32| reports.get(&reporter).map(|cut| cut.contains(&other));
    let mut tested = 0;
    let mut broken = 0;
    for &peer in peers {
        let both = [reports_unreachable(node, peer), reports_unreachable(peer, node)];
        tested += usize::from(both.iter().any(Option::is_some));
        broken += usize::from(both.contains(&Some(true)));
    }
    (2 * tested >= peers.len()).then_some(2 * broken > peers.len())
}

/// Whether most nodes seem to be cut off. The scheduler then ignores `is_isolated`, because no single node is
/// at fault and tasks must run somewhere.
pub fn is_split(state: &ClusterState) -> bool {
    let cut_off = state.ready_nodes().filter(|node| node.is_isolated).count();
    cut_off > 0 && 2 * cut_off > state.ready_nodes().count()
}

/// Whether the task uses an overlay network. The ingress network for published ports counts as an overlay
/// network.
pub fn uses_overlay(state: &ClusterState, task: &Task) -> bool {
    task.networks
        .iter()
        .any(|network| !state.is_node_local(&network.network_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u32]) -> BTreeSet<u32> {
        nodes.iter().copied().collect()
    }

    fn cut_off_states(count: u32, reports: &[(u32, &[u32])]) -> Vec<Option<bool>> {
        let nodes: BTreeSet<u32> = (1..=count).collect();
        let sets: Vec<(u32, BTreeSet<u32>)> = reports.iter().map(|(node, cut)| (*node, set(cut))).collect();
        let reports = sets.iter().map(|(node, cut)| (*node, cut)).collect();
        let of = |node| is_cut_off(node, &test_peers(node, &nodes, &set(&[1])), &reports);
        nodes.iter().map(|node| of(*node)).collect()
    }

    #[test]
    fn only_node_unreachable_by_majority_is_cut_off() {
        let yes = Some(true);
        let no = Some(false);
        assert_eq!(cut_off_states(3, &[(1, &[]), (2, &[]), (3, &[])]), [no, no, no]);
        // It does not matter whether the node itself or the others report the fault.
        assert_eq!(
            cut_off_states(3, &[(1, &[]), (2, &[]), (3, &[1, 2])]),
            [no, no, yes]
        );
        assert_eq!(
            cut_off_states(3, &[(1, &[3]), (2, &[3]), (3, &[])]),
            [no, no, yes]
        );
        // A single broken link does not mark either of its nodes as cut off.
        assert_eq!(cut_off_states(3, &[(1, &[2]), (2, &[1]), (3, &[])]), [no, no, no]);
        assert_eq!(
            cut_off_states(5, &[(1, &[4, 5]), (2, &[4, 5]), (3, &[4, 5]), (4, &[]), (5, &[])]),
            [no, no, no, yes, yes]
        );
        // With two nodes, it is unknown which one has failed.
        assert_eq!(cut_off_states(2, &[(1, &[2]), (2, &[1])]), [yes, yes]);
        // A new leader has reports from too few nodes to decide.
        assert_eq!(cut_off_states(4, &[(2, &[])]), [None, no, None, None]);
    }
}
