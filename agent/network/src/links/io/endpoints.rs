//! Creates the veths of containers, and restores their routes, neighbours and settings. The kernel deletes
//! all routes and neighbours of an interface that goes down. Network managers delete routes that they do not
//! know.

use std::net::Ipv4Addr;

use netlink_packet_route::link::{InfoData, InfoVeth};
use netlink_packet_route::route::{RouteProtocol, RouteScope};
use rtnetlink::{LinkMessageBuilder, LinkUnspec, LinkVeth, RouteMessageBuilder};
use skep_ebpf_loader::GATEWAY_MAC;

use crate::core::constants::ROUTE_PROTOCOL;
use crate::core::endpoint::{ConnectedEndpoint, mac};
use crate::io::sysctl;
use crate::links::core::interfaces::{ENDPOINT_GROUP, Snapshot};
use crate::links::core::policy_routing::ENDPOINT_TABLE;
use crate::links::io::netlink::{LinkError, Links};
use crate::links::io::node_links::set_node_sysctls;

/// The route to a container's address through the host end of its veth, in the main table.
pub(crate) fn endpoint_route(address: Ipv4Addr, ifindex: u32) -> RouteMessageBuilder<Ipv4Addr> {
    RouteMessageBuilder::<Ipv4Addr>::new_static()
        .destination_prefix(address, 32)
        .output_interface(ifindex)
        .scope(RouteScope::Link)
        .protocol(RouteProtocol::Other(ROUTE_PROTOCOL))
}

impl Links {
    /// Creates an endpoint's veth pair, and returns the index of the host end. The host end is brought up
    /// with the gateway's MAC address, a route and Skep's interface group. The container end stays down, so
    /// that Docker can move it.
    ///
    /// # Errors
    /// When the kernel refuses a change. A partly configured pair is removed by the next attempt or by
    /// [`Links::remove`].
    pub async fn create_endpoint_veth(
        &self,
        host_name: &str,
        container_name: &str,
        address: Ipv4Addr,
        mtu: u32,
    ) -> Result<u32, LinkError> {
        self.remove(host_name).await?;
        self.remove(container_name).await?;
        let peer = LinkUnspec::new_with_name(container_name)
            .mtu(mtu)
            .address(mac(address).to_vec());
        let pair = LinkMessageBuilder::<LinkVeth>::new(host_name, container_name)
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(peer.build())]))
            .mtu(mtu)
            .address(GATEWAY_MAC.to_vec());
        self.add(host_name, pair.build()).await?;
        let index = self.index_of(host_name).await?;
        sysctl::disable_ipv6(host_name)?;
        self.configure_endpoint(host_name, index, address).await?;
        Ok(index)
    }

    /// Repairs the host end of each veth whose settings differ from what [`Links::create_endpoint_veth`] set
    /// up. Returns the errors. Neighbour entries and sysctls are slow to read, so they are checked only if
    /// `full` is set. The caller must set `full` regularly, because these settings can change without a
    /// netlink event.
    pub async fn repair_endpoints(
        &self,
        snapshot: &Snapshot,
        locals: &[&ConnectedEndpoint],
        full: bool,
    ) -> Vec<LinkError> {
        let mut errors = Vec::new();
        let mut neighbours = None;
        if full {
            errors.extend(set_node_sysctls().err());
            match self.permanent_neighbours().await {
                Ok(found) => neighbours = Some(found),
                Err(error) => errors.push(error),
            }
        }
        for local in locals {
            let Some(link) = snapshot.by_index(local.ifindex) else {
                continue;
            };
            let is_intact = link.up
                && link.group == ENDPOINT_GROUP
                && snapshot.endpoint_routes.contains(&local.address)
                && neighbours
                    .as_ref()
                    .is_none_or(|all| all.contains(&(link.index, local.address.into())));
            let result = match (is_intact, full) {
                (false, _) => {
                    self.configure_endpoint(&link.name, link.index, local.address)
                        .await
                }
                (true, true) => sysctl::configure_container_facing(&link.name).map_err(Into::into),
                (true, false) => Ok(()),
            };
            // The container may have stopped since the snapshot.
            if let Err(error) = result
                && !matches!(self.find_by_name(&link.name).await, Ok(None))
            {
                errors.push(error);
            }
        }
        errors
    }

    /// Brings the host end of a veth up, with Skep's interface group, and a route and a neighbour entry for
    /// the container.
    async fn configure_endpoint(&self, name: &str, index: u32, address: Ipv4Addr) -> Result<(), LinkError> {
        sysctl::configure_container_facing(name)?;
        let up = LinkUnspec::new_with_ifindex(index)
            .link_group(ENDPOINT_GROUP)
            .up();
        self.set("set up", name, up.build()).await?;
        let route = endpoint_route(address, index).table_id(ENDPOINT_TABLE);
        self.replace_route(route.build(), address).await?;
        self.add_neighbour(address.into(), index, &mac(address)).await
    }
}
