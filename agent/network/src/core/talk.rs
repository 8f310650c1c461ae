//! Aggregates the packets that the eBPF programs report for `skep flows`, and resolves their addresses to services, tasks and nodes. If a dropped packet's destination is unknown in the sender's network, it is looked up in the other networks.

use std::collections::BTreeMap;
use std::mem::take;
use std::net::{IpAddr, SocketAddr};

use skep_ebpf_loader::FlowSample;
use skep_model::{Flow, FlowEnd, Items, NetworkItem, PublishMode, Timestamp, ip_of};
use skep_orchestrator::network::ingress_ipv6::dual_stack;

use crate::core::ports::protocol_of;
use crate::core::records::Local;

/// The maximum number of connections in one batch for `skep flows`. Packets of further connections are not counted.
const MOST: usize = 8192;

/// The packets and bytes since the last batch, by connection.
#[derive(Debug, Default)]
pub struct Sums(BTreeMap<FlowSample, (u64, u64)>);

impl Sums {
    pub fn add(&mut self, mut seen: FlowSample) {
        // Skips the ARP requests that containers send before they open a connection.
        if seen.ends.is_none() && seen.dropped.is_none() {
            return;
        }
        let (packets, bytes) = (take(&mut seen.packets), take(&mut seen.bytes));
        if self.0.len() >= MOST && !self.0.contains_key(&seen) {
            return;
        }
        let sum = self.0.entry(seen).or_default();
        sum.0 += packets;
        sum.1 += bytes;
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the totals as flows with names, and resets them.
    pub fn flows(&mut self, items: &Items, locals: &BTreeMap<String, Local>, at: Timestamp) -> Vec<Flow> {
        let names = Names::new(items, locals);
        let own = items.swarm.as_ref().map_or(0, |swarm| swarm.self_index);
        let node = names.node(own);
        let flow = |(seen, (packets, bytes)): (FlowSample, (u64, u64))| Flow {
            at,
            node: node.clone(),
            packets,
            bytes,
            ..names.flow(&seen)
        };
        take(&mut self.0).into_iter().map(flow).collect()
    }
}

/// The service, task and node that an address belongs to.
#[derive(Clone, Debug, Default)]
struct Who {
    service: String,
    task: String,
    node: String,
}

struct Names<'a> {
    /// The networks, by VNI.
    networks: BTreeMap<u32, &'a NetworkItem>,
    /// The owner of each address, by network id and address.
    known: BTreeMap<(&'a str, IpAddr), Who>,
    /// The service name of each published port, by protocol and port number.
    published: BTreeMap<(u8, u16), &'a str>,
    /// The host names, by node index.
    nodes: BTreeMap<u32, &'a str>,
    node_addresses: BTreeMap<IpAddr, &'a str>,
    /// The address and VNI of each local container endpoint, by interface index.
    interfaces: BTreeMap<u32, (IpAddr, u32)>,
}

impl<'a> Names<'a> {
    fn new(items: &'a Items, locals: &BTreeMap<String, Local>) -> Self {
        let peers = items.peers.values();
        let mut names = Self {
            networks: items.networks.values().map(|one| (one.vni, one)).collect(),
            known: BTreeMap::new(),
            published: published(items),
            nodes: peers
                .clone()
                .map(|one| (one.index, one.hostname.as_str()))
                .collect(),
            node_addresses: peers
                .filter_map(|one| Some((ip_of(&one.underlay)?, one.hostname.as_str())))
                .collect(),
            interfaces: locals
                .values()
                .map(|one| (one.ifindex, (one.address.into(), one.vni)))
                .collect(),
        };
        names.add_services(items);
        names.add_own_tasks(items);
        names.add_endpoints(items);
        names
    }

    fn node(&self, index: u32) -> String {
        self.nodes
            .get(&index)
            .map_or_else(String::new, ToString::to_string)
    }

    fn add_services(&mut self, items: &'a Items) {
        for service in items.services.values() {
            for vip in &service.vips {
                let who = Who {
                    service: service.name.clone(),
                    ..Who::default()
                };
                self.known.insert((&service.network_id, vip.ip()), who);
            }
        }
    }

    /// Adds the addresses of this node's own tasks. `items.endpoints` does not list a task that is still starting.
    fn add_own_tasks(&mut self, items: &'a Items) {
        let Some(swarm) = &items.swarm else { return };
        for task in items.tasks.values() {
            let who = Who {
                service: task.service.name.clone(),
                task: format!("{}.{}", task.service.name, task.place(&swarm.self_node_id)),
                node: self.node(swarm.self_index),
            };
            for network in &task.networks {
                for address in dual_stack(&network.addresses) {
                    self.known
                        .insert((&network.network_id, address.ip()), who.clone());
                }
            }
        }
    }

