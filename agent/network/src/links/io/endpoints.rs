//! Restores the routes, neighbours and settings of Skep's interfaces. The kernel deletes a route together
//! with its preferred source address, and all routes and neighbours of an interface that goes down. Network
//! managers delete routes that they do not know.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use futures_util::TryStreamExt;
use ipnet::Ipv4Net;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use rtnetlink::LinkUnspec;
use skep_ebpf_loader::{GATEWAY_MAC, PLACEHOLDERS, PLACEHOLDERS_PREFIX};

use crate::core::constants::MESH_ADDRESS;
use crate::driver::core::records::{ConnectedEndpoint, mac};
use crate::io::sysctl;
use crate::links::core::interfaces::{ENDPOINT_GROUP, Route, Snapshot};
use crate::links::io::netlink::{LinkError, Links, netlink_error, set_node_sysctls};

/// The placeholder addresses to which the node's own connections to published ports are redirected.
const MESH_PREFIXES: [Ipv4Net; 2] = [
    Ipv4Net::new_assert(MESH_ADDRESS, 32),
    Ipv4Net::new_assert(
        Ipv4Addr::from_bits(u32::from_be_bytes(PLACEHOLDERS)),
        PLACEHOLDERS_PREFIX,
    ),
];

impl Links {
    /// Routes the node's own connections to published ports into the interface `host`. These connections get
    /// `source` as their source address, so they need no NAT.
    ///
    /// # Errors
    /// When the kernel refuses a change.
    pub async fn ensure_mesh_routes(
        &self,
        snapshot: &Snapshot,
        host: u32,
        source: Option<Ipv4Addr>,
    ) -> Result<(), LinkError> {
        let desired = Route {
            ifindex: host,
            source,
        };
        for prefix in MESH_PREFIXES {
            if snapshot.own_routes.get(&prefix) != Some(&desired) {
                self.add_route(prefix.addr(), prefix.prefix_len(), host, source)
                    .await?;
                self.add_neighbour(MESH_ADDRESS.into(), host, &GATEWAY_MAC)
                    .await?;
            }
        }
        Ok(())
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
                && snapshot.own_routes.contains_key(&local.address.into())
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
    pub(super) async fn configure_endpoint(
        &self,
        name: &str,
        index: u32,
        address: Ipv4Addr,
    ) -> Result<(), LinkError> {
        sysctl::configure_container_facing(name)?;
        let up = LinkUnspec::new_with_index(index).link_group(ENDPOINT_GROUP).up();
        self.set("set up", name, up.build()).await?;
        self.add_route(address, 32, index, None).await?;
        self.add_neighbour(address.into(), index, &mac(address)).await
    }

    /// Returns the permanent neighbour entries, as pairs of interface index and address.
    ///
    /// # Errors
    /// When the kernel does not list the neighbours.
    pub async fn permanent_neighbours(&self) -> Result<BTreeSet<(u32, IpAddr)>, LinkError> {
        let _guard = self.dump_lock.lock().await;
        let messages = self.handle.neighbours().get().execute().try_collect().await;
        let messages: Vec<NeighbourMessage> = messages.map_err(netlink_error("list", "neighbours"))?;
        let permanent = messages
            .iter()
            .filter(|message| message.header.state == NeighbourState::Permanent);
        let pairs = permanent.filter_map(|message| {
            message.attributes.iter().find_map(|attribute| match attribute {
                NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => {
                    Some((message.header.ifindex, IpAddr::V4(*address)))
                }
                NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => {
                    Some((message.header.ifindex, IpAddr::V6(*address)))
                }
                _ => None,
            })
        });
        Ok(pairs.collect())
    }
}
