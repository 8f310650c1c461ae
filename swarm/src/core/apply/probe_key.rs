//! Replaces the key that nodes sign their probes with, after a node was removed or has left. When each step may be
//! taken: `core/probe_key.rs`.

use std::sync::Arc;

use super::entry::{Answer, At};
use crate::core::refusal::blocked;
use crate::core::state::ClusterState;
use crate::model::*;

/// Notes that a node which knows the keys is gone. The leader makes the new key, because `apply` has no random numbers.
pub fn expose(state: &mut ClusterState) {
    if let Some(cluster) = &mut state.cluster {
        Arc::make_mut(cluster).is_probe_key_exposed = true;
    }
}

pub fn turn(state: &mut ClusterState, at: At, c: &TurnProbeKey) -> Answer {
    let since = |cluster: &Arc<Cluster>| cluster.probe_key_change.as_ref().map_or(0, |change| change.since);
    let cluster = state.cluster.as_mut().filter(|cluster| since(cluster) == c.done);
    let cluster = cluster.ok_or_else(|| blocked("the probe keys have changed meanwhile"))?;
    let cluster = Arc::make_mut(cluster);
    let change = cluster.probe_key_change.take();
    let is_taken_over = change.as_ref().is_some_and(|change| change.is_taken_over);
    cluster.probe_key_change = match change {
        // No node signs with the old key any more.
        Some(_) if is_taken_over => None,
        // No node signs with a new key yet. If another node has left meanwhile, the new key is replaced by a key that this node
        // does not know.
        _ if cluster.is_probe_key_exposed => {
            cluster.is_probe_key_exposed = false;
            Some(ProbeKeyChange {
                other: c.key.clone(),
                is_taken_over: false,
                since: at.index,
            })
        }
        Some(new) => Some(ProbeKeyChange {
            other: std::mem::replace(&mut cluster.probe_key, new.other),
            is_taken_over: true,
            since: at.index,
        }),
        None => None,
    };
    Ok(Applied::default())
}
