//! Warns of the endpoint option that names a container's interface. Docker applies it only for its built-in
//! drivers: it discards the name that a plugin returns (moby daemon/libnetwork/drivers/remote/driver.go).

use skep_model::ServiceSpec;

use crate::state::{ClusterState, networks_of};

pub const OPTION: &str = "com.docker.network.endpoint.ifname";

/// Returns the warning for an endpoint that has the option, on the overlay network with this name.
pub fn warning(network: &str) -> String {
    format!(
        "the option {OPTION} has no effect on the overlay network {network}: the interface is named eth0, eth1 and so on. Find it by its subnet"
    )
}

/// Returns a warning for each overlay network on which the service names its interface.
pub fn warnings(state: &ClusterState, spec: &ServiceSpec) -> Vec<String> {
    let named = networks_of(spec)
        .iter()
        .filter(|attachment| attachment.driver_opts.contains_key(OPTION));
    named
        .filter_map(|attachment| state.networks.get(&attachment.target))
        .filter(|network| !network.spec.is_node_local())
        .map(|network| warning(&network.spec.name))
        .collect()
}
