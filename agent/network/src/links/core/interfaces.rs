//! Describes the node's interfaces, names Skep's own, and computes the MTU of containers (option
//! `com.docker.network.driver.mtu`). `io/node_links.rs` makes the interfaces. The MTU of encrypted networks
//! is in `encryption/core/tunnel.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net};

use crate::core::constants::ADMITTED_MTU;

/// The index of `lo` in every network namespace.
pub const LOOPBACK_INDEX: u32 = 1;
/// The interface group ("sk") for the host side of each container's veth. The nftables rules match on this
/// group.
pub const ENDPOINT_GROUP: u32 = 0x736b;
/// The name of each of our interfaces begins with this prefix. The iptables rules match on it.
pub const NAME_PREFIX: &str = "skep";
/// The name of the flow-based VXLAN device.
pub const VXLAN_NAME: &str = "skep-vx";
/// The name of the flow-based VXLAN device for encrypted networks.
pub const TUNNEL_NAME: &str = "skep-vxe";
/// The name of one end of the node's own veth pair. The node's network stack uses this end.
pub const HOST_NAME: &str = "skep0";
/// The name of the other end of the node's own veth pair. The data plane's eBPF program is attached to this
/// end.
pub const HOST_PEER_NAME: &str = "skep1";
/// The name of Skep's port on `docker_gwbridge`, which is one end of a veth pair.
pub const BRIDGE_PORT_NAME: &str = "skep-br0";
pub const BRIDGE_PORT_PEER_NAME: &str = "skep-br1";
/// The name of the host's end of the veth pair for the test of offloads.
pub const OFFLOAD_TEST_NAME: &str = "skep-test";
/// The names of the interfaces that every node has.
pub const NODE_LINKS: [&str; 4] = [VXLAN_NAME, TUNNEL_NAME, HOST_NAME, HOST_PEER_NAME];
/// The MAC address of [`HOST_NAME`]. It is fixed because the eBPF programs contain it, and because udev would
/// replace a random one.
pub const HOST_MAC: [u8; 6] = [0x02, 0x73, 0x6b, 0x65, 0x70, 0x30];

/// The MAC address of each resolved neighbour, by interface index and IP address.
pub type Neighbours = BTreeMap<(u32, IpAddr), [u8; 6]>;

/// An interface with its addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub mtu: u32,
    pub up: bool,
    /// Whether the interface is up and its device reports a carrier.
    pub running: bool,
    /// Whether the device has ever had a carrier. A veth gets one when both ends are up.
    pub had_carrier: bool,
    /// The hardware address; empty if the interface has none.
    pub mac: Vec<u8>,
    /// The VXLAN settings; `None` unless this is a VXLAN device.
    pub vxlan: Option<Vxlan>,
    /// The node's own addresses, without the floating IPs that the node currently holds.
    pub addresses: Vec<IpAddr>,
    /// The same addresses as in `addresses`, each with its prefix length.
    pub subnets: Vec<IpNet>,
    /// Addresses that are local only because of a local route. Google Cloud adds load balancer addresses this
    /// way.
    pub local_routes: Vec<IpAddr>,
    pub layer: LinkLayer,
    /// The index of the bridge of which this interface is a port.
    pub bridge: Option<u32>,
    /// The index of the interface below this one, if this is a macvlan.
    pub macvlan_parent: Option<u32>,
    pub group: u32,
    /// The id of the network namespace that has the other end of a veth, unless that is the node's own.
    pub peer_namespace: Option<i32>,
}

/// The header in front of the IP packets that an interface receives.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LinkLayer {
    #[default]
    Ethernet,
    /// No header: tun, WireGuard, PPP.
    RawIp,
    /// Any other header, such as that of GRE or InfiniBand.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    pub ifindex: u32,
    /// The preferred source address.
    pub source: Option<Ipv4Addr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vxlan {
    pub port: u16,
    /// Whether the device is flow-based (`external`).
    pub external: bool,
}

