//! Decides which services accept IPv6 clients on their published ports (`skep.ingress.ipv6`).

use skep_model::ingress_ipv6::LABEL;
use skep_model::{IpamConfig, Service};

use crate::labels;
use crate::state::ClusterState;

/// Whether services without the label accept IPv6 clients.
pub fn is_enabled_by_default(state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    let label = cluster.and_then(|cluster| labels::flag(&cluster.spec.labels, LABEL));
    label.unwrap_or_else(|| {
        state
            .ingress()
            .is_some_and(|network| network.ipam.iter().any(IpamConfig::is_ipv6))
    })
}

/// Whether the service accepts IPv6 clients. A service with a dedicated floating IP accepts only the family
/// of that address.
pub fn is_enabled(state: &ClusterState, service: &Service) -> bool {
    match crate::floating_ip::scope_of(service) {
        Some(address) => address.is_ipv6(),
        None => labels::flag(&service.spec.labels, LABEL).unwrap_or_else(|| is_enabled_by_default(state)),
    }
}
