//! After a node leaves or is removed, replaces the key that signs liveness probes. `network/probe_key.rs`
//! decides when each step is due.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use crate::errors::failed_precondition;
use crate::state::ClusterState;

/// Records that the probe keys must be replaced, because a node that knows them has left. The leader
/// generates the new key later, because `apply` cannot use random numbers.
pub fn mark_exposed(state: &mut ClusterState) {
    if let Some(cluster) = &mut state.cluster {
        Arc::make_mut(cluster).is_probe_key_exposed = true;
    }
}

pub fn rotate(state: &mut ClusterState, at: ApplyContext, c: &RotateProbeKey) -> ApplyResult {
    let since = |cluster: &Arc<Cluster>| {
        cluster
            .probe_key_rotation
            .as_ref()
            .map_or(0, |rotation| rotation.since)
    };
    let cluster = state
        .cluster
        .as_mut()
        .filter(|cluster| since(cluster) == c.finished_step);
    let cluster = cluster.ok_or_else(|| failed_precondition("the probe keys have changed meanwhile"))?;
    let cluster = Arc::make_mut(cluster);
    cluster.probe_key_rotation = match cluster.probe_key_rotation.take() {
        // No node signs with the old key any more.
        Some(rotation) if rotation.is_new_key_active => None,
        // A node that knows the keys has left, so start a rotation with a fresh key. If a rotation has
        // already begun, its new key is discarded: no node signs with it yet, and the departed node may know
        // it.
        _ if cluster.is_probe_key_exposed => {
            cluster.is_probe_key_exposed = false;
            Some(ProbeKeyRotation {
                secondary: c.key.clone(),
                is_new_key_active: false,
                since: at.index,
            })
        }
        // Switch to the new key. Nodes still accept the old key until the next step.
        Some(rotation) => Some(ProbeKeyRotation {
            secondary: std::mem::replace(&mut cluster.probe_key, rotation.secondary),
            is_new_key_active: true,
            since: at.index,
        }),
        None => None,
    };
    Ok(Applied::default())
}