    fn add_endpoints(&mut self, items: &'a Items) {
        let services = items.services.values();
        let mut services: BTreeMap<&str, &str> = services
            .map(|one| (one.service_id.as_str(), one.name.as_str()))
            .collect();
        let published = items.published.values();
        services.extend(published.map(|one| (one.service_id.as_str(), one.service_name.as_str())));
        for endpoint in items.endpoints.values() {
            let name = endpoint.names.first().map_or("", String::as_str);
            let ending = format!(".{}", endpoint.id);
            let task = name.strip_suffix(&ending).unwrap_or(name);
            let service = services.get(endpoint.service_id.as_str());
            let who = Who {
                service: service.map_or_else(String::new, ToString::to_string),
                task: task.to_string(),
                node: self.node(endpoint.node_index),
            };
            for address in &endpoint.addresses {
                self.known
                    .insert((&endpoint.network_id, address.ip()), who.clone());
            }
        }
    }

    fn flow(&self, seen: &FlowSample) -> Flow {
        let (own, vni) = match self.interfaces.get(&seen.ifindex) {
            Some((address, vni)) => (Some(*address), *vni),
            None => (None, 0),
        };
        let vni = if seen.network == 0 { vni } else { seen.network };
        let network = self.networks.get(&vni).copied();
        let (from, to) = match seen.ends {
            Some((source, destination)) => {
                let from = self.sender(network, source, seen.entry);
                let to = self.receiver(network, seen, destination, from.task.is_empty());
                // A refusal is shown as the connection attempt that was refused, so the refusal's source and destination are swapped.
                if seen.refuses { (to, from) } else { (from, to) }
            }
            // The packet's headers were not read, but its interface shows who sent it.
            None => {
                let from = own.map(|own| self.end(network, (own, 0).into()));
                (from.unwrap_or_default(), FlowEnd::default())
            }
        };
        Flow {
            from,
            to,
            protocol: protocol(seen.protocol),
            network: network
                .filter(|network| !network.ingress)
                .map_or_else(String::new, |network| network.name.clone()),
            dropped: seen
                .dropped
                .map_or_else(String::new, |reason| format!("{reason:?}")),
            refused: seen.refuses,
            ..Flow::default()
        }
    }

    fn sender(&self, network: Option<&NetworkItem>, source: SocketAddr, entry: u32) -> FlowEnd {
        let mut from = self.end(network, source);
        // A link-local source address means that the node's own process connects to a published port, so the node is the sender.
        if from.node.is_empty() && matches!(source.ip(), IpAddr::V4(address) if address.is_link_local()) {
            from.node = self.node(entry);
        }
        from
    }

    /// Names the destination of a packet. `is_client` means that the sender is not a container on the network.
    fn receiver(
        &self,
        network: Option<&NetworkItem>,
        seen: &FlowSample,
        dialed: SocketAddr,
        is_client: bool,
    ) -> FlowEnd {
        let mut to = self.end(network, dialed);
        if seen.dropped.is_some()
            && to.service.is_empty()
            && to.task.is_empty()
            && let Some(who) = self.elsewhere(dialed.ip())
        {
            to.service.clone_from(&who.service);
            to.task.clone_from(&who.task);
            to.node.clone_from(&who.node);
        }
        if to.service.is_empty() && is_client {
            let service = self.published.get(&(seen.protocol, dialed.port()));
            to.service = service.map_or_else(String::new, ToString::to_string);
        }
        match seen.task {
            Some(task) => {
                let chosen = self.end(network, task);
                let service = if chosen.service.is_empty() {
                    to.service
                } else {
                    chosen.service
                };
                FlowEnd { service, ..chosen }
            }
            None => to,
        }
    }

    /// Searches all networks for the owner of an address, and returns the owner if there is exactly one. This is needed because a
    /// dropped packet may be addressed to a container that shares no network with the sender.
    fn elsewhere(&self, address: IpAddr) -> Option<&Who> {
        let networks = self.networks.values();
        let mut found = networks.filter_map(|one| self.known.get(&(one.network_id.as_str(), address)));
        found.next().filter(|_| found.next().is_none())
    }

    fn end(&self, network: Option<&NetworkItem>, at: SocketAddr) -> FlowEnd {
        let known = network.and_then(|network| self.known.get(&(network.network_id.as_str(), at.ip())));
        let mut who = known.cloned().unwrap_or_default();
        if known.is_none() {
            let node = self.node_addresses.get(&at.ip());
            who.node = node.map_or_else(String::new, ToString::to_string);
        }
        FlowEnd {
            address: at.ip().to_string(),
            port: at.port(),
            service: who.service,
            task: who.task,
            node: who.node,
        }
    }
}

fn published(items: &Items) -> BTreeMap<(u8, u16), &str> {
    let mut found = BTreeMap::new();
    for service in items.published.values() {
        let ports = service.ports.iter();
        for port in ports.filter(|port| port.publish_mode == PublishMode::Ingress as i32) {
            if let (Some(protocol), Ok(number)) =
                (protocol_of(port.protocol), u16::try_from(port.published_port))
            {
                found.insert((protocol.number(), number), service.service_name.as_str());
            }
        }
    }
    found
}

fn protocol(number: u8) -> String {
    match number {
        0 => String::new(),
        1 | 58 => "icmp".to_string(),
        6 => "tcp".to_string(),
        17 => "udp".to_string(),
        number => number.to_string(),
    }
}

#[cfg(test)]
mod tests;
