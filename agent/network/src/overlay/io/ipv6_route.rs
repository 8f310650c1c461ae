//! Adds the IPv6 routes that deliver replies from the outside to containers.

use std::net::Ipv6Addr;

use netlink_packet_route::route::RouteProtocol;
use rtnetlink::RouteMessageBuilder;

use crate::core::constants::ROUTE_PROTOCOL;
use crate::io::sysctl;
use crate::links::core::interfaces::Link;
use crate::links::io::netlink::{LinkError, Links};

impl Links {
    /// Routes `address` to the container behind `link`. It is not an error if the interface no longer exists.
    ///
    /// # Errors
    /// When the kernel refuses a change. The route is added last, so a missing route shows that the call must
    /// be repeated.
    pub async fn route_ipv6(&self, link: &Link, address: Ipv6Addr, mac: [u8; 6]) -> Result<(), LinkError> {
        let result = async {
            sysctl::route_ipv6(&link.name)?;
            self.add_neighbour(address.into(), link.index, &mac).await?;
            let route = RouteMessageBuilder::<Ipv6Addr>::new_static()
                .destination_prefix(address, 128)
                .output_interface(link.index)
                .protocol(RouteProtocol::Other(ROUTE_PROTOCOL));
            self.replace_route(route.build(), address).await
        };
        match result.await {
            Err(_) if self.find_by_name(&link.name).await?.is_none() => Ok(()),
            result => result,
        }
    }
}
