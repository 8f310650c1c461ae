//! Reads interfaces, addresses and default routes from the kernel's rtnetlink messages, and distinguishes ingress addresses from the
//! node's own addresses. `network/core/links.rs` uses the results.

use std::net::Ipv4Addr;

use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressMessage, AddressProtocol};
use netlink_packet_route::link::{
    InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};

use crate::network::core::fixed::PROTOCOL;
use crate::network::core::links::{Link, Vxlan};

/// Reads an address and its prefix. Prefers IFA_LOCAL, because IFA_ADDRESS may be the address of a point-to-point peer. Falls back to
/// IFA_ADDRESS, because IPv6 may omit IFA_LOCAL.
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

/// Whether Skep added this address to the interface as an ingress address.
pub fn is_of_the_swarm(message: &AddressMessage) -> bool {
    let ours = AddressAttribute::Protocol(AddressProtocol::Other(PROTOCOL));
    message.attributes.contains(&ours)
}

pub fn read_hops(route: &RouteMessage) -> Vec<(u32, Option<Ipv4Addr>)> {
    let (mut interface, mut router, mut hops) = (None, None, Vec::new());
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Oif(index) => interface = Some(*index),
            RouteAttribute::Gateway(RouteAddress::Inet(address)) => router = Some(*address),
            RouteAttribute::MultiPath(next) => hops.extend(next.iter().map(|hop| {
                let router = hop.attributes.iter().find_map(|attribute| match attribute {
                    RouteAttribute::Gateway(RouteAddress::Inet(address)) => Some(*address),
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
        name: String::new(),
        mtu: 0,
        up,
        running: up && message.header.flags.contains(LinkFlags::LowerUp),
        mac: Vec::new(),
        vxlan: None,
        addresses: Vec::new(),
        subnets: Vec::new(),
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Address(mac) => link.mac.clone_from(mac),
            LinkAttribute::LinkInfo(infos) => link.vxlan = read_vxlan(infos),
            _ => {}
        }
    }
    link
}

pub fn is_bridge(message: &LinkMessage) -> bool {
    message.attributes.iter().any(|attribute| {
        matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.contains(&LinkInfo::Kind(InfoKind::Bridge)))
    })
}

fn read_vxlan(infos: &[LinkInfo]) -> Option<Vxlan> {
    infos.contains(&LinkInfo::Kind(InfoKind::Vxlan)).then_some(())?;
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
