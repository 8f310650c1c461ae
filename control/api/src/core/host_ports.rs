//! Adds the ports of containers on overlays to `docker ps`, `docker inspect` and `docker port`. The Engine
//! shows only the mappings of its built-in network drivers.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use crate::daemon::HostPort;

/// Adds the published ports to `container`, which is an inspect response or an element of the container list.
pub fn add_published(container: &mut Value, by_endpoint: &BTreeMap<String, Vec<HostPort>>) {
    let endpoints = container["NetworkSettings"]["Networks"]
        .as_object()
        .into_iter()
        .flat_map(Map::values);
    let ports = endpoints.filter_map(|endpoint| by_endpoint.get(endpoint["EndpointID"].as_str()?));
    let ports: Vec<&HostPort> = ports.flatten().collect();
    if ports.is_empty() || is_published_by_engine(container) {
        return;
    }
    match container.get_mut("Ports") {
        Some(listed) => add_to_list(listed, &ports),
        None => add_to_map(&mut container["NetworkSettings"]["Ports"], &ports),
    }
}

/// Whether a built-in driver has the container's IPv4 ports. If an overlay has them too, it is handing them over.
fn is_published_by_engine(container: &Value) -> bool {
    let listed = container["Ports"].as_array().into_iter().flatten();
    let mapped = container["NetworkSettings"]["Ports"]
        .as_object()
        .into_iter()
        .flat_map(Map::values);
    let bindings = mapped.filter_map(Value::as_array).flatten();
    let addresses = listed
        .map(|row| &row["IP"])
        .chain(bindings.map(|binding| &binding["HostIp"]));
    addresses
        .filter_map(Value::as_str)
        .any(|address| address.contains('.'))
}

/// Adds a container's exposed but unpublished ports to its inspect response. Proxies such as Traefik look for
/// a container's port there. As in Swarm, this applies only to containers on an overlay that is not internal.
/// `is_external_overlay` checks that, given a network id.
pub fn add_exposed(container: &mut Value, is_external_overlay: impl Fn(&str) -> bool) {
    let endpoints = container["NetworkSettings"]["Networks"]
        .as_object()
        .into_iter()
        .flat_map(Map::values);
    let is_on_overlay = endpoints
        .filter_map(|endpoint| endpoint["NetworkID"].as_str())
        .any(is_external_overlay);
    if !is_on_overlay || container["State"]["Running"] != true {
        return;
    }
    let exposed = container["Config"]["ExposedPorts"]
        .as_object()
        .cloned()
        .unwrap_or_default();
    if let Some(Value::Object(ports)) = container.pointer_mut("/NetworkSettings/Ports") {
        for (port, _) in exposed {
            ports.entry(port).or_insert(Value::Null);
        }
    }
}

fn add_to_list(listed: &mut Value, ports: &[&HostPort]) {
    let is_mapped = |row: &Value| {
        ports
            .iter()
            .any(|port| row["PrivatePort"] == port.container_port && row["Type"] == port.protocol)
    };
    let exposed = listed
        .as_array()
        .into_iter()
        .flatten()
        .filter(|row| !is_mapped(row));
    let mapped = ports.iter().map(|port| {
        json!({"IP": port.host.ip(), "PrivatePort": port.container_port, "PublicPort": port.host.port(), "Type": port.protocol})
    });
    *listed = exposed.cloned().chain(mapped).collect();
}

fn add_to_map(map: &mut Value, ports: &[&HostPort]) {
    let mut bindings: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for port in ports {
        let binding = json!({"HostIp": port.host.ip(), "HostPort": port.host.port().to_string()});
        bindings
            .entry(format!("{}/{}", port.container_port, port.protocol))
            .or_default()
            .push(binding);
    }
    let mut all = map.as_object().cloned().unwrap_or_default();
    all.extend(
        bindings
            .into_iter()
            .map(|(port, list)| (port, Value::Array(list))),
    );
    *map = Value::Object(all);
}
