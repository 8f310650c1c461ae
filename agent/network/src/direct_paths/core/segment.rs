//! Finds the nodes that this node can reach without VXLAN, and the obstacle for each other node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use skep_ebpf_loader::DirectLink;
use skep_model::{Assignments, NetworkAssignment, PeerAssignment};

use crate::links::core::interfaces::{LinkLayer, NAME_PREFIX, Neighbours, Snapshot};
use crate::overlay::core::entries::networks;
use crate::peers::core::peer_addresses::peer_address;

/// Why a path to a node is not even tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    NoFastPath,
    Ipv6,
    NotEthernet,
    /// The receiver could not tell the packets of the two networks apart.
    Overlap,
    OtherSegment,
    /// A router would forward the packets that it does not accept, and sends those of other hosts with its
    /// own MAC address.
    Router,
}

impl Obstacle {
    pub fn text(self) -> &'static str {
        match self {
            Self::NoFastPath => "the fast path is off, by a setting or because of IPsec",
            Self::Ipv6 => "the nodes have IPv6 addresses",
            Self::NotEthernet => "the interface is not Ethernet",
            Self::Overlap => "an overlay subnet overlaps a network of the host",
            Self::OtherSegment => "the nodes are not on one segment",
            Self::Router => "the other node is a router of this one",
        }
    }
}

/// A node on this node's segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub own_address: Ipv4Addr,
    pub address: Ipv4Addr,
    pub link: DirectLink,
}

#[cfg(test)]
impl Peer {
    pub fn example(mtu: u32) -> Self {
        Self {
            own_address: Ipv4Addr::new(192, 0, 2, 1),
            address: Ipv4Addr::new(192, 0, 2, 2),
            link: DirectLink {
                ifindex: 7,
                own_mac: [2; 6],
                peer_mac: [4; 6],
                mtu,
            },
        }
    }
}

pub struct Inputs<'a> {
    pub assignments: &'a Assignments,
    pub snapshot: &'a Snapshot,
    pub neighbours: &'a Neighbours,
    pub self_index: u32,
    /// See [`crate::NetworkConfig::data_path_address`].
    pub address: IpAddr,
    /// The size of the largest packet that a container on this node may send.
    pub mtu: u32,
    pub has_fast_path: bool,
}

#[derive(Debug, Default)]
pub struct Segment {
    /// All other nodes, by index.
    pub peers: BTreeMap<u32, Result<Peer, Obstacle>>,
    /// The index of each node by its data path address.
    pub indexes: BTreeMap<IpAddr, u32>,
    /// The subnets of this node's unencrypted networks.
    pub subnets: Vec<IpNet>,
}

impl Segment {
    pub fn new(inputs: &Inputs<'_>) -> Self {
        let assignments = inputs.assignments;
        let overlays = networks(assignments);
        let all: Vec<IpNet> = overlays.values().flat_map(|network| subnets(network)).collect();
        let unencrypted = overlays.values().filter(|network| !network.encrypted);
        let mut segment = Self {
            subnets: unencrypted.flat_map(|network| subnets(network)).collect(),
            ..Self::default()
        };
        let own = own_end(inputs, &all);
        let routers = router_macs(inputs);
        for other in assignments.peers.values() {
            if other.index != inputs.self_index
                && let Some(address) = peer_address(assignments, other)
            {
                let peer = own.and_then(|own| reach(inputs, &routers, own, other, address));
                segment.peers.insert(other.index, peer);
                segment.indexes.insert(address, other.index);
            }
        }
        segment
    }

    /// Returns the node with this index, if nothing prevents a direct path to it.
    pub fn peer(&self, index: u32) -> Option<Peer> {
        self.peers.get(&index)?.ok()
    }
}

fn subnets(network: &NetworkAssignment) -> Vec<IpNet> {
    let ranges = network.ipam.iter();
    ranges.filter_map(|ipam| ipam.subnet.parse().ok()).collect()
}

/// This node's end of all its direct paths.
#[derive(Clone, Copy)]
struct OwnEnd {
    address: Ipv4Addr,
    ifindex: u32,
    mac: [u8; 6],
}

fn own_end(inputs: &Inputs<'_>, overlay_subnets: &[IpNet]) -> Result<OwnEnd, Obstacle> {
    let IpAddr::V4(address) = inputs.address else {
        return Err(Obstacle::Ipv6);
    };
    if !inputs.has_fast_path {
        return Err(Obstacle::NoFastPath);
    }
    let link = inputs.snapshot.by_address(inputs.address);
    let link = link
        .filter(|link| link.layer == LinkLayer::Ethernet)
        .ok_or(Obstacle::NotEthernet)?;
    let mac = link
        .mac
        .as_slice()
        .try_into()
        .map_err(|_| Obstacle::NotEthernet)?;
    let links = inputs.snapshot.links.iter();
    let host_links = links.filter(|link| !link.name.starts_with(NAME_PREFIX));
    let overlaps = |host: &IpNet| {
        let mut subnets = overlay_subnets.iter();
        subnets.any(|subnet| subnet.contains(host) || host.contains(subnet))
    };
    if host_links.flat_map(|link| &link.subnets).any(overlaps) {
        return Err(Obstacle::Overlap);
    }
    Ok(OwnEnd {
        address,
        ifindex: link.index,
        mac,
    })
}

