//! Times the steps that replace the probe key, and finds the nodes that a step waits for. `core/apply/probe_key.rs` applies the steps.
//!
//! Nodes sign their probes with a shared key. A node that leaves or is removed still knows that key, so the key is replaced in three
//! steps. First, every node learns and accepts the new key. Then all nodes sign with the new key, and still accept the old one. Last,
//! the old key is dropped. A step begins only when every node has finished the previous step. As a result, no node ever refuses a
//! probe because of its key, and no live node is mistaken for dead.
//!
//! No step waits for a node that is down. Such a node learns the current key in its next session.

use std::collections::BTreeMap;

use super::state::ClusterState;
use crate::model::*;

/// The value of [`TurnProbeKey::done`] for the next step; `None` if there is nothing to do, or if nodes have not caught up yet.
/// `tables` maps the id of each node with a session to the Raft index that the node has applied.
pub fn next(state: &ClusterState, tables: &BTreeMap<String, u64>) -> Option<u64> {
    let cluster = state.cluster.as_ref()?;
    match &cluster.probe_key_change {
        None => cluster.is_probe_key_exposed.then_some(0),
        // Another node left before the new key was in use, so that key must be replaced too.
        Some(change) if cluster.is_probe_key_exposed && !change.is_taken_over => Some(change.since),
        Some(change) => late(state, tables, change.since)
            .next()
            .is_none()
            .then_some(change.since),
    }
}

/// The nodes that have not yet applied the step at Raft index `since`.
pub fn late<'a>(
    state: &'a ClusterState,
    tables: &'a BTreeMap<String, u64>,
    since: u64,
) -> impl Iterator<Item = &'a str> {
    let nodes = state
        .nodes
        .values()
        .filter(move |node| match tables.get(&node.id) {
            Some(at) => *at < since,
            // A node that never had a session knows no key.
            None => node.had_session && node.state() != NodeState::Down,
        });
    nodes.map(|node| node.id.as_str())
}
