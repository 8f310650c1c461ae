//! Defines which hosts forward which published ports while some hosts are in Docker Swarm and others in Skep.
//! Every host gets the same table. `port_forwarding.rs` stores the table and turns it into firewall rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use skep_model::{PortConfig, Protocol, PublishMode, Service, StringEnum};
use skep_network::access::core::address_set::AddressSet;
use skep_network::port_forwarding::core::table::{ForwardedPort, Transport};
use skep_orchestrator::floating_ip::ADDRESS_LABEL;
use skep_orchestrator::gateway::is_gateway;
use skep_orchestrator::network::allow_list::AllowLists;
use skep_orchestrator::network::encryption::{is_encrypted, is_mesh_encrypted};
use skep_orchestrator::state::{ClusterState, networks_of};

use super::service_requirements::is_disabled;

/// If this service label is `false`, none of the service's ports are forwarded.
const LABEL: &str = "skep.migrate.forward-ports";

/// Returns the ports of `service` that can be forwarded. Their sets of hosts (`from` and `to`) are still
/// empty. [`plan_notes`] lists the ports that cannot be forwarded.
pub fn forwardable_ports(state: &ClusterState, service: &Service) -> Vec<ForwardedPort> {
    let allowed = AllowLists::from_state(state).for_labels(&service.spec.labels);
    let forwarded = |port: &PortConfig| {
        Some(ForwardedPort {
            protocol: transport(service, port).ok()?,
            number: u16::try_from(port.published_port).ok()?,
            from: BTreeSet::new(),
            to: BTreeSet::new(),
            allowed: allowed.iter().map(|network| network.net()).collect(),
            // Only a host-mode port can depend on the client's address, because Docker Swarm's routing mesh
            // hides that address.
            needs_address: port.publish_mode() == PublishMode::Host,
        })
    };
    service.ports.iter().filter_map(forwarded).collect()
}

/// Returns the port's protocol, or the reason why the port cannot be forwarded.
fn transport(service: &Service, port: &PortConfig) -> Result<Transport, &'static str> {
    if is_disabled(&service.spec, LABEL) {
        return Err("set by its label");
    }
    if is_gateway(&service.spec) {
        return Err("routes of the gateway may depend on the client's address");
    }
    if service.spec.labels.contains_key(ADDRESS_LABEL) {
        return Err("it is published only on its floating IP");
    }
    match port.protocol() {
        _ if port.published_port == 0 => Err("each task gets another port"),
        Protocol::Tcp => Ok(Transport::Tcp),
        Protocol::Udp => Ok(Transport::Udp),
        Protocol::Sctp => Err("only TCP and UDP can be forwarded"),
    }
}

/// Whether `service` is a Traefik whose IP allow lists would be bypassed by port forwarding. A forwarding
/// host may replace the client's address with its own. So if a list admits the hosts' addresses, any outside
/// client could pass it. Lists that also admit the addresses of Docker's routing mesh are ignored, because
/// outside clients already pass them in Docker Swarm.
pub fn would_trust_hosts(state: &ClusterState, service: &Service) -> bool {
    if !service.spec.task.container.image.contains("traefik") {
        return false;
    }
    let parse_all = |texts: Vec<&str>| {
        AddressSet::from_networks(texts.into_iter().map(str::trim).filter_map(|text| {
            let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
            text.parse().ok().or_else(address)
        }))
    };
    let hosts = parse_all(state.nodes.values().map(|node| node.address.as_str()).collect());
    let subnets = state.ingress().into_iter().flat_map(|network| &network.ipam);
    let mesh = parse_all(subnets.map(|ipam| ipam.subnet.as_str()).collect());
    let mut labels = state.services.values().flat_map(|service| &service.spec.labels);
    labels.any(|(key, value)| {
        key.to_lowercase().ends_with("list.sourcerange") && {
            let admitted = parse_all(value.split(',').collect());
            !admitted.intersection(&hosts).is_empty() && admitted.intersection(&mesh).is_empty()
        }
    })
}