/// The interfaces of a node at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub links: Vec<Link>,
    /// The interfaces that have an IPv4 default route.
    pub default_routes: BTreeSet<u32>,
    /// The interfaces that have an IPv6 default route.
    pub default_routes_v6: BTreeSet<u32>,
    /// The router of each interface's default route, by interface index.
    pub routers: BTreeMap<u32, Ipv4Addr>,
    pub routers_v6: BTreeMap<u32, Ipv6Addr>,
    /// The routers of all routes, in all tables.
    pub next_hops: BTreeSet<IpAddr>,
    /// The names of the interfaces that are bridges.
    pub bridges: BTreeSet<String>,
    /// The routes that Skep added to the main table, by destination.
    pub own_routes: BTreeMap<Ipv4Net, Route>,
    /// The IPv4 addresses of containers that have a route in their own table (`policy_routing.rs`).
    pub endpoint_routes: BTreeSet<Ipv4Addr>,
    /// The IPv6 addresses of containers to which Skep added a route.
    pub own_routes_v6: BTreeSet<Ipv6Addr>,
}

impl Snapshot {
    /// Returns the interfaces that have a default route in the family of `address`.
    pub fn default_routes_for(&self, address: IpAddr) -> &BTreeSet<u32> {
        match address {
            IpAddr::V4(_) => &self.default_routes,
            IpAddr::V6(_) => &self.default_routes_v6,
        }
    }

    pub fn by_index(&self, index: u32) -> Option<&Link> {
        self.links.iter().find(|link| link.index == index)
    }

    pub fn by_name(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    pub fn by_address(&self, address: IpAddr) -> Option<&Link> {
        self.links.iter().find(|link| link.addresses.contains(&address))
    }
}

/// The MTU of one of [`NODE_LINKS`], given the overlay's MTU. The node routes nothing through `skep1`, so
/// that interface's MTU only limits what it receives.
pub fn node_link_mtu(name: &str, overlay_mtu: u32) -> u32 {
    match name {
        HOST_PEER_NAME => ADMITTED_MTU,
        _ => overlay_mtu,
    }
}

/// Whether Skep's four node interfaces are up with the given indexes and MTU, and `skep0` has its MAC and the
/// resolver's address.
pub fn are_node_links_intact(snapshot: &Snapshot, indexes: [u32; 4], mtu: u32, resolver: Ipv4Addr) -> bool {
    let is_intact = |name: &str, index: u32| {
        snapshot
            .by_name(name)
            .is_some_and(|link| link.index == index && link.mtu == node_link_mtu(name, mtu) && link.up)
    };
    let host = snapshot.by_name(HOST_NAME);
    NODE_LINKS
        .into_iter()
        .zip(indexes)
        .all(|(name, index)| is_intact(name, index))
        && host.is_some_and(|host| host.mac == HOST_MAC && host.addresses.contains(&IpAddr::V4(resolver)))
}

/// The size in bytes of the largest IP packet that a container may send. This is the underlay's MTU minus the
/// added headers (IP, UDP 8, VXLAN 8, inner Ethernet 14: RFC 7348).
pub const fn overlay_mtu(underlay_mtu: u32, underlay: IpAddr) -> u32 {
    let overhead = match underlay {
        IpAddr::V4(_) => 50,
        IpAddr::V6(_) => 70,
    };
    underlay_mtu.saturating_sub(overhead)
}

/// Limits `mtu` to the network's MTU option minus 50 bytes for outer headers. Like Docker, this subtracts 50
/// on any underlay (moby daemon/libnetwork/drivers/overlay, `maxMTU`). An option of 0 is ignored.
pub fn network_mtu(mtu: u32, option: Option<&str>) -> u32 {
    let requested = option.and_then(|text| text.parse::<u32>().ok());
    requested
        .filter(|&requested| requested != 0)
        .map_or(mtu, |requested| mtu.min(requested.saturating_sub(50)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_may_lower_its_mtu() {
        let of = |option| network_mtu(1450, option);
        assert_eq!((of(None), of(Some("0")), of(Some("9000"))), (1450, 1450, 1450));
        assert_eq!(of(Some("1400")), 1350);
    }

    #[test]
    fn mtu_accounts_for_outer_headers() {
        assert_eq!(overlay_mtu(1500, IpAddr::from([192, 0, 2, 1])), 1450);
        assert_eq!(overlay_mtu(1500, "2001:db8::1".parse().unwrap()), 1430);
    }
}
