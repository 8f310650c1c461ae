//! Decides when the next step of a probe key rotation is due, and which nodes delay it. `apply/probe_key.rs`
//! applies the steps.
//!
//! Nodes sign their probes with a shared key. A node that leaves or is removed still knows that key, so the
//! key is replaced in three steps. First, every node learns and accepts the new key. Then all nodes sign with
//! the new key, and still accept the old one. Last, the old key is dropped. A step begins only when every
//! node has finished the previous step. As a result, no node ever refuses a probe because of its key, and no
//! live node is mistaken for dead.
//!
//! The rotation does not wait for a node that is down. Such a node learns the current key when it reconnects.

use std::collections::BTreeMap;

use skep_model::*;

use crate::state::ClusterState;

/// Checks whether the next step of the key rotation is due. If so, returns the Raft index of the previous
/// step, or 0 before the first step ([`RotateProbeKey::finished_step`]). Returns `None` if no step is needed,
/// or if some node has not applied the previous step. `applied` maps the id of each connected node to the
/// Raft index that the node has applied.
pub fn next_step(state: &ClusterState, applied: &BTreeMap<NodeId, u64>) -> Option<u64> {
    let cluster = state.cluster.as_ref()?;
    match &cluster.probe_key_rotation {
        None => cluster.is_probe_key_exposed.then_some(0),
        // Another node left before anybody signed with the new key. That node may know the new key, so the
        // rotation starts again.
        Some(rotation) if cluster.is_probe_key_exposed && !rotation.is_new_key_active => Some(rotation.since),
        Some(rotation) => lagging_nodes(state, applied, rotation.since)
            .next()
            .is_none()
            .then_some(rotation.since),
    }
}

/// The nodes that have not yet applied the step at Raft index `since`.
pub fn lagging_nodes<'a>(
    state: &'a ClusterState,
    applied: &'a BTreeMap<NodeId, u64>,
    since: u64,
) -> impl Iterator<Item = &'a NodeId> {
    let nodes = state
        .nodes
        .values()
        .filter(move |node| match applied.get(&node.id) {
            Some(at) => *at < since,
            // A node that has never connected to a manager has no key, so the rotation does not wait for it.
            None => node.had_session && node.state() != NodeState::Down,
        });
    nodes.map(|node| &node.id)
}
