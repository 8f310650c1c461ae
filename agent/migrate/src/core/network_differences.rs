//! Finds services and host rules that depend on details of container networking that differ under Skep.
//! `skep migrate plan` lists them. The notes never quote an environment variable or an argument, because
//! these may hold secrets.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use skep_host::core::iptables::GATEWAY_BRIDGE;
use skep_model::*;
use skep_orchestrator::network::interface_names;
use skep_orchestrator::state::{ClusterState, networks_of};

use super::firewall::{HostRules, gwbridge_subnets};

pub fn differences(state: &ClusterState, hosts: &[HostRules]) -> Vec<String> {
    let mut notes = Vec::new();
    for service in state.services.values() {
        let texts = service_differences(state, service).map(String::from);
        let texts = texts.chain(interface_names::warnings(state, &service.spec));
        notes.extend(texts.map(|text| format!("service {}: {text}", service.spec.name)));
    }
    for host in hosts {
        notes.extend(
            host_differences(host)
                .iter()
                .map(|text| format!("host {}: {text}", host.host)),
        );
    }
    notes.sort();
    notes
}

fn service_differences(state: &ClusterState, service: &Service) -> impl Iterator<Item = &'static str> {
    let container = &service.spec.task.container;
    let is_overlay = |id: &NetworkId| {
        state
            .networks
            .get(id)
            .is_some_and(|network| !network.spec.is_node_local())
    };
    let networks = networks_of(&service.spec);
    let overlays = networks
        .iter()
        .filter(|attachment| is_overlay(&attachment.target))
        .count();
    let has_local_network = overlays < networks.len();
    let in_mesh = service
        .ports
        .iter()
        .any(|port| port.publish_mode() == PublishMode::Ingress);
    // In Swarm, the container has one more interface, on docker_gwbridge.
    let last_interface = format!("eth{}", overlays + usize::from(in_mesh));
    let tokens = setting_tokens(container);
    let addresses: Vec<IpAddr> = tokens.iter().filter_map(|word| word.parse().ok()).collect();
    let ingress = state.ingress().into_iter().flat_map(|network| &network.ipam);
    let mut ingress = ingress.filter_map(|ipam| ipam.subnet.parse::<IpNet>().ok());
    let may_route = container
        .capability_add
        .iter()
        .any(|name| name.to_uppercase().ends_with("NET_ADMIN") || name.eq_ignore_ascii_case("ALL"));
    let checks = [
        (
            overlays > 0 && may_route,
            "it has NET_ADMIN. If it routes for other networks without masquerading, list them in the label skep.network.sources",
        ),
        (
            (overlays > 0 || in_mesh)
                && !has_local_network
                && tokens
                    .iter()
                    .flat_map(|word| word.split('.'))
                    .any(|part| part == last_interface),
            "its settings name an interface that will not exist, because containers have none on docker_gwbridge",
        ),
        (
            in_mesh && ingress.any(|subnet| addresses.iter().any(|address| subnet.contains(address))),
            "its settings name an address of the ingress network, but clients will come from their own addresses",
        ),
        (
            in_mesh && has_local_network,
            "its tasks will not start, because they are on a node-local network and in the routing mesh. Publish its ports with mode=host",
        ),
        (
            overlays > 0 && service.ports.iter().any(|port| port.protocol() == Protocol::Sctp),
            "its SCTP ports cannot be published on overlay networks",
        ),
    ];
    checks
        .into_iter()
        .filter_map(|(applies, text)| applies.then_some(text))
}

/// The names and IPv4 addresses in the container's command, environment and sysctls, in lower case.
fn setting_tokens(container: &ContainerSpec) -> Vec<String> {
    let texts = [&container.command, &container.args, &container.env]
        .into_iter()
        .flatten()
        .chain(container.sysctls.keys());
    let tokens = texts.flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.'));
    tokens.map(str::to_lowercase).collect()
}

fn host_differences(host: &HostRules) -> Vec<String> {
    let mut notes = Vec::new();
    if !host.bridge_containers.is_empty() {
        notes.push(format!(
            "Skep must replace {GATEWAY_BRIDGE}, but these containers are connected to it: {}. Until you \
             disconnect them, host ports stay closed. So does the routing mesh, if the host has firewall rules of its own",
            host.bridge_containers.join(", ")
        ));
    }
    if !gwbridge_subnets(&host.routes_v6).is_empty() {
        notes.push(format!("{GATEWAY_BRIDGE} has IPv6, but containers will reach the outside by IPv6 only from overlay networks that have IPv6"));
    }
    notes
}

/// Reads the Engine's description of `docker_gwbridge`. Omits Swarm's own endpoints, which go away with it.
pub fn directly_connected(bridge: &Value) -> Vec<String> {
    let endpoints = bridge["Containers"].as_object().into_iter().flatten();
    let names = endpoints.filter_map(|(_, endpoint)| endpoint["Name"].as_str());
    names
        .filter(|name| !is_swarm_endpoint(name))
        .map(String::from)
        .collect()
}

/// The prefix alone is not enough, because a user may call a container `gateway_app`.
fn is_swarm_endpoint(name: &str) -> bool {
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    name == "gateway_ingress-sbox" || name.strip_prefix("gateway_").is_some_and(is_id)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn services_that_depend_on_a_difference_are_named() {
        let notes = |env: &str, capability: &str| {
            let mut state = ClusterState::default();
            let network = Network {
                id: "app".into(),
                ..Network::default()
            };
            state.networks.insert("app".into(), Arc::new(network));
            let mut service = Service::default();
            service.spec.task.networks = vec![Default::default()];
            service.spec.task.networks[0].target = "app".into();
            service.spec.task.container.env = vec![env.into()];
            service.spec.task.container.capability_add = vec![capability.into()];
            service_differences(&state, &service).collect::<String>()
        };
        assert_eq!(notes("BIND=eth0", "CAP_CHOWN"), "");
        assert!(notes("WG_DEVICE=eth1", "").contains("interface"));
        assert!(notes("", "CAP_NET_ADMIN").contains("skep.network.sources"));
    }

    #[test]
    fn host_settings_that_stop_working_are_named() {
        let mut host = HostRules {
            routes_v6: "fe80::/64 dev docker_gwbridge proto kernel".into(),
            ..HostRules::default()
        };
        assert!(host_differences(&host).is_empty());
        host.routes_v6 += "\nfd00:1::/64 dev docker_gwbridge proto kernel";
        let bridge = serde_json::json!({"Containers": {
            "1": {"Name": "gateway_ingress-sbox"},
            "2": {"Name": "gateway_0123456789ab"},
            "3": {"Name": "gateway_app"},
        }});
        host.bridge_containers = directly_connected(&bridge);
        assert_eq!(host.bridge_containers, ["gateway_app"]);
        assert_eq!(host_differences(&host).len(), 2);
    }
}
