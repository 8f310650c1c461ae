//! Decides which addresses of nodes are *confirmed*. Only those are exempt from bans, and only connections to
//! them are redirected to this node's published ports.
//!
//! Nobody can verify the list of addresses that a worker reports. So an address from that list only makes
//! rules stricter, until an administrator names it in the node's label `skep.dns.address`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_model::{Assignments, parse_ip};

use crate::peers::core::peer_addresses::peer_address;

/// Returns all addresses of the managers and of this node. For other workers, returns the data path address
/// and the addresses in the label.
pub fn confirmed(assignments: &Assignments) -> BTreeSet<IpAddr> {
    let mut trusted = BTreeSet::new();
    if let Some(swarm) = assignments.swarm.as_ref() {
        trusted.insert(&swarm.self_node_id);
        trusted.extend(swarm.manager_ids.iter().map(|manager| &manager.node_id));
    }
    let mut addresses = BTreeSet::new();
    for peer in assignments.peers.values() {
        if trusted.contains(&peer.node_id) {
            addresses.extend(peer.addresses());
        } else {
            addresses.extend(parse_ip(&peer.underlay));
            addresses.extend(peer_address(assignments, peer));
            addresses.extend(peer.client_addresses.iter().map(|address| address.ip()));
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use skep_model::{ManagerId, PeerAssignment, SwarmAssignment};

    use super::*;

    #[test]
    fn another_worker_cannot_confirm_its_own_addresses() {
        let mut assignments = Assignments::single(SwarmAssignment {
            self_node_id: "own".into(),
            manager_ids: vec![ManagerId {
                node_id: "manager".into(),
                raft_id: 1,
            }],
            ..SwarmAssignment::default()
        });
        for (id, number) in [("own", 1), ("manager", 2), ("worker", 3)] {
            assignments.put(PeerAssignment {
                node_id: id.into(),
                index: number,
                underlay: format!("10.0.0.{number}"),
                local_address: format!("10.1.0.{number}").parse().ok(),
                other_addresses: vec![format!("2001:db8::{number}").parse().unwrap()],
                client_addresses: vec![format!("192.0.2.{number}").parse().unwrap()],
                ..PeerAssignment::default()
            });
        }
        let peers = assignments.peers.values();
        let all: BTreeSet<IpAddr> = peers.flat_map(|peer| peer.addresses()).collect();
        let unconfirmed = &all - &confirmed(&assignments);
        assert_eq!(format!("{unconfirmed:?}"), "{10.1.0.3, 2001:db8::3}");
    }
}
