//! Builds the DNS zones for clients outside the swarm. A zone has the gateway's host names, SRV records, and
//! the services that publish ports. `dns/src/zone_catalog/zone.rs` answers the queries.
//! `container_table.rs` has the names for containers.
//!
//! A name resolves only to reachable addresses: the service's floating IP if it has one, or else the nodes
//! that are alive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_dns::zones::{Entry, Port, SERVER, Zones};
use skep_model::{
    Assignments, IngressMode, PeerAssignment, PortConfig, Protocol, PublishMode, PublishedServiceAssignment,
    ServiceDnsAssignment, StringEnum, parse_ip,
};

/// The inputs from which the zones are built.
pub struct ZoneInputs<'a> {
    pub assignments: &'a Assignments,
    /// Whether each node responds to liveness probes, by node index. Nodes without an entry count as alive.
    pub alive: &'a BTreeMap<u32, bool>,
    /// Nodes that fail their probes, but whose kernel still responds. Tasks on these nodes are used only if a
    /// service has no other tasks.
    pub silent: &'a BTreeSet<u32>,
    pub self_index: u32,
    /// This node's own addresses for clients.
    pub local_addresses: &'a [IpAddr],
    /// The host names that the gateway has routers for, in lower case.
    pub hosts: &'a BTreeSet<String>,
}

/// IANA service names of well-known ports, as used in SRV records.
const WELL_KNOWN_PORTS: &[(u32, &str)] = &[
    (22, "ssh"),
    (25, "smtp"),
    (80, "http"),
    (123, "ntp"),
    (143, "imap"),
    (389, "ldap"),
    (443, "https"),
    (636, "ldaps"),
    (993, "imaps"),
    (1433, "ms-sql-s"),
    (1883, "mqtt"),
    (3306, "mysql"),
    (5060, "sip"),
    (5432, "postgresql"),
    (5672, "amqp"),
    (6379, "redis"),
    (8883, "secure-mqtt"),
    (27017, "mongodb"),
];

pub fn zones(inputs: &ZoneInputs<'_>) -> Zones {
    let mut zones = Zones::default();
    for zone in inputs.assignments.zones.keys() {
        zones.add_zone(zone);
        let servers = inputs.mesh_addresses(true);
        zones.add(zone, SERVER, address_entry(servers));
        for named in inputs.assignments.named.values() {
            inputs.add_service(&mut zones, zone, named);
        }
        let gateway = inputs.assignments.named.values().find(|named| named.is_gateway);
        let gateway = gateway.map_or_else(Vec::new, |gateway| inputs.addresses(gateway));
        for host in inputs.hosts {
            if let Some(name) = relative_name(host, zone) {
                zones.add(zone, name, address_entry(gateway.clone()));
            }
        }
    }
    zones
}

/// The part of `host` before the zone's name; empty for the zone itself.
fn relative_name<'a>(host: &'a str, zone: &str) -> Option<&'a str> {
    match host.strip_suffix(zone)? {
        "" => Some(""),
        front => front.strip_suffix('.'),
    }
}

fn address_entry(addresses: Vec<IpAddr>) -> Entry {
    Entry {
        addresses,
        ports: Vec::new(),
    }
}

