//! Aggregates the packets that the eBPF programs report for `skep flows`, and resolves their addresses to
//! services, tasks and nodes. If a dropped packet's destination is unknown in the sender's network, it is
//! looked up in the other networks.

mod excerpt;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use skep_ebpf_loader::{DropReason, FlowSample, link_local_address};
use skep_model::ingress_ipv6::dual_stack;
use skep_model::policy::isolation;
use skep_model::{Assignments, Flow, FlowEnd, NetworkAssignment, PublishMode, Timestamp, parse_ip};

use super::dns_queries::DnsQueries;
use crate::core::constants::OFFLOAD_TEST_VNI;
use crate::core::endpoint::ConnectedEndpoint;
use crate::core::ports::protocol_of;
use crate::policy::core::dns_event::DnsEvent;
use crate::policy::core::violations::rule_label;

/// The maximum number of connections in one batch for `skep flows`. Packets of further connections are not
/// counted.
const MAX_FLOWS_PER_BATCH: usize = 8192;
/// The destination of router solicitations (RFC 4861).
const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
const ICMPV6: u8 = 58;

#[derive(Debug, Default)]
pub struct FlowAggregator {
    /// The packets and bytes since the last batch, by connection.
    samples: BTreeMap<FlowSample, (u64, u64)>,
    queries: DnsQueries,
}

impl FlowAggregator {
    pub fn add(&mut self, mut sample: FlowSample) {
        // Skips the ARP requests that containers send before they open a connection.
        if sample.endpoints.is_none() && sample.dropped.is_none() {
            return;
        }
        if sample.network == OFFLOAD_TEST_VNI {
            return;
        }
        // Each new container solicits routers. These drops are harmless, and would hide those that matter.
        if sample.protocol == ICMPV6 && sample.endpoints.is_some_and(|(_, to)| to.ip() == ALL_ROUTERS) {
            return;
        }
        let packets = take(&mut sample.packets);
        let bytes = take(&mut sample.bytes);
        if self.samples.len() >= MAX_FLOWS_PER_BATCH && !self.samples.contains_key(&sample) {
            return;
        }
        let sum = self.samples.entry(sample).or_default();
        sum.0 += packets;
        sum.1 += bytes;
    }

    pub fn add_dns(&mut self, event: DnsEvent) {
        self.queries.add(event);
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty() && self.queries.is_empty()
    }

    /// Gives earlier flows the names that their senders have resolved since. Returns the flows that changed.
    pub fn rename(&self, earlier: &mut [Flow]) -> Vec<Flow> {
        let mut changed = Vec::new();
        for flow in earlier {
            let before = flow.to.clone();
            self.queries.name_destination(flow);
            if flow.to != before {
                changed.push(flow.clone());
            }
        }
        changed
    }

    /// Returns the totals as flows with names, and resets them.
    pub fn take_flows(
        &mut self,
        assignments: &Assignments,
        locals: &BTreeMap<String, ConnectedEndpoint>,
        at: Timestamp,
    ) -> Vec<Flow> {
        let names = NameIndex::new(assignments, locals);
        let self_index = assignments.swarm.as_ref().map_or(0, |swarm| swarm.self_index);
        let node = names.node(self_index);
        let flow = |(sample, (packets, bytes)): (FlowSample, (u64, u64))| Flow {
            at,
            node: node.clone(),
            packets,
            bytes,
            ..names.flow(&sample)
        };
        let mut flows: Vec<Flow> = take(&mut self.samples).into_iter().map(flow).collect();
        // Take the queries first, because they name the destinations of the packets.
        let queries = self.queries.take_flows(
            |address| names.local_container(address),
            |network, address| names.service_in(network, address),
        );
        let swarm_addresses = swarm_addresses(assignments);
        for flow in &mut flows {
            flow.to.is_swarm_address = swarm_addresses.contains(&flow.to.address);
            self.queries.name_destination(flow);
        }
        flows.extend(queries.into_iter().map(|query| Flow {
            at,
            node: node.clone(),
            ..query
        }));
        flows
    }
}

