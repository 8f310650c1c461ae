//! Reads the keys that sign liveness probes from the node's assignments.
//! `control/orchestrator/src/network/probe_key.rs` decides when to replace a key.

use skep_failover::Keys;
use skep_model::Assignments;

/// Returns the key that signs probes. During a key rotation, also returns a second key that is accepted on
/// received probes.
pub fn probe_keys(assignments: &Assignments) -> Keys {
    let Some(swarm) = &assignments.swarm else {
        return Keys::default();
    };
    let keys = [&swarm.probe_key, &swarm.secondary_probe_key];
    // A key that is not set has no bytes. Its conversion to a fixed-size array fails, so the key is skipped.
    Keys::new(keys.into_iter().filter_map(|key| key.as_slice().try_into().ok()))
}
