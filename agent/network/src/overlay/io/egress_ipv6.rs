//! Lets containers with an IPv6 address reach the outside, if the host has an IPv6 default route. The
//! firewall masquerades them. Also routes their connections to the node's own published ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::path::PathBuf;

use skep_ebpf_loader::{GATEWAY_MAC, MESH_ADDRESS_V6};

use crate::NetworkError;
use crate::core::constants::MIN_MTU_V6;
use crate::core::endpoint::{ConnectedEndpoint, mac};
use crate::firewall::io::iptables;
use crate::io::sysctl;
use crate::links::core::interfaces::{HOST_NAME, Snapshot};
use crate::links::io::netlink::Links;

#[derive(Default)]
pub struct EgressIpv6 {
    /// The interfaces that accepted router advertisements before this agent turned on forwarding.
    autoconfigured: BTreeSet<PathBuf>,
}

impl EgressIpv6 {
    /// Turns on IPv6 forwarding and adds missing routes. Does nothing if no container needs IPv6 access to
    /// the outside. With `full`, also repairs neighbour entries and sysctls, which can change without a
    /// netlink event. Returns the addresses to which the host forwards.
    pub async fn sync(
        &mut self,
        links: &Links,
        snapshot: &Snapshot,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        full: bool,
    ) -> Result<BTreeSet<Ipv6Addr>, NetworkError> {
        if full {
            sysctl::keep_router_advertisements(&self.autoconfigured)?;
        }
        let external = locals.values().filter(|local| !local.internal);
        let endpoints = external.filter_map(|local| {
            let link = snapshot.by_index(local.ifindex)?;
            Some((local.address_v6?, link, mac(local.address)))
        });
        let mut endpoints: Vec<_> = endpoints.collect();
        if endpoints.is_empty() {
            return Ok(BTreeSet::new());
        }
        if !sysctl::is_forwarding_ipv6() {
            if snapshot.default_routes_v6.is_empty() {
                return Ok(BTreeSet::new());
            }
            self.start_forwarding().await?;
        }
        // The kernel has no IPv6 on an interface with a smaller MTU.
        let host = snapshot.by_name(HOST_NAME).filter(|link| link.mtu >= MIN_MTU_V6);
        endpoints.extend(host.map(|link| (MESH_ADDRESS_V6, link, GATEWAY_MAC)));
        let neighbours = match full {
            true => Some(links.permanent_neighbours().await?),
            false => None,
        };
        for &(address, link, mac) in &endpoints {
            let is_intact = snapshot.own_routes_v6.contains(&address)
                && neighbours
                    .as_ref()
                    .is_none_or(|all| all.contains(&(link.index, address.into())));
            if !is_intact {
                links.route_ipv6(link, address, mac).await?;
            }
        }
        Ok(endpoints.iter().map(|(address, ..)| *address).collect())
    }

    async fn start_forwarding(&mut self) -> Result<(), NetworkError> {
        iptables::restrict_ipv6_forwarding().await?;
        self.autoconfigured.extend(sysctl::autoconfigured_interfaces()?);
        sysctl::keep_router_advertisements(&self.autoconfigured)?;
        Ok(sysctl::enable_ipv6_forwarding()?)
    }
}
