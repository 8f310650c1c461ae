//! Reads the host's IPv6 routes, and adds those that lead replies from the outside back to containers.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;

use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteProtocol, RouteType};
use rtnetlink::RouteMessageBuilder;

use super::{LinkError, Links, change};
use crate::network::core::fixed::PROTOCOL;
use crate::network::core::links::Link;
use crate::network::io::sysctl;

#[derive(Debug, Default)]
pub struct Ipv6Routes {
    pub has_default: bool,
    /// The destinations of Skep's routes.
    pub own: BTreeSet<Ipv6Addr>,
}

impl Links {
    /// # Errors
    /// When the kernel does not list the routes.
    pub async fn ipv6_routes(&self) -> Result<Ipv6Routes, LinkError> {
        let mut found = Ipv6Routes::default();
        for route in self
            .routes(RouteMessageBuilder::<Ipv6Addr>::new().build())
            .await?
        {
            let header = &route.header;
            found.has_default |= header.destination_prefix_length == 0 && header.kind == RouteType::Unicast;
            if header.protocol == RouteProtocol::Other(PROTOCOL) {
                found
                    .own
                    .extend(route.attributes.iter().filter_map(|attribute| match attribute {
                        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(*address),
                        _ => None,
                    }));
            }
        }
        Ok(found)
    }

    /// Routes `address` to the container behind `link`. An interface that is gone is fine.
    ///
    /// # Errors
    /// When the kernel refuses a change. The route comes last, so its absence shows that the call must be repeated.
    pub async fn route_ipv6(&self, link: &Link, address: Ipv6Addr, mac: [u8; 6]) -> Result<(), LinkError> {
        let result = async {
            sysctl::route_ipv6(&link.name)?;
            let neighbour = self.handle.neighbours().add(link.index, address.into());
            let request = neighbour.link_layer_address(&mac).replace();
            request
                .execute()
                .await
                .map_err(change("add neighbour", &address))?;
            let route = RouteMessageBuilder::<Ipv6Addr>::new()
                .destination_prefix(address, 128)
                .output_interface(link.index)
                .protocol(RouteProtocol::Other(PROTOCOL));
            let request = self.handle.route().add(route.build()).replace();
            request.execute().await.map_err(change("add route to", &address))
        };
        match result.await {
            Err(_) if self.named(&link.name).await?.is_none() => Ok(()),
            result => result,
        }
    }
}
