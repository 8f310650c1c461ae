//! Routes the node's own connections to published ports into the data plane.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_ebpf_loader::{GATEWAY_MAC, PLACEHOLDERS, PLACEHOLDERS_PREFIX};

use crate::core::constants::MESH_ADDRESS;
use crate::links::core::interfaces::{Route, Snapshot};
use crate::links::io::netlink::{LinkError, Links};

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
}