/// The service, task and node that an address belongs to.
#[derive(Clone, Debug, Default)]
struct AddressOwner {
    service: String,
    task: String,
    node: String,
}

struct NameIndex<'a> {
    /// The networks, by VNI.
    networks: BTreeMap<u32, &'a NetworkAssignment>,
    /// The owner of each address, by network id and address.
    owners: BTreeMap<(&'a str, IpAddr), AddressOwner>,
    /// The service name of each published port, by protocol and port number.
    published: BTreeMap<(u8, u16), &'a str>,
    /// The host names, by node index.
    nodes: BTreeMap<u32, &'a str>,
    node_addresses: BTreeMap<IpAddr, &'a str>,
    /// The address and VNI of each local container endpoint, by interface index.
    interfaces: BTreeMap<u32, (IpAddr, u32)>,
}

impl<'a> NameIndex<'a> {
    fn new(assignments: &'a Assignments, locals: &BTreeMap<String, ConnectedEndpoint>) -> Self {
        let peers = assignments.peers.values();
        let mut names = Self {
            networks: assignments
                .networks
                .values()
                .map(|entry| (entry.vni, entry))
                .collect(),
            owners: BTreeMap::new(),
            published: services_by_port(assignments),
            nodes: peers
                .clone()
                .map(|entry| (entry.index, entry.hostname.as_str()))
                .collect(),
            node_addresses: peers
                .filter_map(|entry| Some((parse_ip(&entry.underlay)?, entry.hostname.as_str())))
                .collect(),
            interfaces: locals
                .values()
                .map(|entry| (entry.ifindex, (entry.address.into(), entry.vni)))
                .collect(),
        };
        names.add_services(assignments);
        names.add_local_tasks(assignments);
        names.add_endpoints(assignments);
        names.add_link_local_addresses();
        names
    }

    fn node(&self, index: u32) -> String {
        self.nodes
            .get(&index)
            .map_or_else(String::new, ToString::to_string)
    }

    fn published_service(&self, protocol: u8, port: u16) -> String {
        let service = self.published.get(&(protocol, port));
        service.map_or_else(String::new, ToString::to_string)
    }

    fn add_services(&mut self, assignments: &'a Assignments) {
        for service in assignments.services.values() {
            for vip in &service.vips {
                let owner = AddressOwner {
                    service: service.name.clone(),
                    ..AddressOwner::default()
                };
                self.owners.insert((&service.network_id, vip.ip()), owner);
            }
        }
    }

    /// Adds the addresses of the tasks on this node. `assignments.endpoints` does not list a task that is
    /// still starting.
    fn add_local_tasks(&mut self, assignments: &'a Assignments) {
        let Some(swarm) = &assignments.swarm else { return };
        for task in assignments.tasks.values() {
            let owner = AddressOwner {
                service: task.service.name.clone(),
                task: format!(
                    "{}.{}",
                    task.service.name,
                    task.slot_or_node_id(&swarm.self_node_id)
                ),
                node: self.node(swarm.self_index),
            };
            for network in &task.networks {
                for address in dual_stack(&network.addresses) {
                    self.owners
                        .insert((&network.network_id, address.ip()), owner.clone());
                }
            }
        }
    }

    fn add_endpoints(&mut self, assignments: &'a Assignments) {
        let services = assignments.services.values();
        let mut services: BTreeMap<&str, &str> = services
            .map(|service| (service.service_id.as_str(), service.name.as_str()))
            .collect();
        let published = assignments.published.values();
        services.extend(published.map(|entry| (entry.service_id.as_str(), entry.service_name.as_str())));
        for endpoint in assignments.endpoints.values() {
            let name = endpoint.names.first().map_or("", String::as_str);
            let ending = format!(".{}", endpoint.id);
            let task = name.strip_suffix(&ending).unwrap_or(name);
            let service = services.get(endpoint.service_id.as_str());
            let owner = AddressOwner {
                service: service.map_or_else(String::new, ToString::to_string),
                task: task.to_string(),
                node: self.node(endpoint.node_index),
            };
            for address in &endpoint.addresses {
                self.owners
                    .insert((&endpoint.network_id, address.ip()), owner.clone());
            }
        }
    }

