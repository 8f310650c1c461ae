//! The hidden overlay network on which a node tests the offloads of its network card, and the verdict of that test.
//! `io/offloads.rs` runs it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_ebpf_loader::{EndpointEntry, LocalEndpoint, NetworkEntry, Tables};

use crate::connectivity::core::messages::ConnectivityFault;
use crate::core::constants::OFFLOAD_TEST_VNI;

/// Reserved for tests of network devices (RFC 2544). The host has no route to it.
pub const SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15);
/// The driver counts containers from 1.
const CONTAINER: u32 = u32::MAX;

/// This node's end of the test network. It exists only during a test.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestEndpoint {
    pub ifindex: u32,
    /// The indexes of the nodes at the other ends.
    pub peers: BTreeSet<u32>,
}

impl TestEndpoint {
    pub fn add_entries(&self, self_index: u32, mtu: u32, tables: &mut Tables) {
        tables.networks.push(NetworkEntry {
            vni: OFFLOAD_TEST_VNI,
            subnet: SUBNET.into(),
            more_subnets: Vec::new(),
            gateway: Ipv4Addr::from_bits(SUBNET.addr().to_bits() + 1).into(),
            mtu,
            internal: true,
            ingress: false,
            encrypted: false,
        });
        let entry = |node, local| EndpointEntry {
            vni: OFFLOAD_TEST_VNI,
            address: address(node).into(),
            node,
            local,
        };
        let local = LocalEndpoint {
            ifindex: self.ifindex,
            container: CONTAINER,
            is_leaf: true,
        };
        tables.endpoints.push(entry(self_index, Some(local)));
        tables
            .endpoints
            .extend(self.peers.iter().map(|peer| entry(*peer, None)));
    }
}

/// Returns a node's address on the test network.
pub fn address(node: u32) -> Ipv4Addr {
    Ipv4Addr::from_bits(SUBNET.addr().to_bits() + 2 + node % (1 << 16))
}

/// The result of a test with one other node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    /// No connection opens, as with a broken checksum offload.
    TcpLost,
    /// Only the packets that the card should split are lost.
    LargeLost,
    /// The test did not finish, for example because the other agent has stopped.
    Untested,
}

/// Returns this node's fault, given the outcome with each node that it has tried. One pass clears this node's card: the
/// other nodes report their own. A round with an untested node decides nothing, so it keeps the `earlier` fault.
pub fn fault(outcomes: &[(u32, Outcome)], earlier: Option<ConnectivityFault>) -> Option<ConnectivityFault> {
    let has = |outcome| outcomes.iter().any(|(_, one)| *one == outcome);
    if has(Outcome::Passed) || outcomes.is_empty() {
        return None;
    }
    let nodes = Vec::from_iter(outcomes.iter().map(|(node, _)| *node));
    match has(Outcome::Untested) {
        true => earlier,
        false => Some(ConnectivityFault::Offloads {
            nodes,
            is_tcp_lost: has(Outcome::TcpLost),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::*;
    use super::*;

    #[test]
    fn a_card_is_suspected_only_if_every_test_fails() {
        let found = fault(&[(1, LargeLost), (2, LargeLost)], None);
        let expected = ConnectivityFault::Offloads {
            nodes: vec![1, 2],
            is_tcp_lost: false,
        };
        assert_eq!(found, Some(expected));
        assert_eq!(fault(&[(1, TcpLost), (2, Passed)], found.clone()), None);
        assert_eq!(fault(&[], found.clone()), None);
        assert_eq!(fault(&[(1, TcpLost), (2, Untested)], None), None);
        assert_eq!(fault(&[(1, Untested)], found.clone()), found);
    }

    #[test]
    fn every_address_is_a_host_of_the_subnet() {
        for node in [0, 1, 65_535, 65_536, u32::MAX] {
            let address = address(node);
            assert!(SUBNET.contains(&address) && address != SUBNET.broadcast());
            assert!(address.to_bits() > SUBNET.addr().to_bits() + 1);
        }
    }
}