/// Returns the plan's lines about ports that are not forwarded, or are forwarded only in some networks.
pub fn plan_notes(state: &ClusterState) -> Vec<String> {
    let mut lines = Vec::new();
    let mut hidden = BTreeSet::new();
    for service in state.services.values() {
        for port in &service.ports {
            let remark = match transport(service, port) {
                Err(reason) => format!("is not forwarded, because {reason}"),
                Ok(_) if port.publish_mode() == PublishMode::Host => format!(
                    "sees clients' addresses, so it is forwarded only between hosts in one layer-2 network. \
                     Hosts then send packets with foreign source addresses. If your provider forbids that, \
                     give the service the label {LABEL}=false"
                ),
                Ok(_) if would_trust_hosts(state, service) => {
                    "is not forwarded once the service runs in Skep, because a route would take all clients for a host that it admits".to_string()
                }
                Ok(_) => {
                    hidden.insert(service.spec.name.as_str());
                    continue;
                }
            };
            let number = match port.published_port {
                0 => port.target_port,
                number => number,
            };
            let name = &service.spec.name;
            let protocol = port.protocol().as_str();
            lines.push(format!("{name}: port {number}/{protocol} {remark}"));
        }
    }
    lines.sort();
    if !hidden.is_empty() {
        lines.push(format!(
            "{}: in Skep, a client whose connection is forwarded has the address of a host. If such a service trusts the hosts' \
             addresses, give it the label {LABEL}=false",
            Vec::from_iter(hidden).join(", ")
        ));
    }
    lines.extend(encryption_note(state));
    lines
}

/// Names the services with forwarded ports whose users may expect encryption between hosts.
fn encryption_note(state: &ClusterState) -> Option<String> {
    let expects_encryption = |service: &Service| {
        let networks = networks_of(&service.spec).iter();
        let mut networks = networks.filter_map(|attachment| state.networks.get(&attachment.target));
        is_mesh_encrypted(state) || networks.any(|network| is_encrypted(state, network))
    };
    let is_forwarded = |service: &Service| service.ports.iter().any(|port| transport(service, port).is_ok());
    let services = state.services.values();
    let services = services.filter(|service| is_forwarded(service) && expects_encryption(service));
    let names: BTreeSet<&str> = services.map(|service| service.spec.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "{}: forwarded ports are not encrypted between hosts, even with an encrypted network. If such a service's \
             clients send clear text that must not pass between hosts, give it the label {LABEL}=false",
            Vec::from_iter(names).join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_model::{Network, Node};
    use skep_orchestrator::network::encryption::ENCRYPTED_OPTION;

    use super::*;

    #[test]
    fn plan_names_forwarded_ports_of_encrypted_networks() {
        let is_named = |encrypted: &str, forwards: &str| {
            let mut state = ClusterState::default();
            for id in ["ingress", "attached", "other"] {
                let mut network = Network::default();
                network.spec.ingress = id == "ingress";
                if id == encrypted {
                    network
                        .spec
                        .options
                        .insert(ENCRYPTED_OPTION.into(), String::new());
                }
                state.networks.insert(id.into(), Arc::new(network));
            }
            let mut service = Service::default();
            service.spec.name = "web".to_string();
            service.spec.labels.insert(LABEL.into(), forwards.into());
            service.spec.task.networks = vec![Default::default()];
            service.spec.task.networks[0].target = "attached".into();
            service.ports.push(PortConfig {
                published_port: 80,
                ..PortConfig::default()
            });
            state.services.insert("s".into(), Arc::new(service));
            plan_notes(&state)
                .concat()
                .contains("web: forwarded ports are not encrypted")
        };
        assert!(is_named("attached", "true") && is_named("ingress", "true"));
        assert!(!is_named("other", "true") && !is_named("attached", "false"));
    }

    #[test]
    fn a_route_that_admits_the_hosts_is_not_opened() {
        let remarks_for = |range: &str| {
            let mut service = Service::default();
            service.spec.name = "proxy".to_string();
            service.spec.task.container.image = "traefik:v3".to_string();
            let key = "traefik.http.middlewares.lan.ipAllowList.sourceRange";
            service.spec.labels.insert(key.to_string(), range.to_string());
            service.ports.push(PortConfig {
                published_port: 443,
                ..PortConfig::default()
            });
            let node = Node {
                address: "192.168.1.5".to_string(),
                ..Node::default()
            };
            let mut state = ClusterState::default();
            state.nodes.insert("n".into(), Arc::new(node));
            state.services.insert("s".into(), Arc::new(service));
            plan_notes(&state).concat()
        };
        assert!(
            remarks_for("127.0.0.1/32, 192.168.0.0/16").starts_with("proxy: port 443/tcp is not forwarded")
        );
        assert!(
            remarks_for("203.0.113.7").starts_with("proxy: in Skep, a client whose connection is forwarded")
        );
    }
}
