//! Finds the *uplinks*: the host interfaces through which clients reach published ports. Also finds the
//! addresses on which these ports are served.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::{UplinkEntry, UplinkKind};
use skep_model::{Address, NodeDescription};

use crate::links::core::interfaces::{
    BRIDGE_PORT_NAME, LOOPBACK_INDEX, Link, LinkLayer, NAME_PREFIX, Snapshot,
};
use crate::peers::core::peer_addresses::is_public;

/// The host's uplinks, and its addresses for published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Uplinks {
    /// See [`uplinks`].
    pub entries: Vec<UplinkEntry>,
    /// See [`other_addresses`].
    pub other_addresses: Vec<IpAddr>,
    /// See [`source_address`].
    pub source: Option<Ipv4Addr>,
}

impl Uplinks {
    /// The arguments are those of [`uplinks`].
    pub fn find(
        snapshot: &Snapshot,
        data_path_address: IpAddr,
        floating_ips: &BTreeSet<u32>,
        foreign_bridges: &BTreeSet<String>,
    ) -> Self {
        let entries = uplinks(snapshot, data_path_address, floating_ips, foreign_bridges);
        Self {
            other_addresses: other_addresses(snapshot, &entries),
            source: source_address(snapshot, data_path_address),
            entries,
        }
    }
}

/// Returns every interface that has an address of the node or a floating IP, except Docker's bridges. An
/// uplink is *primary* if it has the data path address or a default route. Primary uplinks come first. The
/// loopback's addresses are added to the first uplink, because they may be announced to a router.
///
/// `floating_ips` lists the interfaces of floating IPs. `foreign_bridges` lists the bridges that the Docker
/// Engine does not know.
fn uplinks(
    snapshot: &Snapshot,
    data_path_address: IpAddr,
    floating_ips: &BTreeSet<u32>,
    foreign_bridges: &BTreeSet<String>,
) -> Vec<UplinkEntry> {
    // An interface with a default route is a primary uplink. IPv6 default routes count only if the host has
    // no IPv4 default route. Otherwise a VPN interface, which often has only an IPv6 default route, would
    // become primary.
    let default_routes = match snapshot.default_routes.is_empty() {
        true => &snapshot.default_routes_v6,
        false => &snapshot.default_routes,
    };
    let candidates =
        host_links(snapshot).filter(|link| link.index != LOOPBACK_INDEX && link.bridge.is_none());
    let entries = candidates.filter_map(|link| {
        let has_default_route = default_routes.contains(&link.index);
        let is_primary = has_default_route || link.addresses.contains(&data_path_address);
        let is_bridge = snapshot.bridges.contains(&link.name);
        let addresses: Vec<IpAddr> = addresses(link).collect();
        let kind = if is_primary || floating_ips.contains(&link.index) {
            kind(snapshot, link)
        } else if is_bridge && !foreign_bridges.contains(&link.name) && has_only_containers(snapshot, link) {
            return None;
        } else if !addresses.is_empty() {
            kind(snapshot, link)
        } else if is_bridge {
            // List this bridge as an uplink although it has no address. Otherwise its traffic would bypass
            // the allow lists, which trust every bridge that is not an uplink.
            UplinkKind::Unattached
        } else {
            return None;
        };
        Some(UplinkEntry {
            ifindex: link.index,
            addresses,
            kind,
            has_default_route,
            is_secondary: !is_primary,
        })
    });
    let mut uplinks: Vec<UplinkEntry> = entries.collect();
    add_macvlans(snapshot, &mut uplinks);
    uplinks.sort_by_key(|uplink| uplink.is_secondary);
    if let Some(first) = uplinks.first_mut() {
        first
            .addresses
            .extend(snapshot.by_index(LOOPBACK_INDEX).into_iter().flat_map(addresses));
    }
    uplinks
}

/// Lets each bridge take the packets of the macvlan uplinks above it, even if it has no address itself. The
/// bridge is primary if one of them is, because the other nodes' packets then arrive on its ports.
fn add_macvlans(snapshot: &Snapshot, uplinks: &mut [UplinkEntry]) {
    let above_bridges = Vec::from_iter(uplinks.iter().filter_map(|uplink| {
        let link = snapshot.by_index(uplink.ifindex)?;
        let parent = snapshot.by_index(link.macvlan_parent?)?;
        let mac: [u8; 6] = link.mac.as_slice().try_into().ok()?;
        (snapshot.bridges.contains(&parent.name)).then_some((parent, mac, uplink.is_secondary))
    }));
    for (parent, mac, is_secondary) in above_bridges {
        let Some(bridge) = uplinks.iter_mut().find(|uplink| uplink.ifindex == parent.index) else {
            continue;
        };
        if bridge.kind == UplinkKind::Unattached {
            bridge.kind = kind(snapshot, parent);
        }
        if let UplinkKind::Bridge { macvlans, .. } = &mut bridge.kind {
            macvlans.push(mac);
            bridge.is_secondary &= is_secondary;
        }
    }
}

