//! Raises the swarm's feature level (`skep upgrade finish`) if every node supports the new level. Also records when all nodes first supported the next level. `core/level.rs` explains feature levels and when they rise automatically.

use std::sync::Arc;

use skep_model::*;

use super::entry::{Answer, At};
use crate::level;
use crate::refusal::blocked;
use crate::state::ClusterState;

pub fn raise(state: &mut ClusterState, at: At, c: &RaiseLevel) -> Answer {
    if c.level <= state.level() {
        return Ok(Applied::default());
    }
    let behind = level::behind(state, c.level);
    if !behind.is_empty() {
        return Err(blocked(format!(
            "feature level {} needs a newer version of Skep on: {}",
            c.level,
            behind.join(", ")
        )));
    }
    if let Some(cluster) = &mut state.cluster {
        let cluster = Arc::make_mut(cluster);
        cluster.level = c.level;
        cluster.next_level_since = 0;
        at.touch(&mut cluster.meta);
    }
    note(state, at);
    Ok(Applied::default())
}

/// Records the time since which all nodes support the next level. Call this when a node joins, leaves or changes its version.
pub fn note(state: &mut ClusterState, at: At) {
    let is_known =
        !state.nodes.is_empty() && state.nodes.values().all(|node| node.newest_level > state.level());
    let Some(cluster) = &mut state.cluster else { return };
    if is_known != (cluster.next_level_since != 0) {
        Arc::make_mut(cluster).next_level_since = if is_known { at.now } else { 0 };
    }
}
