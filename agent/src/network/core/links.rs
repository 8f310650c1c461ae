//! Computes the MTU of containers (option `com.docker.network.driver.mtu`), finds the interfaces and addresses on which published
//! ports answer, and names Skep's own interfaces. `network/io/links.rs` makes the interfaces. The MTU of encrypted networks is in
//! `network/core/tunnel.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use skep_ebpf_loader::UplinkEntry;

/// The interface group ("sk") for the host side of each container's veth. The nftables rules match on this group.
pub const ENDPOINT_GROUP: u32 = 0x736b;
/// The name of each of our interfaces begins with this prefix. The iptables rules match on it.
pub const NAME_PREFIX: &str = "skep";
/// Index of `lo` in every network namespace.
const LOOPBACK: u32 = 1;
/// The name of the flow-based VXLAN device.
pub const VXLAN_NAME: &str = "skep-vx";
/// The name of the flow-based VXLAN device for encrypted networks.
pub const TUNNEL_NAME: &str = "skep-vxe";
/// The name of one end of the node's own veth pair. The node's network stack uses this end.
pub const HOST_NAME: &str = "skep0";
/// The name of the other end of the node's own veth pair. The data plane's eBPF program is attached to this end.
pub const HOST_PEER_NAME: &str = "skep1";

/// An interface with its addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    pub index: u32,
    pub name: String,
    pub mtu: u32,
    pub up: bool,
    /// Whether the interface is up and its device reports a carrier.
    pub running: bool,
    /// The hardware address; empty if the interface has none.
    pub mac: Vec<u8>,
    /// The VXLAN settings; `None` unless this is a VXLAN device.
    pub vxlan: Option<Vxlan>,
    /// The node's own addresses, without the ingress addresses that the node currently holds.
    pub addresses: Vec<IpAddr>,
    /// The same addresses as in `addresses`, each with its prefix length.
    pub subnets: Vec<IpNet>,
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
    /// The interfaces that have a default route.
    pub default_routes: BTreeSet<u32>,
    /// The router of each interface's default route, by interface index.
    pub routers: BTreeMap<u32, Ipv4Addr>,
    /// The names of the interfaces that are bridges.
    pub bridges: BTreeSet<String>,
}

impl Snapshot {
    pub fn by_name(&self, name: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.name == name)
    }

    pub fn by_address(&self, address: IpAddr) -> Option<&Link> {
        self.links.iter().find(|link| link.addresses.contains(&address))
    }
}

/// Whether Skep's four node interfaces are up with the given indexes and MTU, and `skep0` has the resolver's address.
pub fn stand(snapshot: &Snapshot, indexes: [u32; 4], mtu: u32, resolver: Ipv4Addr) -> bool {
    let is_right = |name: &str, index: u32| {
        snapshot
            .by_name(name)
            .is_some_and(|link| link.index == index && link.mtu == mtu && link.up)
    };
    let names = [VXLAN_NAME, TUNNEL_NAME, HOST_NAME, HOST_PEER_NAME];
    let host = snapshot.by_name(HOST_NAME);
    names
        .into_iter()
        .zip(indexes)
        .all(|(name, index)| is_right(name, index))
        && host.is_some_and(|host| host.addresses.contains(&IpAddr::V4(resolver)))
}

/// Finds the uplinks, through which outside clients come in. An uplink is an interface that has the data path address or a default
/// route. Each entry lists the addresses on which published ports answer. A reply leaves by the interface that has its source address.
/// Addresses on the loopback (announced to a router, for example) are assigned to the first uplink.
pub fn uplinks(snapshot: &Snapshot, data_path_address: IpAddr) -> Vec<UplinkEntry> {
    let theirs = snapshot.links.iter().filter(|link| {
        !link.name.starts_with(NAME_PREFIX)
            && (link.addresses.contains(&data_path_address) || snapshot.default_routes.contains(&link.index))
    });
    let mut uplinks: Vec<UplinkEntry> = theirs
        .map(|link| UplinkEntry {
            ifindex: link.index,
            addresses: link.addresses.iter().copied().filter(is_reachable).collect(),
        })
        .collect();
    let loopback = snapshot.links.iter().filter(|link| link.index == LOOPBACK);
    let anycast = loopback
        .flat_map(|link| &link.addresses)
        .copied()
        .filter(is_reachable);
    if let Some(first) = uplinks.first_mut() {
        first.addresses.extend(anycast);
    }
    uplinks
}