/// The MAC addresses of this node's routers. All interfaces count, because VLANs share their MAC addresses.
fn router_macs(inputs: &Inputs<'_>) -> BTreeSet<[u8; 6]> {
    let neighbours = inputs.neighbours.iter();
    let routers = neighbours.filter(|((_, address), _)| inputs.snapshot.next_hops.contains(address));
    routers.map(|(_, mac)| *mac).collect()
}

fn reach(
    inputs: &Inputs<'_>,
    routers: &BTreeSet<[u8; 6]>,
    own: OwnEnd,
    other: &PeerAssignment,
    address: IpAddr,
) -> Result<Peer, Obstacle> {
    let IpAddr::V4(v4) = address else {
        return Err(Obstacle::Ipv6);
    };
    // Probes and VXLAN packets create a neighbour entry for each node that is reached without a router.
    let neighbour = inputs.neighbours.get(&(own.ifindex, address));
    let peer_mac = *neighbour.ok_or(Obstacle::OtherSegment)?;
    if routers.contains(&peer_mac) {
        return Err(Obstacle::Router);
    }
    Ok(Peer {
        own_address: own.address,
        address: v4,
        link: DirectLink {
            ifindex: own.ifindex,
            own_mac: own.mac,
            peer_mac,
            mtu: match other.mtu {
                0 => inputs.mtu,
                mtu => inputs.mtu.min(mtu),
            },
        },
    })
}

#[cfg(test)]
mod tests {
    use skep_model::IpamConfig;

    use super::*;
    use crate::links::core::interfaces::Link;

    const PEER_MAC: [u8; 6] = [2, 0, 0, 0, 0, 2];

    struct Host {
        snapshot: Snapshot,
        neighbours: Neighbours,
        has_fast_path: bool,
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Returns the second node as the first one sees it, after a change of the first node's host.
    fn second_node(change: impl FnOnce(&mut Host)) -> Result<Peer, Obstacle> {
        let mut assignments = Assignments::single(PeerAssignment {
            index: 2,
            underlay: "192.0.2.2".into(),
            mtu: 1400,
            ..PeerAssignment::default()
        });
        assignments.put(NetworkAssignment {
            vni: 4097,
            ipam: vec![IpamConfig {
                subnet: "10.0.1.0/24".into(),
                ..IpamConfig::default()
            }],
            ..NetworkAssignment::default()
        });
        let link = Link {
            index: 7,
            mac: vec![2, 0, 0, 0, 0, 1],
            addresses: vec![ip("192.0.2.1")],
            subnets: vec!["192.0.2.1/24".parse().unwrap()],
            ..Link::default()
        };
        let mut host = Host {
            snapshot: Snapshot {
                links: vec![link],
                next_hops: [ip("192.0.2.254"), ip("fe80::1")].into(),
                ..Snapshot::default()
            },
            neighbours: [((7, ip("192.0.2.2")), PEER_MAC), ((7, ip("192.0.2.254")), [4; 6])].into(),
            has_fast_path: true,
        };
        change(&mut host);
        let segment = Segment::new(&Inputs {
            assignments: &assignments,
            snapshot: &host.snapshot,
            neighbours: &host.neighbours,
            self_index: 1,
            address: ip("192.0.2.1"),
            mtu: 1450,
            has_fast_path: host.has_fast_path,
        });
        segment.peers[&2]
    }

    #[test]
    fn a_neighbour_is_reached_with_the_smaller_mtu() {
        let link = second_node(|_| {}).unwrap().link;
        assert_eq!((link.ifindex, link.peer_mac, link.mtu), (7, PEER_MAC, 1400));
    }

    #[test]
    fn a_router_is_recognized_by_its_mac_address() {
        for (ifindex, router) in [(7, "192.0.2.254"), (7, "fe80::1"), (8, "fe80::1")] {
            let peer = second_node(|host| host.neighbours.extend([((ifindex, ip(router)), PEER_MAC)]));
            assert_eq!(peer, Err(Obstacle::Router));
        }
    }

    #[test]
    fn the_host_can_prevent_a_path() {
        let obstacle = |change: fn(&mut Host)| second_node(change).unwrap_err();
        assert_eq!(obstacle(|host| host.has_fast_path = false), Obstacle::NoFastPath);
        assert_eq!(obstacle(|host| host.neighbours.clear()), Obstacle::OtherSegment);
        assert_eq!(
            obstacle(|host| host.snapshot.links[0].layer = LinkLayer::RawIp),
            Obstacle::NotEthernet
        );
        for subnet in ["10.9.9.9/8", "10.0.1.129/25"] {
            let peer = second_node(|host| host.snapshot.links[0].subnets.push(subnet.parse().unwrap()));
            assert_eq!(peer, Err(Obstacle::Overlap));
        }
    }
}