impl ZoneInputs<'_> {
    fn add_service(&self, zones: &mut Zones, zone: &str, named: &ServiceDnsAssignment) {
        let ports = self.ports(named);
        if ports.is_empty() {
            return;
        }
        for name in &named.names {
            let name = name.to_ascii_lowercase();
            // Skip the service's address record if an HTTP route uses the same host name. That name must
            // resolve to the gateway.
            if !self.hosts.contains(&format!("{name}.{zone}")) {
                zones.add(zone, &name, address_entry(self.addresses(named)));
            }
            for port in &ports {
                let Ok(number) = u16::try_from(port.published_port) else {
                    continue;
                };
                let target = Port {
                    host: name.clone(),
                    number,
                };
                let transport = port.protocol().as_str();
                for label in srv_labels(port) {
                    let entry = Entry {
                        ports: vec![target.clone()],
                        ..Entry::default()
                    };
                    zones.add(zone, &format!("_{label}._{transport}.{name}"), entry);
                }
            }
        }
    }

    fn ports<'a>(&'a self, named: &'a ServiceDnsAssignment) -> Vec<&'a PortConfig> {
        let published = self
            .published(named)
            .into_iter()
            .flat_map(|published| &published.ports);
        let published = published.filter(|port| port.publish_mode() == PublishMode::Ingress);
        published.chain(&named.host_ports).collect()
    }

    fn published(&self, named: &ServiceDnsAssignment) -> Option<&PublishedServiceAssignment> {
        self.assignments.published.get(&named.service_id)
    }

    /// The addresses at which clients can currently reach the service.
    fn addresses(&self, named: &ServiceDnsAssignment) -> Vec<IpAddr> {
        let nodes = self.live_nodes().filter(|node| named.nodes.contains(&node.index));
        let mut nodes: Vec<&PeerAssignment> = nodes.collect();
        if nodes.is_empty() {
            let silent = self
                .assignments
                .peers
                .values()
                .filter(|node| self.silent.contains(&node.index));
            nodes.extend(silent.filter(|node| node.ready && named.nodes.contains(&node.index)));
        }
        let published = self.published(named);
        let has_v6 = published.is_none_or(|published| published.has_ipv6);
        let on_nodes = || {
            nodes
                .iter()
                .flat_map(|node| self.node_addresses(node, has_v6))
                .collect()
        };
        match published {
            _ if nodes.is_empty() => Vec::new(),
            // A host-mode port is open only on the nodes that run a task.
            _ if !named.host_ports.is_empty() => on_nodes(),
            None => Vec::new(),
            Some(published) => match published.floating_ip {
                Some(address) => vec![address.ip()],
                None if published.mode() == IngressMode::Local => on_nodes(),
                None => self.mesh_addresses(has_v6),
            },
        }
    }

    /// The addresses on which all published ports are reachable. Floating IPs are preferred, because they
    /// keep working when a node dies. The nodes' own addresses are used only for an address family that has
    /// no floating IP.
    fn mesh_addresses(&self, has_v6: bool) -> Vec<IpAddr> {
        let shared: Vec<IpAddr> = shared_addresses(self.assignments)
            .filter(|address| has_v6 || address.is_ipv4())
            .collect();
        let nodes = self
            .live_nodes()
            .flat_map(|node| self.node_addresses(node, has_v6));
        let is_missing =
            |address: &IpAddr| !shared.iter().any(|shared| shared.is_ipv4() == address.is_ipv4());
        let nodes: Vec<IpAddr> = nodes.filter(is_missing).collect();
        shared.into_iter().chain(nodes).collect()
    }

    fn live_nodes(&self) -> impl Iterator<Item = &PeerAssignment> {
        let is_alive = |index| index == self.self_index || self.alive.get(&index).copied().unwrap_or(true);
        let nodes = self.assignments.peers.values();
        nodes.filter(move |node| node.ready && is_alive(node.index))
    }

    /// Returns the addresses at which clients reach a node: those that a node label configures, or else the
    /// node's data path address. Nodes do not know each other's IPv6 addresses, so each node adds only its
    /// own.
    fn node_addresses(&self, node: &PeerAssignment, has_v6: bool) -> Vec<IpAddr> {
        let labelled = node.client_addresses.iter().map(|address| address.ip());
        let mut addresses: Vec<IpAddr> = labelled.collect();
        if addresses.is_empty() {
            addresses.extend(parse_ip(&node.underlay));
            if node.index == self.self_index {
                addresses.extend(self.local_addresses.iter().filter(|address| address.is_ipv6()));
            }
        }
        addresses.retain(|address| has_v6 || address.is_ipv4());
        addresses
    }
}

/// Floating IPs that are not dedicated to one service.
pub fn shared_addresses(assignments: &Assignments) -> impl Iterator<Item = IpAddr> {
    let shared = assignments
        .floating_ips
        .values()
        .filter(|floating_ip| !floating_ip.dedicated);
    shared.map(|floating_ip| floating_ip.address.ip())
}

/// Returns the names for the `_service` part of a port's SRV records: the container's port number and the
/// port's name. A TCP port that has no name and is not well known gets the name `http`.
fn srv_labels(port: &PortConfig) -> Vec<String> {
    let well_known = WELL_KNOWN_PORTS
        .iter()
        .find(|(number, _)| *number == port.target_port);
    let name = match well_known {
        _ if !port.name.is_empty() => port.name.to_ascii_lowercase(),
        Some((_, name)) => name.to_string(),
        None if port.protocol() == Protocol::Tcp => "http".to_string(),
        None => String::new(),
    };
    let labels = [port.target_port.to_string(), name].into_iter();
    labels.filter(|label| !label.is_empty()).collect()
}

#[cfg(test)]
mod tests;
