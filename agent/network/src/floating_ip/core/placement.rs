//! Chooses the interface for a floating IP. The candidates are the interface given with `--interface`, an
//! interface in the address's subnet, the default route's interface, and the data path's interface.
//!
//! Also decides whether the swarm is too small to keep a majority when a node fails. The nodes of such a
//! swarm must check whether the router responds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use skep_ebpf_loader::FloatingIpEntry;
use skep_failover::LeaseStatus;
use skep_model::{Assignments, FloatingIpAssignment, ProviderState};

use crate::links::core::interfaces::{LOOPBACK_INDEX, Link, NAME_PREFIX, Snapshot};

/// With this many observers or fewer, the failure of one observer leaves no majority. Observers are the nodes
/// that grant leases for a floating IP. See `docs/concepts/failover.md`.
const MAX_OBSERVERS_WITHOUT_MAJORITY: usize = 2;

/// Where and how this node would hold one floating IP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub address: IpAddr,
    pub dedicated: bool,
    /// `None` if this node has no interface for the address.
    pub interface: Option<Interface>,
    /// Whether the swarm is too small to keep a majority when a node fails. If so, a node that loses contact
    /// with the other node checks its own link.
    pub is_two_node: bool,
    /// Whether a cloud provider's hook moves the address.
    pub has_hook: bool,
    /// Whether this node may hold the address without a majority. A hook turns the option off, even if it was
    /// configured later.
    pub allows_minority: bool,
    /// The candidate nodes that move this address through a cloud provider (`--floating-ip-hook`), but have
    /// not yet confirmed that the provider routes it to them.
    pub unconfirmed: BTreeSet<u32>,
}

impl Placement {
    /// Whether replies must not leave through the address's new active node yet. This is the case while the
    /// previous active node is alive and the cloud provider may still route the address to it. The provider
    /// would drop replies that leave through the new node, because their source address does not belong to
    /// that node yet.
    pub fn awaits_provider(&self, status: &LeaseStatus, dead: &BTreeSet<u32>) -> bool {
        let is_unconfirmed = match status.holder {
            Some(active) => self.unconfirmed.contains(&active),
            None => !self.unconfirmed.is_empty(),
        };
        is_unconfirmed && status.previous.is_none_or(|previous| !dead.contains(&previous))
    }
}

/// The interface that an address belongs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Interface {
    pub index: u32,
    pub name: String,
    pub mac: [u8; 6],
    pub carrier: bool,
    /// The node's own address on the interface, the source of requests to the router.
    pub local_address: Option<IpAddr>,
    /// The gateway of the default route through this interface. IPv4 is preferred.
    pub router: Option<IpAddr>,
    /// The floating IP's subnet, if Skep must add a route to that subnet. `None` if one of this node's own
    /// addresses already provides the route.
    pub route: Option<IpNet>,
}

/// The placement of each floating IP, by lease index.
pub type Placements = BTreeMap<u32, Placement>;

/// Computes the placements of all floating IPs on this node, and the problems with them.
pub fn placements(
    assignments: &Assignments,
    snapshot: &Snapshot,
    data_path_address: IpAddr,
    self_index: u32,
) -> (Placements, Vec<String>) {
    let mut by_index = Placements::new();
    let mut problems = Vec::new();
    for assignment in assignments.floating_ips.values() {
        let address = assignment.address.ip();
        let interface = choose_interface(assignment, snapshot, data_path_address).unwrap_or_else(|reason| {
            if assignment.owners.contains(&self_index) {
                problems.push(format!("this node cannot hold floating IP {address}: {reason}"));
            }
            None
        });
        let unconfirmed = assignment
            .provider
            .iter()
            .filter(|(_, status)| status.state() != ProviderState::Assigned);
        let placement = Placement {
            address,
            dedicated: assignment.dedicated,
            interface,
            is_two_node: assignment.observers.len() <= MAX_OBSERVERS_WITHOUT_MAJORITY,
            has_hook: !assignment.provider.is_empty(),
            allows_minority: assignment.allow_minority && assignment.provider.is_empty(),
            unconfirmed: unconfirmed.map(|(node, _)| *node).collect(),
        };
        by_index.insert(assignment.index, placement);
    }
    (by_index, problems)
}

/// Converts the placements to entries for the data plane.
pub fn entries(placements: &Placements) -> Vec<FloatingIpEntry> {
    let entries = placements.values().map(|placement| FloatingIpEntry {
        address: placement.address,
        ifindex: placement
            .interface
            .as_ref()
            .map_or(0, |interface| interface.index),
        dedicated: placement.dedicated,
    });
    entries.collect()
}

