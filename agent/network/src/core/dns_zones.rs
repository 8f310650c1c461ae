//! Builds the DNS zones for clients outside the swarm. A zone has the gateway's host names, SRV records, and the services that publish
//! ports. `dns/src/catalog/zone.rs` answers the queries. `core/names.rs` has the names for containers.
//!
//! A name resolves only to reachable addresses: the service's floating IP if it has one, or else the nodes that are alive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_dns::zones::{Entry, Port, SERVER, Zones};
use skep_model::{
    Address, IngressMode, Items, NamedItem, PeerItem, PortConfig, Protocol, PublishMode, PublishedItem, ip_of,
};

/// The inputs from which the zones are built.
pub struct Scene<'a> {
    pub items: &'a Items,
    /// By node index: `false` while the node fails its probes. Nodes without an entry count as alive.
    pub alive: &'a BTreeMap<u32, bool>,
    /// Nodes that fail their probes, but whose kernel still responds. Their tasks are used only if a service has no others.
    pub silent: &'a BTreeSet<u32>,
    pub self_index: u32,
    /// This node's own addresses for clients.
    pub own: &'a [IpAddr],
    /// The host names that the gateway has routers for, in lower case.
    pub hosts: &'a BTreeSet<String>,
}

/// IANA service names of well-known ports, as used in SRV records.
const KNOWN: &[(u32, &str)] = &[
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

pub fn zones(scene: &Scene<'_>) -> Zones {
    let mut zones = Zones::default();
    for zone in scene.items.zones.keys() {
        zones.add_zone(zone);
        let servers = scene.everywhere(true);
        zones.add(zone, SERVER, of_addresses(servers));
        for named in scene.items.named.values() {
            scene.add_service(&mut zones, zone, named);
        }
        let mut gateways = scene.items.named.values().filter(|named| named.is_gateway);
        let gateway = gateways
            .next()
            .map(|gateway| scene.addresses(gateway))
            .unwrap_or_default();
        for host in scene.hosts {
            if let Some(name) = name_in(host, zone) {
                zones.add(zone, name, of_addresses(gateway.clone()));
            }
        }
    }
    zones
}

/// The part of `host` before the zone's name; empty for the zone itself.
fn name_in<'a>(host: &'a str, zone: &str) -> Option<&'a str> {
    let front = host.strip_suffix(zone)?;
    if front.is_empty() {
        Some(front)
    } else {
        front.strip_suffix('.')
    }
}

fn of_addresses(addresses: Vec<IpAddr>) -> Entry {
    Entry {
        addresses,
        ports: Vec::new(),
    }
}