    /// Gives the IPv6 link-local address of each local endpoint the owner of the endpoint's IPv4 address.
    fn add_link_local_addresses(&mut self) {
        for (address, vni) in self.interfaces.values() {
            if let IpAddr::V4(ipv4) = *address
                && let Some(network) = self.networks.get(vni).copied()
                && let Some(owner) = self.owners.get(&(network.network_id.as_str(), *address)).cloned()
            {
                let link_local = IpAddr::V6(link_local_address(ipv4));
                self.owners
                    .insert((network.network_id.as_str(), link_local), owner);
            }
        }
    }

    fn flow(&self, sample: &FlowSample) -> Flow {
        let (local_address, vni) = match self.interfaces.get(&sample.ifindex) {
            Some((address, vni)) => (Some(*address), *vni),
            None => (None, 0),
        };
        let vni = if sample.network == 0 { vni } else { sample.network };
        let network = self.networks.get(&vni).copied();
        let (from, mut to) = match sample.endpoints {
            Some((source, destination)) => {
                let from = self.sender(network, source, sample.entry);
                let to = self.receiver(network, sample, destination, from.task.is_empty());
                // A packet that refuses a connection travels from the server to the client. Swap its source
                // and destination, so that it is shown as the client's connection attempt.
                if sample.refuses { (to, from) } else { (from, to) }
            }
            // The packet's headers were not read, but its interface shows who sent it.
            None => {
                let from =
                    local_address.map(|local_address| self.flow_end(network, (local_address, 0).into()));
                (from.unwrap_or_default(), FlowEnd::default())
            }
        };
        let violated = sample.dropped.or(sample.audited);
        if violated == Some(DropReason::RestrictedPort) {
            to.service = self.published_service(sample.protocol, to.port);
        }
        let is_reply = sample.is_reply.filter(|_| !sample.refuses);
        let (client, server) = if is_reply == Some(true) {
            (&to, &from)
        } else {
            (&from, &to)
        };
        Flow {
            rule: violated
                .map(|reason| rule_text(reason, client, server, network))
                .unwrap_or_default(),
            opens: sample.opens,
            is_reply,
            from,
            to,
            protocol: protocol_label(sample.protocol),
            network: network
                .filter(|network| !network.ingress)
                .map_or_else(String::new, |network| network.name.clone()),
            dropped: sample
                .dropped
                .map_or_else(String::new, |reason| reason.name().to_string()),
            refused: sample.refuses,
            ..Flow::default()
        }
    }

    fn local_container(&self, address: IpAddr) -> FlowEnd {
        let interface = self.interfaces.values().find(|(own, _)| *own == address);
        let network = interface.and_then(|(_, vni)| self.networks.get(vni));
        self.flow_end(network.copied(), (address, 0).into())
    }

    /// The service that has this address in the network with the name `network`.
    fn service_in(&self, network: &str, address: IpAddr) -> String {
        let network = self.networks.values().find(|entry| entry.name == network);
        self.flow_end(network.copied(), (address, 0).into()).service
    }

    fn sender(&self, network: Option<&NetworkAssignment>, source: SocketAddr, entry: u32) -> FlowEnd {
        let mut from = self.flow_end(network, source);
        // If the source address is link-local, a process on the node is connecting to a published port. Show
        // the node as the sender.
        if from.node.is_empty() && matches!(source.ip(), IpAddr::V4(address) if address.is_link_local()) {
            from.node = self.node(entry);
        }
        from
    }

