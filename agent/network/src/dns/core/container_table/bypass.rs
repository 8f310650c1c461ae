//! Builds the [`Bypass`] of a container on an isolated network.

use std::net::SocketAddr;

use ipnet::IpNet;
use skep_dns::Bypass;
use skep_model::NetworkAssignment;

use crate::core::constants::DNS_PORT;
use crate::policy::core::rules::Isolation;

/// Returns `None` unless isolation is enforced on one of the container's `networks`.
pub fn of(networks: &[&NetworkAssignment], name_servers: &[String]) -> Option<Bypass> {
    let is_isolated =
        |network: &NetworkAssignment| Isolation::of(network).is_some_and(|isolation| !isolation.audit);
    if !networks.iter().copied().any(is_isolated) {
        return None;
    }
    // Docker also knows other stacks' names on the ingress network.
    let isolated = networks
        .iter()
        .filter(|network| network.ingress || is_isolated(network));
    let configs = isolated.flat_map(|network| &network.ipam);
    let subnets = configs.filter_map(|config| config.subnet.parse::<IpNet>().ok());
    let servers = name_servers
        .iter()
        .filter_map(|server| Some(SocketAddr::new(server.parse().ok()?, DNS_PORT)));
    Some(Bypass {
        subnets: subnets
            .map(|subnet| subnet.network()..=subnet.broadcast())
            .collect(),
        name_servers: servers.collect(),
    })
}