impl Scene<'_> {
    fn add_service(&self, zones: &mut Zones, zone: &str, named: &NamedItem) {
        let ports = self.ports(named);
        if ports.is_empty() {
            return;
        }
        for name in &named.names {
            let name = name.to_ascii_lowercase();
            // If a router has this host name, the name leads to the gateway.
            if !self.hosts.contains(&format!("{name}.{zone}")) {
                zones.add(zone, &name, of_addresses(self.addresses(named)));
            }
            for port in &ports {
                let Ok(number) = u16::try_from(port.published_port) else {
                    continue;
                };
                let target = Port {
                    host: name.clone(),
                    number,
                };
                for (word, transport) in words(port) {
                    let entry = Entry {
                        ports: vec![target.clone()],
                        ..Entry::default()
                    };
                    zones.add(zone, &format!("_{word}._{transport}.{name}"), entry);
                }
            }
        }
    }

    fn ports<'a>(&'a self, named: &'a NamedItem) -> Vec<&'a PortConfig> {
        let published = self
            .published(named)
            .into_iter()
            .flat_map(|published| &published.ports);
        let published = published.filter(|port| port.publish_mode() == PublishMode::Ingress);
        published.chain(&named.host_ports).collect()
    }

    fn published(&self, named: &NamedItem) -> Option<&PublishedItem> {
        self.items.published.get(&named.service_id)
    }

    /// The addresses at which clients can currently reach the service.
    fn addresses(&self, named: &NamedItem) -> Vec<IpAddr> {
        let nodes = self.living().filter(|node| named.nodes.contains(&node.index));
        let mut nodes: Vec<&PeerItem> = nodes.collect();
        if nodes.is_empty() {
            let silent = self
                .items
                .peers
                .values()
                .filter(|node| self.silent.contains(&node.index));
            nodes.extend(silent.filter(|node| node.ready && named.nodes.contains(&node.index)));
        }
        let published = self.published(named);
        let has_v6 = published.is_none_or(|published| published.has_ipv6);
        let on_nodes = || nodes.iter().flat_map(|node| self.of_node(node, has_v6)).collect();
        match published {
            _ if nodes.is_empty() => Vec::new(),
            // A host-mode port is open only on the nodes that run a task.
            _ if !named.host_ports.is_empty() => on_nodes(),
            None => Vec::new(),
            Some(published) => match published.ingress_address {
                Some(address) => vec![address.ip()],
                None if published.mode() == IngressMode::Local => on_nodes(),
                None => self.everywhere(has_v6),
            },
        }
    }

    /// The addresses on which all published ports answer. Ingress addresses outlive nodes, so the nodes' own addresses are used only
    /// for an address family that has no ingress address.
    fn everywhere(&self, has_v6: bool) -> Vec<IpAddr> {
        let shared: Vec<IpAddr> = shared(self.items)
            .filter(|address| has_v6 || address.is_ipv4())
            .collect();
        let nodes = self.living().flat_map(|node| self.of_node(node, has_v6));
        let is_missing =
            |address: &IpAddr| !shared.iter().any(|shared| shared.is_ipv4() == address.is_ipv4());
        let nodes: Vec<IpAddr> = nodes.filter(is_missing).collect();
        shared.into_iter().chain(nodes).collect()
    }

    fn living(&self) -> impl Iterator<Item = &PeerItem> {
        let is_alive = |index| index == self.self_index || self.alive.get(&index).copied().unwrap_or(true);
        let nodes = self.items.peers.values();
        nodes.filter(move |node| node.ready && is_alive(node.index))
    }

    /// A node's addresses for clients: those in its label, else its data path address. A node knows only its own IPv6 addresses, so
    /// each node answers with its own.
    fn of_node(&self, node: &PeerItem, has_v6: bool) -> Vec<IpAddr> {
        let labelled = node.client_addresses.iter().map(|address| address.ip());
        let mut addresses: Vec<IpAddr> = labelled.collect();
        if addresses.is_empty() {
            addresses.extend(ip_of(&node.underlay));
            if node.index == self.self_index {
                addresses.extend(self.own.iter().filter(|address| address.is_ipv6()));
            }
        }
        addresses.retain(|address| has_v6 || address.is_ipv4());
        addresses
    }
}

/// Ingress addresses that are not dedicated to one service.
pub fn shared(items: &Items) -> impl Iterator<Item = IpAddr> {
    let shared = items
        .ingress_addresses
        .values()
        .filter(|address| !address.dedicated);
    shared.map(|address| Address::ip(address.address))
}

/// The labels for a port in the name of an SRV record, with the transport: the number of the container's port, and the port's name. A
/// TCP port without a name counts as HTTP.
fn words(port: &PortConfig) -> Vec<(String, &'static str)> {
    let transport = match port.protocol() {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
        Protocol::Sctp => "sctp",
    };
    let known = KNOWN.iter().find(|(number, _)| *number == port.target_port);
    let name = match known {
        _ if !port.name.is_empty() => port.name.to_ascii_lowercase(),
        Some((_, name)) => name.to_string(),
        None if transport == "tcp" => "http".to_string(),
        None => String::new(),
    };
    let words = [port.target_port.to_string(), name].into_iter();
    words
        .filter(|word| !word.is_empty())
        .map(|word| (word, transport))
        .collect()
}

#[cfg(test)]
mod tests;
