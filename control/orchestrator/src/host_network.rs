//! Recognises Docker's network `host`, on which tasks use their node's own addresses and ports.

use skep_model::*;

use crate::state::{ClusterState, networks_of};

/// Docker's host network and its driver both have this name.
const HOST_NETWORK: &str = "host";

pub fn is_on_host(state: &ClusterState, spec: &ServiceSpec) -> bool {
    networks_of(spec)
        .iter()
        .any(|attachment| is_host(state, &attachment.target))
}

pub fn is_host(state: &ClusterState, network_id: &NetworkId) -> bool {
    let network = state.networks.get(network_id);
    predefined_name(network_id) == Some(HOST_NETWORK)
        || network.is_some_and(|network| network.spec.driver == HOST_NETWORK)
}
