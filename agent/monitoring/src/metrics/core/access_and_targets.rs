//! Decides who may read the metrics, and lists all nodes as Prometheus targets (`/targets`, for
//! `http_sd_configs`).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde_json::{Value, json};
use skep_model::{Assignments, MetricsAssignment, NodeId};
use skep_network::core::constants::RESOLVER;
use skep_network::peers::core::peer_addresses;

/// Whether a client may read the metrics. The swarm's nodes and containers are always allowed. Local
/// containers connect from their overlay address, and remote ones from their node's address.
pub fn may_read(client: IpAddr, settings: &MetricsAssignment, assignments: &Assignments) -> bool {
    let is_node = || {
        let mut peers = assignments.peers.values();
        peers.any(|peer| {
            peer.underlay.parse() == Ok(client)
                || peer_addresses::peer_address(assignments, peer) == Some(client)
        })
    };
    let is_allowed = || {
        settings
            .allowed
            .iter()
            .any(|network| network.net().contains(&client))
    };
    client.is_loopback() || is_allowed() || is_node() || is_container(client, assignments)
}

/// Whether the client is on one of the swarm's networks that this node hosts.
fn is_container(client: IpAddr, assignments: &Assignments) -> bool {
    let mut subnets = assignments.networks.values().flat_map(|network| &network.ipam);
    subnets.any(|ipam| {
        ipam.subnet
            .parse::<IpNet>()
            .is_ok_and(|subnet| subnet.contains(&client))
    })
}

/// The message for a client that may not read the metrics.
pub fn forbidden_message(client: IpAddr) -> String {
    format!(
        "{client} may not read the metrics of this swarm. On a manager, 'skep metrics on --allow {client}' changes that. Name all networks \
         that may read them, separated by commas.\n"
    )
}

/// Lists the scrape targets: `path` on each node, and the swarm's metrics on each manager. A container
/// reaches its own node at the address of the node's DNS resolver, which the firewall always allows.
pub fn targets(
    assignments: &Assignments,
    local_id: &NodeId,
    listen: SocketAddr,
    client: IpAddr,
    path: &str,
) -> Value {
    let names = unique_names(
        assignments
            .peers
            .values()
            .map(|peer| (peer.node_id.as_str(), peer.hostname.as_str())),
    );
    let managers = assignments.swarm.iter().flat_map(|swarm| &swarm.manager_ids);
    let managers: Vec<&str> = managers.map(|manager| manager.node_id.as_str()).collect();
    let is_listed = |id: &NodeId| !listen.ip().is_loopback() || id == local_id;
    let mut found = Vec::new();
    for peer in assignments.peers.values().filter(|peer| is_listed(&peer.node_id)) {
        let port = listen.port();
        let address = match peer.node_id == local_id {
            true if listen.ip().is_loopback() => listen.to_string(),
            true if is_container(client, assignments) => format!("{RESOLVER}:{port}"),
            // The node's address belongs to another node.
            _ if peer.underlay.is_empty() => continue,
            _ if peer.underlay.contains(':') => format!("[{}]:{port}", peer.underlay),
            _ => format!("{}:{port}", peer.underlay),
        };
        let mut add = |path: &str, scope: &str| {
            let labels =
                json!({"__metrics_path__": path, "instance": names[peer.node_id.as_str()], "of": scope});
            found.push(json!({"targets": [address], "labels": labels}));
        };
        add(path, "node");
        if path == "/metrics" && managers.contains(&peer.node_id.as_str()) {
            add("/metrics/swarm", "swarm");
        }
    }
    Value::Array(found)
}

/// Maps node ids to unique names. Duplicate names get the start of the node's id as a suffix.
pub fn unique_names<'a>(nodes: impl Iterator<Item = (&'a str, &'a str)>) -> BTreeMap<&'a str, String> {
    let nodes: Vec<(&str, &str)> = nodes.collect();
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, name) in &nodes {
        *counts.entry(name).or_default() += 1;
    }
    let named = nodes.iter().map(|(id, name)| match counts[name] {
        1 => (*id, name.to_string()),
        _ => (*id, format!("{name}-{}", id.get(..8).unwrap_or(id))),
    });
    named.collect()
}
