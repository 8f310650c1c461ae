//! Checks the label `skep.network.sources` against the swarm's state, and finds the networks that a task
//! routes for. `control/model/src/container_routers.rs` parses the label.

use ipnet::IpNet;
use skep_model::container_routers::{LABEL, overlaps, parse};
use skep_model::*;

use crate::errors::invalid;
use crate::state::{ClusterState, node_name};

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
    let sources = parse(text).map_err(|error| refuse(error.to_string()))?;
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
