//! Chooses the address at which this node reaches another node: the advertised one, or the local one of a
//! node behind NAT.
//!
//! The choice depends only on the swarm's state, so both ends agree and a restart does not change it. It does
//! not depend on whether two nodes have the same subnet, because unrelated cloud networks use the same
//! default subnets.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use skep_ebpf_loader::Tables;
use skep_model::{Assignments, PeerAssignment, parse_ip};

/// The IPv4 ranges that are not private, but do not count as public either: the shared address space (RFC
/// 6598), which Tailscale uses, and the benchmarking range (RFC 2544).
const NOT_ROUTED: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 15),
];

pub fn is_public(address: IpAddr) -> bool {
    let is_internal = match address {
        IpAddr::V4(v4) => {
            v4.is_private() || v4.is_link_local() || NOT_ROUTED.iter().any(|range| range.contains(&v4))
        }
        IpAddr::V6(v6) => v6.is_unique_local() || v6.is_unicast_link_local(),
    };
    !is_internal && !address.is_loopback()
}

pub fn advertises_public(peer: &PeerAssignment) -> bool {
    parse_ip(&peer.underlay).is_some_and(is_public)
}

fn local_peer(assignments: &Assignments) -> Option<&PeerAssignment> {
    assignments.peers.get(&assignments.swarm.as_ref()?.self_node_id)
}

/// Returns the address at which `from` reaches `to`. Packets from `to` also arrive at `from` with this source
/// address.
pub fn address_between(from: &PeerAssignment, to: &PeerAssignment) -> Option<IpAddr> {
    let Some(local) = &to.local_address else {
        return parse_ip(&to.underlay);
    };
    let same_site = from.site == to.site && to.site.as_ref().is_some_and(|site| !site.is_empty());
    // If `from` has only a private address, the two nodes talk directly. Packets from `to` to that private
    // address skip the NAT router, so they arrive with the local address of `to` as their source.
    let bypasses_nat = from.local_address.is_none() && !advertises_public(from) && advertises_public(to);
    if same_site || bypasses_nat {
        Some(local.ip())
    } else {
        parse_ip(&to.underlay)
    }
}

/// The address that this node uses for `peer`.
pub fn peer_address(assignments: &Assignments, peer: &PeerAssignment) -> Option<IpAddr> {
    local_peer(assignments).map_or_else(
        || parse_ip(&peer.underlay),
        |this_node| address_between(this_node, peer),
    )
}

/// Returns this node's advertised address if NAT translates it to `local`.
pub fn translated_address(assignments: &Assignments, local: IpAddr) -> Option<IpAddr> {
    let this_node = local_peer(assignments).filter(|this_node| this_node.local_address.is_some())?;
    parse_ip(&this_node.underlay).filter(|advertised| *advertised != local)
}

/// Adapts `tables` to nodes behind NAT. The data plane then sends from this node's `local` address. It also
/// recognizes each node behind NAT by its advertised address, even if `tables.nodes` has that node's local
/// address.
pub fn add_nat_addresses(tables: &mut Tables, assignments: &Assignments, self_index: u32, local: IpAddr) {
    if let Some(this_node) = tables.nodes.iter_mut().find(|node| node.index == self_index) {
        this_node.underlay = local;
    }
    tables
        .other_addresses
        .extend(translated_address(assignments, local));
    let translated = assignments
        .peers
        .values()
        .filter(|peer| peer.local_address.is_some() && peer.index != self_index);
    tables.node_aliases = translated
        .filter_map(|peer| Some((parse_ip(&peer.underlay)?, peer.index)))
        .collect();
}

/// The indexes of the nodes whose path to this node has a public address at either end.
pub fn public_peers(assignments: &Assignments) -> Vec<u32> {
    let Some(this_node) = local_peer(assignments) else {
        return Vec::new();
    };
    let others = assignments
        .peers
        .values()
        .filter(|peer| peer.index != this_node.index);
    let public = others.filter(|peer| {
        [address_between(this_node, peer), address_between(peer, this_node)]
            .into_iter()
            .flatten()
            .any(is_public)
    });
    public.map(|peer| peer.index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `ADVERTISED [LOCAL [SITE]]`.
    fn peer(text: &str) -> PeerAssignment {
        let mut words = text.split(' ');
        PeerAssignment {
            underlay: words.next().unwrap().to_string(),
            local_address: words.next().map(|word| word.parse().unwrap()),
            site: words.next().map(String::from),
            ..PeerAssignment::default()
        }
    }

    #[test]
    fn local_addresses_are_used_only_inside_one_network() {
        for (from, to, expected) in [
            ("203.0.113.1 10.0.0.1", "203.0.113.2 10.0.0.2", "203.0.113.2"),
            ("203.0.113.1 10.0.0.1 a", "203.0.113.2 10.0.0.2 b", "203.0.113.2"),
            ("203.0.113.1 10.0.0.1 a", "203.0.113.2 10.0.0.2 a", "10.0.0.2"),
            ("203.0.113.1", "203.0.113.2 10.0.0.2", "203.0.113.2"),
            ("10.0.0.1", "203.0.113.2 10.0.0.2", "10.0.0.2"),
            ("172.16.0.1", "172.16.0.2 10.0.0.2", "172.16.0.2"),
        ] {
            assert_eq!(
                address_between(&peer(from), &peer(to)),
                parse_ip(expected),
                "{from} to {to}"
            );
        }
    }

    #[test]
    fn vpn_addresses_are_not_public() {
        for address in ["100.100.1.1", "10.8.0.1", "127.0.0.1"] {
            assert!(!advertises_public(&peer(address)), "{address}");
        }
    }
}
