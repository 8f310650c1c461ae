//! Routes the containers' addresses on `docker_gwbridge` (their *aliases*) to the data plane.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use netlink_packet_route::route::RouteProtocol;
use rtnetlink::RouteMessageBuilder;

use crate::bridges::core::gwbridge::alias_routes;
use crate::core::constants::{MESH_ADDRESS, ROUTE_PROTOCOL};
use crate::links::io::netlink::{LinkError, Links};

impl Links {
    /// Routes the containers' addresses on `docker_gwbridge` (their *aliases*) to the data plane, through the
    /// interface `host_ifindex`. The routes use the bridge's address as their preferred source, so the kernel
    /// removes them when that address is removed. Repeating the call causes no netlink event if the routes
    /// are unchanged.
    ///
    /// # Errors
    /// When the kernel refuses a route.
    pub async fn route_aliases(&self, bridge: Ipv4Net, host_ifindex: u32) -> Result<(), LinkError> {
        for prefix in alias_routes(bridge) {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(prefix.addr(), prefix.prefix_len())
                .output_interface(host_ifindex)
                .gateway(MESH_ADDRESS)
                .pref_source(bridge.addr())
                .protocol(RouteProtocol::Other(ROUTE_PROTOCOL));
            self.replace_route(route.build(), prefix).await?;
        }
        Ok(())
    }
}