/// The node's addresses that belong to no uplink, such as the addresses of bridges.
pub fn other_addresses(snapshot: &Snapshot, uplinks: &[UplinkEntry]) -> Vec<IpAddr> {
    let links = snapshot
        .links
        .iter()
        .filter(|link| !link.name.starts_with(NAME_PREFIX));
    let addresses = links.flat_map(|link| link.addresses.iter().copied());
    addresses
        .filter(|address| is_reachable(address) && !uplinks.iter().any(|u| u.addresses.contains(address)))
        .collect()
}

fn is_reachable(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            !address.is_loopback() && !address.is_link_local() && *address != Ipv4Addr::UNSPECIFIED
        }
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    }
}

/// The size in bytes of the largest IP packet that a container may send. This is the underlay's MTU minus the added headers (IP, UDP
/// 8, VXLAN 8, inner Ethernet 14: RFC 7348).
pub const fn overlay_mtu(underlay_mtu: u32, underlay: IpAddr) -> u32 {
    let overhead = match underlay {
        IpAddr::V4(_) => 50,
        IpAddr::V6(_) => 70,
    };
    underlay_mtu.saturating_sub(overhead)
}

/// Limits `mtu` to the network's MTU option minus 50 bytes for outer headers. Like Docker, this subtracts 50 on any underlay (moby
/// daemon/libnetwork/drivers/overlay, `maxMTU`). An option of 0 is ignored.
pub fn network_mtu(mtu: u32, option: Option<&str>) -> u32 {
    let wish = option.and_then(|text| text.parse::<u32>().ok());
    wish.filter(|&wish| wish != 0)
        .map_or(mtu, |wish| mtu.min(wish.saturating_sub(50)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link(index: u32, name: &str, addresses: &[[u8; 4]]) -> Link {
        Link {
            index,
            name: name.to_string(),
            mtu: 1500,
            up: true,
            running: true,
            mac: Vec::new(),
            vxlan: None,
            addresses: addresses.iter().map(|&octets| IpAddr::from(octets)).collect(),
            subnets: Vec::new(),
        }
    }

    #[test]
    fn uplinks_and_addresses() {
        let snapshot = Snapshot {
            links: vec![
                link(1, "lo", &[[127, 0, 0, 1], [203, 0, 113, 9]]),
                link(2, "eth0", &[[192, 0, 2, 1]]),
                link(3, "eth1", &[[198, 51, 100, 1]]),
                link(4, "docker0", &[[172, 17, 0, 1]]),
                link(5, "skep0", &[[169, 254, 1, 53]]),
            ],
            default_routes: BTreeSet::from([3]),
            routers: BTreeMap::new(),
            bridges: BTreeSet::new(),
        };
        let addresses = |octets: &[[u8; 4]]| octets.iter().map(|&octets| IpAddr::from(octets)).collect();
        let found = uplinks(&snapshot, IpAddr::from([192, 0, 2, 1]));
        assert_eq!(other_addresses(&snapshot, &found), addresses(&[[172, 17, 0, 1]]));
        let expected = [
            UplinkEntry {
                ifindex: 2,
                addresses: addresses(&[[192, 0, 2, 1], [203, 0, 113, 9]]),
            },
            UplinkEntry {
                ifindex: 3,
                addresses: addresses(&[[198, 51, 100, 1]]),
            },
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_network_may_lower_its_mtu() {
        let of = |option| network_mtu(1450, option);
        assert_eq!((of(None), of(Some("0")), of(Some("9000"))), (1450, 1450, 1450));
        assert_eq!(of(Some("1400")), 1350);
    }

    #[test]
    fn mtu_leaves_room_for_the_outer_headers() {
        assert_eq!(overlay_mtu(1500, IpAddr::from([192, 0, 2, 1])), 1450);
        assert_eq!(overlay_mtu(1500, "2001:db8::1".parse().unwrap()), 1430);
    }
}