    /// Resolves a packet's destination to a service, task and node. `is_client` means that the sender is not
    /// a container on the network.
    fn receiver(
        &self,
        network: Option<&NetworkAssignment>,
        sample: &FlowSample,
        dialed: SocketAddr,
        is_client: bool,
    ) -> FlowEnd {
        let mut to = self.flow_end(network, dialed);
        if sample.dropped.is_some()
            && to.service.is_empty()
            && to.task.is_empty()
            && let Some(owner) = self.find_in_any_network(dialed.ip())
        {
            to.service.clone_from(&owner.service);
            to.task.clone_from(&owner.task);
            to.node.clone_from(&owner.node);
        }
        if to.service.is_empty() && is_client {
            to.service = self.published_service(sample.protocol, dialed.port());
        }
        let Some(task) = sample.task else { return to };
        let mut chosen = self.flow_end(network, task);
        if chosen.service.is_empty() {
            chosen.service = to.service;
        }
        chosen
    }

    /// Searches all networks for the owner of an address, and returns the owner if there is exactly one. This
    /// is needed because a dropped packet may be addressed to a container that shares no network with the
    /// sender.
    fn find_in_any_network(&self, address: IpAddr) -> Option<&AddressOwner> {
        let networks = self.networks.values();
        let mut found =
            networks.filter_map(|network| self.owners.get(&(network.network_id.as_str(), address)));
        found.next().filter(|_| found.next().is_none())
    }

    fn flow_end(&self, network: Option<&NetworkAssignment>, at: SocketAddr) -> FlowEnd {
        let found = network.and_then(|network| self.owners.get(&(network.network_id.as_str(), at.ip())));
        let mut owner = found.cloned().unwrap_or_default();
        if found.is_none() {
            let node = self.node_addresses.get(&at.ip());
            owner.node = node.map_or_else(String::new, ToString::to_string);
        }
        FlowEnd {
            address: at.ip().to_string(),
            port: at.port(),
            service: owner.service,
            task: owner.task,
            node: owner.node,
            ..FlowEnd::default()
        }
    }
}

/// Returns the name of the policy rule behind a drop reason, such as `skep.network.from of db`. Empty if no
/// rule causes that reason.
fn rule_text(
    reason: DropReason,
    from: &FlowEnd,
    to: &FlowEnd,
    network: Option<&NetworkAssignment>,
) -> String {
    let Some(label) = rule_label(reason) else {
        return String::new();
    };
    let owner = match reason {
        // Isolation also closes the gateway on the client's other networks.
        DropReason::Isolated => network
            .filter(|network| isolation(&network.labels).is_some())
            .map_or("", |network| &network.name),
        DropReason::EgressRule => &from.service,
        DropReason::UnconfirmedAddress => &to.node,
        _ => &to.service,
    };
    if owner.is_empty() {
        label.to_string()
    } else {
        format!("{label} of {owner}")
    }
}

/// The floating IPs and the addresses of all nodes, as text.
fn swarm_addresses(assignments: &Assignments) -> BTreeSet<String> {
    let peers = assignments.peers.values();
    let underlay = peers.clone().filter_map(|peer| parse_ip(&peer.underlay));
    let further = peers.flat_map(|peer| peer.client_addresses.iter().chain(&peer.other_addresses));
    let floating = assignments.floating_ips.values().map(|entry| entry.address.ip());
    let all = underlay
        .chain(further.map(|address| address.ip()))
        .chain(floating);
    all.map(|address| address.to_string()).collect()
}

fn services_by_port(assignments: &Assignments) -> BTreeMap<(u8, u16), &str> {
    let mut found = BTreeMap::new();
    for service in assignments.published.values() {
        let ports = service.ports.iter();
        for port in ports.filter(|port| port.publish_mode == PublishMode::Ingress) {
            if let (Some(protocol), Ok(number)) =
                (protocol_of(port.protocol), u16::try_from(port.published_port))
            {
                found.insert((protocol.number(), number), service.service_name.as_str());
            }
        }
    }
    found
}

fn protocol_label(number: u8) -> String {
    match number {
        0 => String::new(),
        1 | ICMPV6 => "icmp".to_string(),
        6 => "tcp".to_string(),
        17 => "udp".to_string(),
        number => number.to_string(),
    }
}

#[cfg(test)]
mod tests;
