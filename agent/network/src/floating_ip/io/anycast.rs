//! Keeps a host route in a separate routing table for each global IPv4 address on `lo`. A BGP daemon exports
//! that table. No routing rule refers to the table, so its routes affect no packet.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::AddressScope;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use rtnetlink::{Handle, RouteMessageBuilder};

use crate::core::constants::ROUTE_PROTOCOL;
use crate::links::core::interfaces::LOOPBACK_INDEX;
use crate::links::io::dump::{dump, routes};
use crate::links::io::netlink::{LinkError, connect, netlink_error};
use crate::links::io::parse::read_subnet;

/// The number of the routing table with the anycast routes. Users write this number into the configuration of
/// their BGP daemon.
const ROUTE_TABLE: u32 = 7946;

pub struct AnycastRoutes(Handle);

impl AnycastRoutes {
    /// # Errors
    /// When the netlink socket cannot be opened.
    pub fn open() -> Result<Self, LinkError> {
        connect().map(Self)
    }

    /// Returns the addresses that the user has put on `lo`.
    ///
    /// # Errors
    /// When the addresses cannot be listed.
    pub async fn addresses(&self) -> Result<BTreeSet<Ipv4Addr>, LinkError> {
        let messages = dump(|| self.0.address().dump().match_ifindex(LOOPBACK_INDEX).execute()).await;
        let messages = messages.map_err(netlink_error("list", "addresses"))?;
        let global = messages
            .iter()
            .filter(|message| message.header.scope == AddressScope::Universe);
        let addresses = global.filter_map(|message| match read_subnet(message)?.addr() {
            IpAddr::V4(address) if !address.is_link_local() => Some(address),
            _ => None,
        });
        Ok(addresses.collect())
    }

    /// Adds and removes routes until the table has exactly one route for each address in `desired`.
    ///
    /// # Errors
    /// The first request that the kernel refuses.
    pub async fn sync(&self, desired: &BTreeSet<Ipv4Addr>) -> Result<(), LinkError> {
        let all = routes(&self.0, AddressFamily::Inet).await?;
        let present: BTreeSet<Ipv4Addr> = all.iter().filter_map(destination).collect();
        for address in present.difference(desired) {
            let removed = self.0.route().del(route(*address)).execute().await;
            removed.map_err(netlink_error("remove the anycast route to", address))?;
        }
        for address in desired.difference(&present) {
            let added = self.0.route().add(route(*address)).execute().await;
            added.map_err(netlink_error("add the anycast route to", address))?;
        }
        Ok(())
    }
}

/// Removes all anycast routes when the node leaves its swarm.
///
/// # Errors
/// When the kernel refuses a request.
pub async fn remove() -> Result<(), LinkError> {
    AnycastRoutes::open()?.sync(&BTreeSet::new()).await
}

/// Builds the host route for `address`. It is a blackhole route without a next hop, so that BGP advertises
/// this node as the next hop.
fn route(address: Ipv4Addr) -> RouteMessage {
    RouteMessageBuilder::<Ipv4Addr>::new_static()
        .destination_prefix(address, 32)
        .table_id(ROUTE_TABLE)
        .kind(RouteType::BlackHole)
        .protocol(RouteProtocol::Other(ROUTE_PROTOCOL))
        .build()
}

/// Returns the destination of a route built by [`route`], and `None` for any other route.
fn destination(route: &RouteMessage) -> Option<Ipv4Addr> {
    let is_ours = route.header.protocol == RouteProtocol::Other(ROUTE_PROTOCOL)
        && route.attributes.contains(&RouteAttribute::Table(ROUTE_TABLE));
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) if is_ours => Some(*address),
        _ => None,
    })
}
