//! Builds the input of the liveness probes from the node's assignments.
//! `control/orchestrator/src/network/probe_key.rs` decides when to replace the keys that sign them.

use std::collections::BTreeSet;

use skep_failover::{DEFAULT_PORT, Keys, Lease, Peer, ProbeSpec};
use skep_model::Assignments;

use crate::peers::core::peer_addresses::peer_address;

/// Collects the input of the liveness probes: signing keys, peers, floating IP leases and ended tasks.
pub fn spec(assignments: &Assignments, leases: &[Lease], ended_tasks: &BTreeSet<u64>) -> ProbeSpec {
    let peers = assignments.peers.values().filter_map(|peer| {
        Some(Peer {
            index: peer.index,
            address: (peer_address(assignments, peer)?, DEFAULT_PORT).into(),
        })
    });
    ProbeSpec {
        keys: probe_keys(assignments),
        peers: peers.collect(),
        leases: leases.to_vec(),
        withdrawn: ended_tasks.clone(),
    }
}

/// The lease of each floating IP.
pub fn leases(assignments: &Assignments) -> Vec<Lease> {
    let leases = assignments.floating_ips.values().map(|floating_ip| Lease {
        index: floating_ip.index,
        epoch: floating_ip.epoch,
        owners: floating_ip.owners.clone(),
        observers: floating_ip.observers.clone(),
        stale_nodes: floating_ip.stale_nodes.clone(),
        is_recovered: floating_ip.is_recovered,
    });
    leases.collect()
}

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
