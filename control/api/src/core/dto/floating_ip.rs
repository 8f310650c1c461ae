//! Builds the response for `skep floating-ip ls --settings`.

use skep_model::api::ingress::FloatingIpInfo;
use skep_model::{FloatingIp, Service};
use skep_orchestrator::floating_ip::ServiceIndex;
use skep_orchestrator::state::{ClusterState, node_name};

use super::format_time;

/// Returns all floating IPs, in order of creation.
pub fn addresses(state: &ClusterState) -> Vec<FloatingIpInfo> {
    let service_index = ServiceIndex::new(state);
    let mut records: Vec<&FloatingIp> = state.floating_ips.values().map(|a| &**a).collect();
    records.sort_by_key(|a| a.index);
    let names = |indexes: &[u32]| indexes.iter().map(|i| node_name_by_index(state, *i)).collect();
    let service = |service: &&Service| service.spec.name.clone();
    let to_dto = |a: &FloatingIp| FloatingIpInfo {
        id: a.id.clone(),
        address: a.spec.address.clone(),
        interface: a.spec.interface.clone(),
        constraints: a.spec.constraints.clone(),
        allow_minority: a.spec.allow_minority,
        index: a.index,
        epoch: a.epoch,
        owners: names(&a.owners),
        observers: names(&a.observers),
        moved_to: if a.moved_to == 0 {
            String::new()
        } else {
            node_name_by_index(state, a.moved_to)
        },
        services: service_index.dedicated_services(a).iter().map(service).collect(),
        created_at: format_time(a.meta.created_at),
        updated_at: format_time(a.meta.updated_at),
    };
    records.into_iter().map(to_dto).collect()
}

fn node_name_by_index(state: &ClusterState, index: u32) -> String {
    let node = state.nodes.values().find(|n| n.index == index);
    node.map_or_else(|| format!("#{index}"), |n| node_name(n).to_string())
}
