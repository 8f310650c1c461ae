//! Builds routes to services on the network `host`. Their tasks have no address of their own, so the gateway
//! uses the node's address.

use std::collections::BTreeMap;

use skep_model::*;

use crate::floating_ip::scope_of;
use crate::host_network::is_host;
use crate::state::ClusterState;

/// The address of a task on the network `host`. `None` if the task predates the service's move to `host`, or
/// its node has no address.
pub fn host_task(state: &ClusterState, task: &Task) -> Option<HostTask> {
    task.networks
        .iter()
        .find(|network| is_host(state, &network.network_id))?;
    let node = state.nodes.get(&task.node_id)?;
    Some(HostTask {
        task_id: task.id.clone(),
        node_index: node.index,
        address: parse_ip(&node.address)?.into(),
        is_engine_down: node.outage() >= Outage::Confirmed,
    })
}

/// The TCP ports that the routing mesh publishes on the nodes' own addresses. Each port maps to the name of
/// its service.
pub fn mesh_ports(state: &ClusterState) -> BTreeMap<u32, &str> {
    let mut taken = BTreeMap::new();
    for service in state
        .services
        .values()
        .filter(|service| scope_of(service).is_none())
    {
        let ports = service.ports.iter();
        let ports = ports
            .filter(|port| port.publish_mode() == PublishMode::Ingress && port.protocol() == Protocol::Tcp);
        taken.extend(ports.map(|port| (port.published_port, service.spec.name.as_str())));
    }
    taken
}

/// Returns an error text if the routing mesh already uses the service's port. Requests to that port would
/// reach the wrong service.
pub fn port_conflict(spec: &ServiceSpec, mesh_ports: &BTreeMap<u32, &str>) -> Option<String> {
    let ports = spec.labels.iter().filter(|(key, _)| {
        let key = key.to_ascii_lowercase();
        key == "skep.http.port" || key.ends_with(".loadbalancer.server.port")
    });
    let mut ports = ports.filter_map(|(_, port)| port.trim().parse::<u32>().ok());
    let (port, other) = ports.find_map(|port| mesh_ports.get_key_value(&port))?;
    Some(format!(
        "service {} is on the network host, where service {other} publishes port {port}: let it listen on another port",
        spec.name
    ))
}