/// Returns the addresses of primary uplinks. Another program's socket conflicts with a published port only on
/// these addresses. For example, libvirt's DNS server on its own bridge must not keep a service from
/// publishing port 53.
pub fn primary_addresses(uplinks: &[UplinkEntry]) -> Vec<IpAddr> {
    let primary = uplinks.iter().filter(|uplink| !uplink.is_secondary);
    primary
        .flat_map(|uplink| uplink.addresses.iter().copied())
        .collect()
}

/// Returns the node's addresses that belong to no uplink, such as those of Docker's bridges.
fn other_addresses(snapshot: &Snapshot, uplinks: &[UplinkEntry]) -> Vec<IpAddr> {
    let is_other = |address: &IpAddr| !uplinks.iter().any(|uplink| uplink.addresses.contains(address));
    host_links(snapshot)
        .flat_map(addresses)
        .filter(is_other)
        .collect()
}

/// Returns the value of [`NodeDescription::other_addresses`]. The list is cut off at a maximum length. Public
/// addresses come first, because egress rules would treat a public address that was cut off as part of the
/// internet. Floating IPs are never listed, so that a failover does not change the node's description.
pub fn reported_addresses(
    uplinks: &[UplinkEntry],
    data_path_address: IpAddr,
    floating_ips: &[IpAddr],
) -> Vec<Address> {
    let all = uplinks.iter().flat_map(|uplink| &uplink.addresses).copied();
    let others = all.filter(|address| *address != data_path_address && !floating_ips.contains(address));
    let ranked: BTreeSet<(bool, IpAddr)> = others.map(|address| (!is_public(address), address)).collect();
    let first = ranked.into_iter().take(NodeDescription::MAX_OTHER_ADDRESSES);
    first.map(|(_, address)| address.into()).collect()
}

/// Returns the source address for the node's own connections to published ports. This is normally the data
/// path address. Another address of the node is used if the data path address is missing, is IPv6, or is
/// 127.0.0.1, to which tasks cannot reply.
pub fn source_address(snapshot: &Snapshot, data_path_address: IpAddr) -> Option<Ipv4Addr> {
    let all =
        host_links(snapshot).flat_map(|link| link.addresses.iter().map(move |address| (link, *address)));
    let ranked = all
        .filter(|(_, address)| is_reachable(address))
        .filter_map(|(link, address)| {
            let IpAddr::V4(v4) = address else { return None };
            let lacks_default_route = !snapshot.default_routes.contains(&link.index);
            Some(((address != data_path_address, lacks_default_route), v4))
        });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, address)| address)
}

fn host_links(snapshot: &Snapshot) -> impl Iterator<Item = &Link> {
    snapshot
        .links
        .iter()
        .filter(|link| !link.name.starts_with(NAME_PREFIX))
}

fn ports<'a>(snapshot: &'a Snapshot, bridge: &Link) -> impl Iterator<Item = &'a Link> {
    snapshot
        .links
        .iter()
        .filter(|link| link.bridge == Some(bridge.index))
}

