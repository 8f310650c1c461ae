//! Builds the response for `skep ingress address ls`.

use skep_model::api::ingress::AddressInfo;
use skep_model::{IngressAddress, Service};
use skep_orchestrator::network::ingress::Behind;
use skep_orchestrator::state::{ClusterState, node_name};

use super::time;

/// All addresses, in order of creation.
pub fn addresses(state: &ClusterState) -> Vec<AddressInfo> {
    let behind = Behind::read(state);
    let mut records: Vec<&IngressAddress> = state.ingress_addresses.values().map(|a| &**a).collect();
    records.sort_by_key(|a| a.index);
    let names = |indexes: &[u32]| indexes.iter().map(|i| name_of(state, *i)).collect();
    let service = |service: &&Service| service.spec.name.clone();
    let shape = |a: &IngressAddress| AddressInfo {
        id: a.id.clone(),
        address: a.spec.address.clone(),
        interface: a.spec.interface.clone(),
        constraints: a.spec.constraints.clone(),
        index: a.index,
        epoch: a.epoch,
        owners: names(&a.owners),
        observers: names(&a.observers),
        moved_to: if a.moved_to == 0 {
            String::new()
        } else {
            name_of(state, a.moved_to)
        },
        services: behind.named(a).iter().map(service).collect(),
        created_at: time(a.meta.created_at),
        updated_at: time(a.meta.updated_at),
    };
    records.into_iter().map(shape).collect()
}

fn name_of(state: &ClusterState, index: u32) -> String {
    let node = state.nodes.values().find(|n| n.index == index);
    node.map_or_else(|| format!("#{index}"), |n| node_name(n).to_string())
}
