//! Reads interfaces, addresses and routes from the kernel's rtnetlink messages, and distinguishes floating
//! IPs from the node's own addresses. `core/interfaces.rs` uses the results.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressMessage, AddressProtocol};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoPortKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkLayerType,
    LinkMessage,
};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteNextHop, RouteNextHopAttribute, RouteProtocol,
    RouteType, RouteVia,
};

use crate::core::constants::ROUTE_PROTOCOL;
use crate::links::core::interfaces::{Link, LinkLayer, Route, Snapshot, Vxlan};
use crate::links::core::policy_routing::ENDPOINT_TABLE;

/// Reads an address and its prefix. Prefers IFA_LOCAL, because IFA_ADDRESS may be the address of a
/// point-to-point peer. Falls back to IFA_ADDRESS, because IPv6 may omit IFA_LOCAL.
pub fn read_subnet(message: &AddressMessage) -> Option<IpNet> {
    let local = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(address) => Some(*address),
        _ => None,
    });
    let plain = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(address) => Some(*address),
        _ => None,
    });
    IpNet::new(local.or(plain)?, message.header.prefix_len).ok()
}

/// Whether Skep added this address to the interface as a floating IP.
pub fn is_floating_ip(message: &AddressMessage) -> bool {
    let ours = AddressAttribute::Protocol(AddressProtocol::Other(ROUTE_PROTOCOL));
    message.attributes.contains(&ours)
}

/// Adds an IPv4 route to the snapshot, if it is a default route, one of Skep's, or a local route to a single
/// address.
pub fn read_route(route: &RouteMessage, snapshot: &mut Snapshot) {
    add_next_hops(&route.attributes, snapshot);
    let header = &route.header;
    if header.destination_prefix_length == 0 && header.kind == RouteType::Unicast {
        for (interface, router) in read_hops(route) {
            snapshot.default_routes.insert(interface);
            if let Some(router) = router {
                snapshot.routers.entry(interface).or_insert(router);
            }
        }
    }
    let mut destination = None;
    let mut ifindex = 0;
    let mut source = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Destination(RouteAddress::Inet(address)) => {
                destination = Ipv4Net::new(*address, header.destination_prefix_length).ok();
            }
            RouteAttribute::Oif(index) => ifindex = *index,
            RouteAttribute::PrefSource(RouteAddress::Inet(address)) => source = Some(*address),
            _ => {}
        }
    }
    let Some(destination) = destination else { return };
    match (header.table, header.protocol) {
        (libc::RT_TABLE_MAIN, RouteProtocol::Other(ROUTE_PROTOCOL)) => {
            snapshot.own_routes.insert(destination, Route { ifindex, source });
        }
        (_, RouteProtocol::Other(ROUTE_PROTOCOL))
            if route.attributes.contains(&RouteAttribute::Table(ENDPOINT_TABLE)) =>
        {
            snapshot.endpoint_routes.insert(destination.addr());
        }
        (_, RouteProtocol::Kernel | RouteProtocol::Other(ROUTE_PROTOCOL)) => {}
        (libc::RT_TABLE_LOCAL, _) if header.kind == RouteType::Local && destination.prefix_len() == 32 => {
            if let Some(link) = snapshot.links.iter_mut().find(|link| link.index == ifindex) {
                link.local_routes.push(destination.addr().into());
            }
        }
        _ => {}
    }
}

/// Adds an IPv6 route to the snapshot, if it is a default route or one of Skep's.
pub fn read_route_v6(route: &RouteMessage, snapshot: &mut Snapshot) {
    let header = &route.header;
    // A kernel without IPv6 responds with the routes of all other families (net/core/rtnetlink.c,
    // rtnl_dump_all).
    if header.address_family != AddressFamily::Inet6 {
        return;
    }
    add_next_hops(&route.attributes, snapshot);
    if header.destination_prefix_length == 0 && header.kind == RouteType::Unicast {
        let hops = read_hops_with(route, |address| match address {
            RouteAddress::Inet6(address) => Some(*address),
            _ => None,
        });
        for (interface, router) in hops {
            snapshot.default_routes_v6.insert(interface);
            if let Some(router) = router {
                snapshot.routers_v6.entry(interface).or_insert(router);
            }
        }
    }
    if header.table == libc::RT_TABLE_MAIN && header.protocol == RouteProtocol::Other(ROUTE_PROTOCOL) {
        let destinations = route.attributes.iter().filter_map(|attribute| match attribute {
            RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(*address),
            _ => None,
        });
        snapshot.own_routes_v6.extend(destinations);
    }
}

