//! The DNS zones that all nodes serve to clients outside the swarm (`skep dns zone`). This file validates
//! zone names and selects the service data that nodes need. `agent/network/src/dns/core/zones.rs` resolves
//! names, and `dns/src/zone_catalog/zone.rs` builds the responses.
//!
//! A label of the swarm lists the zones. If there are no zones, nodes get no zone data.

use std::collections::BTreeSet;
use std::net::IpAddr;

use skep_model::*;

use crate::cron::swarm_labels;
use crate::floating_ip::address_of;
use crate::gateway::{is_exposed, is_gateway, is_strict};
use crate::state::{ClusterState, serving};

/// This swarm label lists the names of the DNS zones, separated by commas.
pub const LABEL: &str = "skep.dns.zones";
/// This node label lists the addresses at which clients reach the node. A node needs the label only if these
/// addresses differ from its data path address.
pub const ADDRESS_LABEL: &str = skep_model::policy::NODE_ADDRESS_LABEL;
/// The ports of DNS and of DNS over TLS (RFC 7858).
pub const PORTS: [u32; 2] = [53, 853];
const MAX_ZONES: usize = 8;

/// Parses the name of a zone. The result is in lower case and has no trailing dot.
///
/// # Errors
/// The name is invalid.
pub fn parse(text: &str) -> Result<String, InvalidValue> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        let is_plain = label
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        is_plain && !label.starts_with('-') && !label.ends_with('-') && (1..=63).contains(&label.len())
    };
    if !name.split('.').all(is_label) {
        return Err(invalid!(
            "'{text}' is not a zone name: expected one such as swarm.example.lan"
        ));
    }
    if !name.contains('.') {
        return Err(invalid!(
            "'{text}' has only one label, so it would shadow a top-level domain: use swarm.{name}"
        ));
    }
    // Leave space for service names in front of the zone's name.
    if name.len() > 180 {
        return Err(invalid!("'{text}' is longer than 180 characters"));
    }
    Ok(name)
}

/// Returns the swarm's zones. Skips invalid names, which can occur if somebody edited the label by hand.
pub fn zones(state: &ClusterState) -> BTreeSet<String> {
    let labels = swarm_labels(state);
    let text = labels.get(LABEL).map_or("", String::as_str);
    text.split(',').filter_map(|name| parse(name).ok()).collect()
}

/// Returns the new value of [`LABEL`] after adding the zone `text`.
///
/// # Errors
/// The name is invalid, the zone already exists, or there are too many zones.
pub fn add_zone(zones: &BTreeSet<String>, text: &str) -> Result<String, InvalidValue> {
    let name = parse(text)?;
    if zones.contains(&name) {
        return Err(invalid!("the swarm serves zone {name} already"));
    }
    if zones.len() >= MAX_ZONES {
        return Err(invalid!(
            "the swarm has {MAX_ZONES} zones, and there can be no more"
        ));
    }
    let names = zones.iter().chain([&name]).map(String::as_str);
    Ok(names.collect::<Vec<_>>().join(","))
}

/// Returns the new value of [`LABEL`] after removing the zone `text`, or `None` if no zone is left.
///
/// # Errors
/// There is no such zone.
pub fn remove_zone(zones: &BTreeSet<String>, text: &str) -> Result<Option<String>, InvalidValue> {
    let name = parse(text)?;
    if !zones.contains(&name) {
        return Err(invalid!("the swarm has no zone {name}"));
    }
    let left = zones.iter().filter(|zone| **zone != name).map(String::as_str);
    let left = left.collect::<Vec<_>>().join(",");
    Ok(Some(left).filter(|left| !left.is_empty()))
}

/// Returns an error text if a service already publishes a DNS port. In that case no zone can be added.
pub fn port_conflict_for_zone(state: &ClusterState) -> Option<String> {
    let mut services = state.services.values();
    services.find_map(|service| {
        let name = &service.spec.name;
        let port = conflicting_port(&service.spec)?;
        Some(format!(
            "port {port} belongs to service {name}, so the nodes cannot serve a DNS zone on it. {PORT_CONFLICT_ADVICE}"
        ))
    })
}

/// Returns an error text if the service would publish a DNS port that the swarm's zones already use.
pub fn port_conflict_for_service(state: &ClusterState, spec: &ServiceSpec) -> Option<String> {
    let port = conflicting_port(spec)?;
    let zones = zones(state).into_iter().collect::<Vec<_>>();
    let zones = Some(zones.join(", ")).filter(|zones| !zones.is_empty())?;
    Some(format!(
        "port {port} is not free: the nodes use it for the DNS zone {zones}. {PORT_CONFLICT_ADVICE}"
    ))
}

const PORT_CONFLICT_ADVICE: &str =
    "Give the service a floating IP of its own (label skep.ingress.floating-ip)";

/// Finds a DNS port that the service would publish on the same addresses on which nodes serve the zones.
fn conflicting_port(spec: &ServiceSpec) -> Option<u32> {
    let has_floating_ip = address_of(spec).is_ok_and(|address| address.is_some());
    let ports = spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
    let ports = ports.filter(|port| port.publish_mode() == PublishMode::Host || !has_floating_ip);
    let ports = ports.filter(|port| port.protocol() != Protocol::Sctp);
    ports
        .map(|port| port.published_port)
        .find(|port| PORTS.contains(port))
}