/// Whether all ports of the bridge belong to containers. Docker names such a port `veth` plus seven hex
/// digits (moby daemon/libnetwork/drivers/bridge).
fn has_only_containers(snapshot: &Snapshot, bridge: &Link) -> bool {
    ports(snapshot, bridge).all(|port| {
        let id = port.name.strip_prefix("veth");
        port.name == BRIDGE_PORT_NAME
            || id.is_some_and(|id| id.len() == 7 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
    })
}

fn kind(snapshot: &Snapshot, link: &Link) -> UplinkKind {
    match (link.layer, link.mac.as_slice().try_into()) {
        (LinkLayer::Ethernet, Ok(mac)) if snapshot.bridges.contains(&link.name) => UplinkKind::Bridge {
            mac,
            ports: ports(snapshot, link).map(|port| port.index).collect(),
            macvlans: Vec::new(),
        },
        (LinkLayer::Ethernet, _) => UplinkKind::Ethernet,
        (LinkLayer::RawIp, _) => UplinkKind::RawIp,
        (LinkLayer::Other, _) => UplinkKind::Unattached,
    }
}

fn addresses(link: &Link) -> impl Iterator<Item = IpAddr> {
    link.addresses
        .iter()
        .chain(&link.local_routes)
        .copied()
        .filter(is_reachable)
}

fn is_reachable(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            !address.is_loopback() && !address.is_link_local() && !address.is_unspecified()
        }
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn link(index: u32, name: &str, addresses: &[&str]) -> Link {
        Link {
            index,
            name: name.to_string(),
            mac: vec![2; 6],
            addresses: addresses.iter().map(|text| ip(text)).collect(),
            ..Link::default()
        }
    }

    fn host() -> Snapshot {
        let port = |index, name, bridge| Link {
            bridge: Some(bridge),
            ..link(index, name, &[])
        };
        Snapshot {
            links: vec![
                link(1, "lo", &["127.0.0.1", "203.0.113.9"]),
                Link {
                    layer: LinkLayer::RawIp,
                    ..link(2, "wg0", &["100.64.0.1"])
                },
                link(3, "eth0", &["192.0.2.1"]),
                link(4, "vmbr0", &["198.51.100.1"]),
                port(5, "eth1", 4),
                link(6, "docker0", &["172.17.0.1"]),
                port(7, "veth0a1b2c3", 6),
                link(8, "vmbr1", &[]),
                port(9, "veth100i0", 8),
                link(10, "skep0", &["169.254.1.53"]),
                link(11, "tap0", &["fe80::1"]),
            ],
            default_routes: BTreeSet::from([4]),
            bridges: ["vmbr0", "vmbr1", "docker0"].map(String::from).into(),
            ..Snapshot::default()
        }
    }

    #[test]
    fn all_interfaces_but_dockers_serve_clients() {
        let found = uplinks(&host(), ip("192.0.2.1"), &BTreeSet::new(), &BTreeSet::new());
        let kinds: Vec<_> = found
            .iter()
            .map(|uplink| (uplink.ifindex, uplink.kind.clone()))
            .collect();
        let bridge = UplinkKind::Bridge {
            mac: [2; 6],
            ports: vec![5],
            macvlans: Vec::new(),
        };
        let expected = [
            (3, UplinkKind::Ethernet),
            (4, bridge),
            (2, UplinkKind::RawIp),
            (8, UplinkKind::Unattached),
        ];
        assert_eq!(kinds, expected);
        assert_eq!(
            primary_addresses(&found),
            ["192.0.2.1", "203.0.113.9", "198.51.100.1"].map(ip)
        );
        assert_eq!(other_addresses(&host(), &found), [ip("172.17.0.1")]);
    }

    #[test]
    fn the_ipv6_default_route_counts_on_a_host_without_an_ipv4_one() {
        let mut host = host();
        host.default_routes_v6 = [2].into();
        let with_default_route = |host: &Snapshot| {
            let found = uplinks(host, ip("192.0.2.1"), &BTreeSet::new(), &BTreeSet::new());
            Vec::from_iter(
                found
                    .iter()
                    .filter(|uplink| uplink.has_default_route)
                    .map(|uplink| uplink.ifindex),
            )
        };
        assert_eq!(with_default_route(&host), [4]);
        host.default_routes.clear();
        assert_eq!(with_default_route(&host), [2]);
    }

    #[test]
    fn the_source_is_an_existing_address_that_tasks_can_reply_to() {
        let source = |data_path| source_address(&host(), ip(data_path)).unwrap().to_string();
        assert_eq!(source("192.0.2.1"), "192.0.2.1");
        assert_eq!(source("127.0.0.1"), "198.51.100.1");
        assert_eq!(source("192.0.2.77"), "198.51.100.1");
    }

    #[test]
    fn reported_addresses_prefer_public_ones() {
        let mut addresses: Vec<IpAddr> = (1..100).map(|last| IpAddr::from([10, 0, 0, last])).collect();
        addresses.push(ip("2001:db8::1"));
        let uplink = UplinkEntry {
            ifindex: 2,
            addresses,
            kind: UplinkKind::Ethernet,
            has_default_route: true,
            is_secondary: false,
        };
        let reported = reported_addresses(&[uplink], ip("10.0.0.1"), &[ip("10.0.0.2")]);
        assert_eq!(reported.len(), NodeDescription::MAX_OTHER_ADDRESSES);
        assert_eq!(
            [reported[0].ip(), reported[1].ip()],
            [ip("2001:db8::1"), ip("10.0.0.3")]
        );
    }
}