/// Returns the router of one of several next hops, in the form that a route with one next hop has.
fn router_attributes(hop: &RouteNextHop) -> Vec<RouteAttribute> {
    let attributes = hop.attributes.iter().filter_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(address) => Some(RouteAttribute::Gateway(address.clone())),
        RouteNextHopAttribute::Via(via) => Some(RouteAttribute::Via(via.clone())),
        _ => None,
    });
    attributes.collect()
}

fn add_next_hops(attributes: &[RouteAttribute], snapshot: &mut Snapshot) {
    for attribute in attributes {
        match attribute {
            RouteAttribute::Gateway(RouteAddress::Inet(router)) => {
                snapshot.next_hops.insert(IpAddr::V4(*router));
            }
            RouteAttribute::Gateway(RouteAddress::Inet6(router))
            | RouteAttribute::Via(RouteVia::Inet6(router)) => {
                snapshot.next_hops.insert(IpAddr::V6(*router));
            }
            RouteAttribute::MultiPath(hops) => hops
                .iter()
                .for_each(|hop| add_next_hops(&router_attributes(hop), snapshot)),
            _ => {}
        }
    }
}

/// Returns the next hops of a route, each as an interface index and an optional IPv4 router.
pub fn read_hops(route: &RouteMessage) -> Vec<(u32, Option<Ipv4Addr>)> {
    read_hops_with(route, |address| match address {
        RouteAddress::Inet(address) => Some(*address),
        _ => None,
    })
}

/// Like [`read_hops`], but with the routers that `read_router` accepts.
fn read_hops_with<A>(
    route: &RouteMessage,
    read_router: fn(&RouteAddress) -> Option<A>,
) -> Vec<(u32, Option<A>)> {
    let mut interface = None;
    let mut router = None;
    let mut hops = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Oif(index) => interface = Some(*index),
            RouteAttribute::Gateway(address) => router = read_router(address),
            RouteAttribute::MultiPath(next) => hops.extend(next.iter().map(|hop| {
                let router = hop.attributes.iter().find_map(|attribute| match attribute {
                    RouteNextHopAttribute::Gateway(address) => read_router(address),
                    _ => None,
                });
                (hop.interface_index, router)
            })),
            _ => {}
        }
    }
    hops.extend(interface.map(|interface| (interface, router)));
    hops
}

pub fn read_link(message: &LinkMessage) -> Link {
    let up = message.header.flags.contains(LinkFlags::Up);
    let mut link = Link {
        index: message.header.index,
        up,
        running: up && message.header.flags.contains(LinkFlags::LowerUp),
        layer: match message.header.link_layer_type {
            LinkLayerType::Ether => LinkLayer::Ethernet,
            LinkLayerType::None | LinkLayerType::Ppp | LinkLayerType::Rawip => LinkLayer::RawIp,
            _ => LinkLayer::Other,
        },
        ..Link::default()
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::CarrierUpCount(count) => link.had_carrier = *count > 0,
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Address(mac) => link.mac.clone_from(mac),
            LinkAttribute::Group(group) => link.group = *group,
            LinkAttribute::LinkNetNsId(id) => link.peer_namespace = Some(*id),
            LinkAttribute::Controller(index)
                if has_info(message, &LinkInfo::PortKind(InfoPortKind::Bridge)) =>
            {
                link.bridge = Some(*index)
            }
            LinkAttribute::Link(index) if has_info(message, &LinkInfo::Kind(InfoKind::MacVlan)) => {
                link.macvlan_parent = Some(*index)
            }
            LinkAttribute::LinkInfo(infos) => link.vxlan = read_vxlan(infos),
            _ => {}
        }
    }
    // The index of a parent in another namespace means nothing here.
    link.macvlan_parent.take_if(|_| link.peer_namespace.is_some());
    link
}

pub fn is_bridge(message: &LinkMessage) -> bool {
    has_info(message, &LinkInfo::Kind(InfoKind::Bridge))
}

fn has_info(message: &LinkMessage, info: &LinkInfo) -> bool {
    let mut attributes = message.attributes.iter();
    attributes.any(|attribute| matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.contains(info)))
}

fn read_vxlan(infos: &[LinkInfo]) -> Option<Vxlan> {
    if !infos.contains(&LinkInfo::Kind(InfoKind::Vxlan)) {
        return None;
    }
    let mut vxlan = Vxlan {
        port: 0,
        external: false,
    };
    let data = infos.iter().find_map(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(data)) => Some(data),
        _ => None,
    })?;
    for attribute in data {
        match attribute {
            InfoVxlan::Port(port) => vxlan.port = *port,
            InfoVxlan::CollectMetadata(external) => vxlan.external = *external,
            _ => {}
        }
    }
    Some(vxlan)
}