/// Returns the interface for a floating IP, or the reason why the configured or chosen link is unusable.
pub(crate) fn choose_interface(
    assignment: &FloatingIpAssignment,
    snapshot: &Snapshot,
    data_path_address: IpAddr,
) -> Result<Option<Interface>, String> {
    let subnet = assignment.address.net();
    let Some(link) = choose_link(assignment, subnet, snapshot, data_path_address) else {
        return match assignment.interface.as_str() {
            "" => Ok(None),
            name => Err(format!("interface {name} does not exist")),
        };
    };
    // A running interface with IPv6 has at least a link-local address.
    if assignment.address.ip().is_ipv6() && link.running && !link.addresses.iter().any(IpAddr::is_ipv6) {
        return Err(format!("{} has no IPv6", link.name));
    }
    match interface(link, subnet, snapshot) {
        None => Err(format!("{} is not an Ethernet interface", link.name)),
        found => Ok(found),
    }
}

/// Chooses the link for a floating IP. Prefers the configured interface, then an interface in the
/// address's subnet. Otherwise the address is routed: a public address arrives on the default route's
/// interface, and a private address on the data path's interface.
fn choose_link<'a>(
    assignment: &FloatingIpAssignment,
    subnet: IpNet,
    snapshot: &'a Snapshot,
    data_path_address: IpAddr,
) -> Option<&'a Link> {
    if !assignment.interface.is_empty() {
        return snapshot.by_name(&assignment.interface);
    }
    let outside = snapshot
        .links
        .iter()
        .filter(|link| link.index != LOOPBACK_INDEX && !link.name.starts_with(NAME_PREFIX));
    let address = subnet.addr();
    let data_path = snapshot.by_address(data_path_address);
    let has_default_route =
        |link: &&Link| snapshot.default_routes_for(address).contains(&link.index) && link.mac.len() == 6;
    let public = data_path
        .into_iter()
        .chain(outside.clone())
        .find(has_default_route);
    let same_subnet = outside
        .clone()
        .find(|link| link.addresses.iter().any(|local| subnet.contains(local)));
    let wider_subnet = outside
        .clone()
        .find(|link| link.subnets.iter().any(|local| local.contains(&address)));
    let is_private = match address {
        IpAddr::V4(address) => address.is_private(),
        IpAddr::V6(address) => address.is_unique_local(),
    };
    same_subnet
        .or(wider_subnet)
        .or(public.filter(|_| !is_private))
        .or(data_path)
}

