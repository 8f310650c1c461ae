//! Reads the label `skep.network.sources`, which lets a container act as a router, such as a VPN server. The
//! label lists the networks whose packets the container forwards without masquerading. The data plane applies
//! it in `ebpf/programs/src/bin/datapath/router_containers.rs`.

use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};
use skep_model::*;

use crate::errors::invalid;
use crate::labels::parse_networks;
use crate::state::{ClusterState, node_name};

/// The label that lists the networks which a container routes for. It can be set on a service or on a plain
/// container.
pub const LABEL: &str = "skep.network.sources";
/// The max number of networks in the label. The data plane holds at most this many per endpoint.
pub const MAX_NETWORKS: usize = 16;
/// Ranges that are not allowed as sources (RFC 6890): "this network", loopback, link-local (which contains
/// the resolver's address), and everything from multicast upwards.
const RESERVED_RANGES: [Ipv4Net; 4] = [
    Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8),
    Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16),
    Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 3),
];

pub fn overlaps(network: IpNet, other: IpNet) -> bool {
    network.contains(&other) || other.contains(&network)
}

fn parse(text: &str) -> Result<Vec<Address>, String> {
    let networks = parse_networks(text)?;
    if networks.len() > MAX_NETWORKS {
        return Err(format!("expected 1 to {MAX_NETWORKS} networks"));
    }
    for network in &networks {
        if network.addr().is_ipv6() {
            return Err(format!("{network} is not an IPv4 network"));
        }
        if let Some(reserved) = RESERVED_RANGES
            .into_iter()
            .find(|reserved| overlaps(*network, (*reserved).into()))
        {
            return Err(format!("{network} overlaps the reserved range {reserved}"));
        }
    }
    Ok(networks.into_iter().map(Address::from).collect())
}

/// The networks that a task routes for. Empty if the label is missing or invalid.
pub fn task_sources(state: &ClusterState, task: &Task) -> Vec<Address> {
    let service = state.services.get(&task.service_id);
    let labels = service.map_or(&task.service.labels, |service| &service.spec.labels);
    labels
        .get(LABEL)
        .and_then(|text| parse(text).ok())
        .unwrap_or_default()
}

/// Parses the label's value, if there is one.
///
/// # Errors
/// The value is invalid, or would let a container impersonate a node or another container.
pub fn check(state: &ClusterState, text: Option<&String>) -> Result<Vec<Address>, Rejection> {
    let Some(text) = text else { return Ok(Vec::new()) };
    let refuse = |reason: String| invalid(format!("label {LABEL}: {reason}"));
    let sources = parse(text).map_err(refuse)?;
    for source in sources.iter().map(|source| source.net()) {
        if let Some(owner) = owner(state, source) {
            return Err(refuse(format!("{source} overlaps {owner}")));
        }
    }
    Ok(sources)
}

/// Checks a service's [`LABEL`]. An unchanged label is always accepted, even if it overlaps a network that
/// was created later, so that updates are not blocked. Nodes report such an overlap.
pub fn check_service(
    state: &ClusterState,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let previous = old.and_then(|old| old.labels.get(LABEL));
    check(
        state,
        spec.labels.get(LABEL).filter(|text| Some(*text) != previous),
    )
    .map(drop)
}

/// Names a network or node of the swarm that has an address in `source`.
fn owner(state: &ClusterState, source: IpNet) -> Option<String> {
    let is_inside = |ipam: &IpamConfig| ipam.subnet.parse().is_ok_and(|subnet| overlaps(source, subnet));
    if let Some(network) = state
        .networks
        .values()
        .find(|network| network.ipam.iter().any(is_inside))
    {
        return Some(format!("a subnet of network {}", network.spec.name));
    }
    let contains = |address: &str| parse_ip(address).is_some_and(|address| source.contains(&address));
    let node = state
        .nodes
        .values()
        .find(|node| contains(&node.address) || contains(&node.data_path_address))?;
    Some(format!("the address of node {}", node_name(node)))
}
