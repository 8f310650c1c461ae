//! Routes the containers' addresses on `docker_gwbridge` (their *aliases*) through Skep's port on that bridge.

use std::net::Ipv4Addr;

use netlink_packet_route::AddressFamily;
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::route::{RouteAttribute, RouteMetric, RouteProtocol};
use rtnetlink::RouteMessageBuilder;
use skep_ebpf_loader::{GATEWAY_MAC, GwbridgeEntry};

use crate::bridges::core::gwbridge::alias_routes;
use crate::bridges::io::interfaces::pin_gateway_mac;
use crate::core::constants::{MESH_ADDRESS, ROUTE_PROTOCOL};
use crate::core::endpoint::Endpoints;
use crate::links::core::interfaces::{BRIDGE_PORT_NAME, Snapshot};
use crate::links::io::endpoints::endpoint_route;
use crate::links::io::netlink::{LinkError, Links, netlink_error, unless_gone};
use crate::links::io::parse::read_hops;

/// The next hop of all aliases. No interface has this address, and its neighbour entry is permanent.
const NEXT_HOP: Ipv4Addr = MESH_ADDRESS;

/// Routes the aliases to the bridge. `mtu` is the MTU of containers, in bytes. The routes use the bridge's
/// address as their preferred source, so the kernel removes them when that address is removed. Repeating the
/// call causes no netlink event if the routes are unchanged.
///
/// # Errors
/// The first change that the kernel refuses. The others are still made.
pub async fn route(links: &Links, bridge: &GwbridgeEntry, mtu: u32) -> Result<(), LinkError> {
    let mut result = pin_gateway_mac(links, bridge.port_ifindex).await;
    result = result.and(
        links
            .add_neighbour(NEXT_HOP.into(), bridge.ifindex, &GATEWAY_MAC)
            .await,
    );
    for prefix in alias_routes(bridge.address) {
        let mut route = RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(prefix.addr(), prefix.prefix_len())
            .output_interface(bridge.ifindex)
            .gateway(NEXT_HOP)
            .onlink()
            .pref_source(bridge.address.addr())
            .protocol(RouteProtocol::Other(ROUTE_PROTOCOL))
            .build();
        route
            .attributes
            .push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]));
        result = result.and(links.replace_route(route, prefix).await);
    }
    result
}

/// Gives the main table a route to exactly those endpoints that should have an alias, but have none. The
/// host's own replies go to their overlay address.
///
/// # Errors
/// The first change that the kernel refuses. The others are still made.
pub async fn route_unaliased(
    links: &Links,
    snapshot: &Snapshot,
    bridge: Option<&GwbridgeEntry>,
    locals: &Endpoints,
) -> Result<(), LinkError> {
    let mut result = Ok(());
    for local in locals.values().filter(|local| !local.internal) {
        let has_alias = bridge.is_some_and(|bridge| bridge.aliases.contains_key(&local.address));
        let has_route = snapshot.own_routes.contains_key(&local.address.into());
        let route = endpoint_route(local.address, local.ifindex).build();
        let changed = match (has_alias, has_route) {
            (false, false) => links.handle.route().replace(route).execute().await,
            (true, true) => links.handle.route().del(route).execute().await,
            _ => continue,
        };
        result =
            result.and(unless_gone(changed).map_err(netlink_error("change the route to", &local.address)));
    }
    result
}

/// Removes the port, and the routes and the neighbour entry that a remaining bridge would keep.
///
/// # Errors
/// When the kernel refuses.
pub async fn remove(links: &Links) -> Result<(), LinkError> {
    let routes = links.routes(AddressFamily::Inet).await?;
    for route in routes {
        let is_own = route.header.protocol == RouteProtocol::Other(ROUTE_PROTOCOL);
        let Some((ifindex, Some(NEXT_HOP))) = read_hops(&route).pop().filter(|_| is_own) else {
            continue;
        };
        let removed = links.handle.route().del(route).execute().await;
        unless_gone(removed).map_err(netlink_error("remove a route via", &NEXT_HOP))?;
        let mut neighbour = NeighbourMessage::default();
        neighbour.header.family = AddressFamily::Inet;
        neighbour.header.ifindex = ifindex;
        neighbour.attributes = vec![NeighbourAttribute::Destination(NeighbourAddress::Inet(NEXT_HOP))];
        let removed = links.handle.neighbour().del(neighbour).execute().await;
        unless_gone(removed).map_err(netlink_error("remove neighbour", &NEXT_HOP))?;
    }
    links.remove(BRIDGE_PORT_NAME).await
}