/// Describes `link` as the interface for a floating IP. Returns `None` if the link has no Ethernet address,
/// because the floating IP could not be announced on it.
fn interface(link: &Link, subnet: IpNet, snapshot: &Snapshot) -> Option<Interface> {
    let router_v4 = snapshot.routers.get(&link.index).copied().map(IpAddr::V4);
    let router = router_v4.or(snapshot.routers_v6.get(&link.index).copied().map(IpAddr::V6));
    let is_v6 = router.is_some_and(|router| router.is_ipv6());
    let mut own = link
        .addresses
        .iter()
        .copied()
        .filter(|local| local.is_ipv6() == is_v6);
    let preferred = own.clone().find(|local| match local {
        IpAddr::V4(_) => subnet.contains(local),
        IpAddr::V6(local) => local.is_unicast_link_local(),
    });
    let has_route = snapshot
        .links
        .iter()
        .flat_map(|link| &link.subnets)
        .any(|local| local.contains(&subnet.addr()));
    let route = (!has_route && subnet.prefix_len() < subnet.max_prefix_len()).then(|| subnet.trunc());
    Some(Interface {
        index: link.index,
        name: link.name.clone(),
        mac: link.mac.as_slice().try_into().ok()?,
        carrier: link.running,
        local_address: preferred.or(own.next()),
        router,
        route,
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    fn link(index: u32, name: &str, subnets: &[&str]) -> Link {
        let subnets: Vec<IpNet> = subnets.iter().map(|subnet| subnet.parse().unwrap()).collect();
        Link {
            index,
            name: name.to_string(),
            mtu: 1500,
            up: true,
            running: true,
            mac: vec![2, 0, 0, 0, 0, index as u8],
            vxlan: None,
            addresses: subnets.iter().map(IpNet::addr).collect(),
            subnets,
            ..Link::default()
        }
    }

    fn snapshot() -> Snapshot {
        Snapshot {
            links: vec![
                link(1, "lo", &["127.0.0.1/8", "192.168.50.200/32"]),
                link(2, "eth0", &["10.0.0.1/24"]),
                link(3, "eth1", &["192.168.50.1/24"]),
                link(4, "eth2", &[]),
            ],
            routers: BTreeMap::from([(3, Ipv4Addr::new(192, 168, 50, 254))]),
            default_routes: [3].into(),
            bridges: Default::default(),
            ..Snapshot::default()
        }
    }

    fn items(address: &str, interface: &str, observers: &[u32]) -> Assignments {
        Assignments::single(FloatingIpAssignment {
            id: "a".into(),
            index: 9,
            address: address.parse().unwrap(),
            interface: interface.to_string(),
            owners: vec![1],
            observers: observers.to_vec(),
            ..FloatingIpAssignment::default()
        })
    }

    fn placement(address: &str, interface: &str) -> (Placement, Vec<String>) {
        let items = items(address, interface, &[1, 2, 3]);
        let (mut placed, problems) = placements(&items, &snapshot(), IpAddr::from([10, 0, 0, 1]), 1);
        (placed.remove(&9).unwrap(), problems)
    }

    #[test]
    fn selects_interface_by_subnet() {
        let (placement, problems) = placement("192.168.50.100/24", "");
        let interface = placement.interface.unwrap();
        assert_eq!(problems, [""; 0]);
        assert_eq!(placement.address, IpAddr::from([192, 168, 50, 100]));
        assert_eq!((interface.index, interface.route), (3, None));
        assert_eq!(interface.local_address, Some(IpAddr::from([192, 168, 50, 1])));
        assert_eq!(interface.router, Some(IpAddr::from([192, 168, 50, 254])));
    }

    #[test]
    fn interface_without_ipv4_router_checks_its_ipv6_router() {
        let router: Ipv6Addr = "fe80::1".parse().unwrap();
        let mut snapshot = snapshot();
        snapshot
            .links
            .push(link(5, "eth3", &["2001:db8:1::2/64", "fe80::2/64"]));
        snapshot.routers_v6.insert(5, router);
        let items = items("2001:db8:1::7/64", "", &[1, 2]);
        let (placed, _) = placements(&items, &snapshot, IpAddr::from([10, 0, 0, 1]), 1);
        let interface = placed[&9].interface.as_ref().unwrap();
        assert_eq!(interface.router, Some(IpAddr::V6(router)));
        assert_eq!(interface.local_address, Some("fe80::2".parse().unwrap()));
    }

    #[test]
    fn unknown_subnet_uses_data_path_interface_with_route() {
        let interface = placement("172.20.0.9/16", "").0.interface.unwrap();
        assert_eq!(interface.name, "eth0");
        assert_eq!(interface.route, Some("172.20.0.0/16".parse().unwrap()));
        // A single address names no subnet.
        assert_eq!(placement("172.20.0.9", "").0.interface.unwrap().route, None);
    }

    #[test]
    fn host_address_uses_its_inbound_interface() {
        for (address, name) in [
            ("203.0.113.7/32", "eth1"),
            ("192.168.50.7/32", "eth1"),
            ("10.9.0.7/32", "eth0"),
        ] {
            assert_eq!(
                placement(address, "").0.interface.unwrap().name,
                name,
                "{address}"
            );
        }
    }

    #[test]
    fn routed_ipv6_address_uses_default_route_interface() {
        let mut snapshot = snapshot();
        snapshot.links.push(link(5, "eth3", &["2001:db8:1::1/64"]));
        snapshot.default_routes_v6 = [5].into();
        let items = items("2001:db8:2::7/128", "", &[1, 2, 3]);
        let (placed, _) = placements(&items, &snapshot, IpAddr::from([10, 0, 0, 1]), 1);
        assert_eq!(placed[&9].interface.as_ref().unwrap().name, "eth3");
    }

    #[test]
    fn replies_wait_for_provider_unless_previous_node_is_dead() {
        let mut placement = placement("203.0.113.7/32", "").0;
        let held = LeaseStatus {
            holder: Some(2),
            since_unix_ms: 0,
            previous: Some(1),
            reason: skep_failover::Reason::HandedOver(1),
        };
        assert!(!placement.awaits_provider(&held, &[].into()));
        placement.unconfirmed = [1, 2].into();
        assert!(placement.awaits_provider(&held, &[].into()));
        assert!(!placement.awaits_provider(&held, &[1].into()));
        placement.unconfirmed = [1].into();
        assert!(!placement.awaits_provider(&held, &[].into()));
    }

    #[test]
    fn configured_interface_wins_and_is_reported_if_missing() {
        let interface = placement("192.168.50.100/24", "eth2").0.interface.unwrap();
        assert_eq!((interface.index, interface.local_address), (4, None));
        // The route to the subnet goes through eth1. A second route would split the subnet.
        assert_eq!(interface.route, None);
        let (missing, problems) = placement("192.168.50.100/24", "eth7");
        assert_eq!(missing.interface, None);
        assert_eq!(
            problems,
            ["this node cannot hold floating IP 192.168.50.100: interface eth7 does not exist"]
        );
    }

    #[test]
    fn an_ipv6_address_needs_an_interface_with_ipv6() {
        let (placement, problems) = placement("2001:db8::100/64", "eth1");
        assert_eq!(placement.interface, None);
        assert_eq!(
            problems,
            ["this node cannot hold floating IP 2001:db8::100: eth1 has no IPv6"]
        );
    }

    #[test]
    fn entries_match_placements() {
        let snapshot = snapshot();
        let (placed, _) = placements(
            &items("192.168.50.100/24", "eth7", &[1, 2]),
            &snapshot,
            IpAddr::from([10, 0, 0, 1]),
            2,
        );
        assert!(placed[&9].is_two_node);
        let expected = FloatingIpEntry {
            address: IpAddr::from([192, 168, 50, 100]),
            ifindex: 0,
            dedicated: false,
        };
        assert_eq!(entries(&placed), [expected]);
    }
}