/// The addresses in a node's [`ADDRESS_LABEL`]. Invalid addresses are skipped.
pub fn client_addresses(labels: &Labels) -> Vec<Address> {
    let text = labels.get(ADDRESS_LABEL).map_or("", String::as_str);
    let addresses = text
        .split(',')
        .filter_map(|address| address.trim().parse::<IpAddr>().ok());
    addresses.map(Address::from).collect()
}

/// Builds the zone and service data that every node receives. The result is empty if the swarm has no zone.
pub fn assignments(state: &ClusterState) -> Assignments {
    let mut assignments = Assignments::default();
    let zones = zones(state);
    if zones.is_empty() {
        return assignments;
    }
    for name in zones {
        assignments.put(ZoneAssignment { name });
    }
    let is_strict = is_strict(state);
    for service in state.services.values() {
        let labels = route_labels(&service.spec, is_strict);
        if service.ports.is_empty() && labels.is_empty() {
            continue;
        }
        let is_host_port =
            |port: &&PortConfig| port.publish_mode() == PublishMode::Host && port.published_port != 0;
        let host_ports = service.ports.iter().filter(is_host_port);
        assignments.put(ServiceDnsAssignment {
            service_id: service.id.clone(),
            names: dns_names(&service.spec),
            host_ports: host_ports.cloned().collect(),
            nodes: serving_node_indexes(state, service),
            is_gateway: is_gateway(&service.spec),
            labels,
        });
    }
    assignments
}

/// The sorted indexes of the nodes on which a task of the service accepts new connections.
fn serving_node_indexes(state: &ClusterState, service: &Service) -> Vec<u32> {
    let nodes = serving(state, &service.id).filter_map(|task| state.nodes.get(&task.node_id));
    Vec::from_iter(BTreeSet::from_iter(nodes.map(|node| node.index)))
}

/// Returns the service's DNS names. A service in a stack also gets the name `SERVICE.STACK`, because many
/// programs reject underscores.
fn dns_names(spec: &ServiceSpec) -> Vec<String> {
    let stack = spec.labels.get(STACK_LABEL);
    let short = stack.and_then(|stack| {
        let service = spec.name.strip_prefix(stack.as_str())?.strip_prefix('_')?;
        Some(format!("{service}.{stack}"))
    });
    std::iter::once(spec.name.clone()).chain(short).collect()
}

/// Returns the labels that determine the gateway's host names. These are a service's routes, or the settings
/// of the gateway itself. Middleware labels are left out, because they may hold passwords and do not affect
/// names.
fn route_labels(spec: &ServiceSpec, is_strict: bool) -> Labels {
    let is_read = |key: &str| {
        let key = key.to_ascii_lowercase();
        let has_routes = key.starts_with("skep.http.") || key.starts_with("traefik.");
        (has_routes || key.starts_with("skep.gateway.")) && !key.contains("middlewares")
    };
    let mut labels = if is_gateway(spec) || is_exposed(&spec.labels, is_strict) {
        spec.labels.clone()
    } else {
        Labels::new()
    };
    labels.retain(|key, _| is_read(key));
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_zone_names() {
        assert_eq!(parse("Swarm.Example.LAN."), Ok("swarm.example.lan".to_string()));
        for (text, words) in [
            ("", "is not a zone name"),
            (".", "is not a zone name"),
            ("swarm..lan", "is not a zone name"),
            ("swarm_1.lan", "is not a zone name"),
            ("-a.lan", "is not a zone name"),
            ("a,b.lan", "is not a zone name"),
            ("lan", "use swarm.lan"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }

    #[test]
    fn adds_and_removes_zones() {
        let one = BTreeSet::from(["a.lan".to_string()]);
        assert_eq!(add_zone(&one, "B.lan"), Ok("a.lan,b.lan".to_string()));
        assert!(add_zone(&one, "A.lan.").unwrap_err().0.contains("already"));
        assert_eq!(remove_zone(&one, "a.LAN"), Ok(None));
        assert!(
            remove_zone(&one, "b.lan")
                .unwrap_err()
                .0
                .contains("no zone b.lan")
        );
        let many: BTreeSet<String> = (0..MAX_ZONES).map(|n| format!("z{n}.lan")).collect();
        assert!(add_zone(&many, "c.lan").unwrap_err().0.contains("no more"));
    }

    #[test]
    fn dns_port_conflicts_unless_service_has_own_address() {
        let port = PortConfig {
            published_port: 53,
            ..PortConfig::default()
        };
        let endpoint = EndpointSpec {
            ports: vec![port],
            ..EndpointSpec::default()
        };
        let mut spec = ServiceSpec {
            endpoint: Some(endpoint),
            ..ServiceSpec::default()
        };
        assert_eq!(conflicting_port(&spec), Some(53));
        let label = crate::floating_ip::ADDRESS_LABEL.to_string();
        spec.labels.insert(label, "192.0.2.1".to_string());
        assert_eq!(conflicting_port(&spec), None);
    }

    #[test]
    fn a_service_of_a_stack_has_a_name_without_underscore() {
        let mut spec = ServiceSpec {
            name: "my_shop_web".to_string(),
            ..ServiceSpec::default()
        };
        spec.labels.insert(STACK_LABEL.to_string(), "my_shop".to_string());
        assert_eq!(dns_names(&spec), ["my_shop_web", "web.my_shop"]);
    }
}
