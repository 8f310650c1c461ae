//! Builds the assignments that all nodes of a network receive: its services, tasks and plain containers.

use skep_model::*;

use super::dns_names;
use crate::network::{container_routers, policy};
use crate::state::*;

const PREFER_LOCAL_LABEL: &str = "skep.network.prefer-local";

/// Returns one assignment for each overlay network of the service.
pub fn service_assignments<'a>(
    state: &'a ClusterState,
    service: &'a Service,
) -> impl Iterator<Item = ServiceAssignment> {
    let is_overlay = |id: &NetworkId| state.networks.get(id).is_some_and(|n| !n.spec.is_node_local());
    let requested = networks_of(&service.spec).iter();
    requested
        .filter(move |requested| is_overlay(&requested.target))
        .map(|requested| {
            let vips = service.vips.iter().filter(|v| v.network_id == requested.target);
            let aliases = requested.aliases.iter().cloned();
            ServiceAssignment {
                service_id: service.id.clone(),
                network_id: requested.target.clone(),
                name: service.spec.name.clone(),
                vips: vips.map(|v| v.address).collect(),
                aliases: aliases
                    .chain(compose_names::service_alias(&service.spec))
                    .collect(),
                workload: Some(policy::public_workload(&service.spec)),
                prefers_local: crate::labels::flag(&service.spec.labels, PREFER_LOCAL_LABEL) == Some(true),
            }
        })
}

fn is_endpoint(state: &ClusterState, attachment: &NetworkAttachment) -> bool {
    !attachment.addresses.is_empty()
        && state
            .networks
            .get(&attachment.network_id)
            .is_some_and(|n| !n.spec.ingress)
}

/// Returns one endpoint for each network on which other nodes must know the task.
pub fn task_endpoints(state: &ClusterState, task: &Task) -> Vec<EndpointAssignment> {
    let Some(draining) = in_tables(state, task).or_else(|| is_starting(state, task).then_some(true)) else {
        return Vec::new();
    };
    let names = dns_names::task_dns_names(state, task);
    let service = state.services.get(&task.service_id);
    let to_endpoint = |network: &NetworkAttachment| EndpointAssignment {
        id: task.id.to_string(),
        network_id: network.network_id.clone(),
        service_id: task.service_id.clone(),
        sources: container_routers::task_sources(state, task),
        addresses: network.addresses.clone(),
        node_index: node_index(state, &task.node_id),
        names: names.clone(),
        draining,
        is_engine_down: state.outage(&task.node_id) >= Outage::Confirmed,
        resolves_early: resolves_early(task) && is_starting(state, task),
        workload: service.map(|service| policy::public_workload(&service.spec)),
    };
    task.networks
        .iter()
        .filter(|attachment| is_endpoint(state, attachment))
        .map(to_endpoint)
        .collect()
}

pub fn attachment_endpoint(state: &ClusterState, attachment: &Attachment) -> Option<EndpointAssignment> {
    let network = &attachment.network;
    let short_id = dns_names::short_id(&attachment.container_id);
    (state.may_run(&attachment.node_id) && is_endpoint(state, network)).then(|| EndpointAssignment {
        id: attachment.id.to_string(),
        network_id: network.network_id.clone(),
        service_id: ServiceId::new(),
        sources: attachment.sources.clone(),
        addresses: network.addresses.clone(),
        node_index: node_index(state, &attachment.node_id),
        names: attachment.known_names().cloned().chain(short_id).collect(),
        draining: attachment.stopped,
        is_engine_down: false,
        resolves_early: false,
        workload: Some(policy::container_workload(attachment)),
    })
}

/// Whether the task is starting. Such a task is not yet behind a VIP. Other nodes must still know its
/// address, or they would drop its first packets as forged.
fn is_starting(state: &ClusterState, task: &Task) -> bool {
    let in_startup = task.status.state >= TaskState::Assigned && task.status.state < TaskState::Running;
    in_startup && should_run(task) && state.may_run(&task.node_id)
}

/// Whether other tasks may find the task before it runs. Compose does not hide a container that is not yet
/// healthy, and some become healthy only after a peer has connected: a member of a cluster, for example.
fn resolves_early(task: &Task) -> bool {
    let has_container = task.status.state == TaskState::Starting;
    task.status.resolves_early || has_container && compose_names::is_enabled(&task.spec.container)
}

pub fn node_index(state: &ClusterState, node_id: &NodeId) -> u32 {
    state.nodes.get(node_id).map_or(0, |n| n.index)
}
