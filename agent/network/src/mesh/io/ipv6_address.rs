//! Adds and removes the IPv6 address and default route on a running container's interface to the ingress
//! network.

use std::net::{IpAddr, Ipv6Addr};

use netlink_packet_route::address::{AddressAttribute, AddressFlags};
use rtnetlink::{LinkUnspec, RouteMessageBuilder};
use skep_model::ingress_ipv6::{GATEWAY, SUBNET, derive};

use crate::core::constants::MIN_MTU_V6;
use crate::core::endpoint::{ConnectedEndpoint, mac};
use crate::io::{namespace, sysctl};
use crate::links::io::netlink::{LinkError, Links, netlink_error};

/// A high metric, so that any other default route of the container takes precedence, such as that of a VPN
/// client.
const ROUTE_METRIC: u32 = 65_536;

impl Links {
    /// Turns IPv6 on or off for the endpoint. Does nothing if the container has already lost the interface.
    ///
    /// # Errors
    /// When the namespace cannot be entered, or the kernel refuses a change. Another call completes the work.
    pub async fn set_ingress_ipv6(&self, local: &ConnectedEndpoint, enabled: bool) -> Result<(), LinkError> {
        let inside = namespace::run_at_path(&local.namespace, Links::open)??;
        let snapshot = inside.snapshot().await?;
        let Some(link) = snapshot.links.iter().find(|link| link.mac == mac(local.address)) else {
            return Ok(());
        };
        let address = IpAddr::V6(derive(local.address));
        if !enabled && !link.addresses.contains(&address) {
            return Ok(());
        }
        if link.mtu < MIN_MTU_V6 {
            for (links, index) in [(self, local.ifindex), (&inside, link.index)] {
                let message = LinkUnspec::new_with_ifindex(index).mtu(MIN_MTU_V6).build();
                links.set("raise the MTU of", &link.name, message).await?;
            }
        }
        // Disabling IPv6 removes the address and the route.
        namespace::run_at_path(&local.namespace, || sysctl::set_ipv6(&link.name, enabled))??;
        if enabled {
            inside.add_address_and_route(link.index, address).await?;
        }
        Ok(())
    }

    async fn add_address_and_route(&self, index: u32, address: IpAddr) -> Result<(), LinkError> {
        let mut request = self
            .handle
            .address()
            .replace_ip(index, address, SUBNET.prefix_len());
        request
            .message_mut()
            .attributes
            .push(AddressAttribute::Flags(AddressFlags::NoDad));
        request
            .execute()
            .await
            .map_err(netlink_error("add address", &address))?;
        let route = RouteMessageBuilder::<Ipv6Addr>::new_static()
            .output_interface(index)
            .gateway(GATEWAY)
            .priority(ROUTE_METRIC);
        let request = self.handle.route().replace(route.build());
        request
            .execute()
            .await
            .map_err(netlink_error("add route via", &GATEWAY))
    }
}
