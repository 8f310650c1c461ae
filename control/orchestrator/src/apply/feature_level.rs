//! Raises the swarm's feature level (`skep upgrade finish`) if every node supports the new level. Also
//! records when all nodes first supported the next level. `control/orchestrator/src/feature_level.rs`
//! explains feature levels and when they rise automatically.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::failed_precondition;
use crate::feature_level;
use crate::state::ClusterState;

pub fn raise(state: &mut ClusterState, at: ApplyContext, c: &RaiseLevel) -> ApplyResult {
    if c.level <= state.level() {
        return Ok(Applied::default());
    }
    let outdated = feature_level::outdated_nodes(state, c.level);
    if !outdated.is_empty() {
        return Err(failed_precondition(format!(
            "feature level {} needs a newer version of Skep on: {}",
            c.level,
            outdated.join(", ")
        )));
    }
    if let Some(cluster) = &mut state.cluster {
        let cluster = Arc::make_mut(cluster);
        cluster.level = c.level;
        cluster.next_level_since = None;
        at.touch(&mut cluster.meta);
    }
    track_next_level(state, at);
    Ok(Applied::default())
}

/// Records the time since which all nodes have supported the next feature level. Call this when a node joins,
/// leaves or changes its version.
pub fn track_next_level(state: &mut ClusterState, at: ApplyContext) {
    let is_supported =
        !state.nodes.is_empty() && state.nodes.values().all(|node| node.max_level > state.level());
    let Some(cluster) = &mut state.cluster else { return };
    if is_supported != cluster.next_level_since.is_some() {
        Arc::make_mut(cluster).next_level_since = is_supported.then_some(at.now);
    }
}
