//! Decides which tasks get connections to a service's VIP or published port, taking `skep.ingress.mode` into
//! account. Builds the data plane's tables from that decision. Ended and unreachable tasks get no
//! connections. Also reports networks and ports that this node cannot serve ("has no subnet").
//!
//! A VIP is in the tables even if it has no backends, so that connections to it are refused at once. A
//! backend is a task that runs, is not draining, and is on a live node. A task on this node must also be
//! connected to its network. A service without backends falls back on its tasks on *silent* nodes: nodes
//! whose agent is down but whose kernel still responds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use skep_ebpf_loader::{
    EndpointEntry, LocalEndpoint, NetworkEntry, NodeEntry, PublishedEntry, PublishedTask, ServiceEntry,
    Tables, UplinkEntry, published,
};
use skep_model::{
    Address, Assignments, EndpointAssignment, IngressMode, IpamConfig, MTU_OPTION, NetworkAssignment,
    NetworkId, PortConfig, PublishMode, PublishedServiceAssignment, TaskState, ingress_ipv6, parse_ip, v4,
    v6,
};

use crate::access::core::{allow_lists, deny_list};
use crate::core::constants::RESOLVER;
use crate::core::name_hash::hash64;
use crate::core::ports::{Port, protocol_of};
use crate::driver::core::records::ConnectedEndpoint;
use crate::encryption::core::tunnel::{encrypted_mtu, is_mesh_encrypted};
use crate::floating_ip::core::placement::{self, Placements};
use crate::links::core::interfaces::network_mtu;
use crate::overlay::core::router_containers;
use crate::peers::core::peer_addresses;
use crate::policy::core::rules;

#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub assignments: &'a Assignments,
    /// Whether each node is alive according to the probes, by node index. Nodes without an entry count as
    /// alive.
    pub alive: &'a BTreeMap<u32, bool>,
    /// Nodes whose agent does not respond to probes, but whose kernel still does.
    pub silent: &'a BTreeSet<u32>,
    /// The connected container endpoints on this node, by the Engine's endpoint id.
    pub locals: &'a BTreeMap<String, ConnectedEndpoint>,
    pub uplinks: &'a [UplinkEntry],
    /// Ports that another process on this node has bound. The data plane does not serve these ports.
    pub occupied_ports: &'a BTreeSet<Port>,
    /// The hashes of the tasks that each node reports as ended, by node index. `assignments` may still list
    /// these tasks.
    pub withdrawn: &'a BTreeMap<u32, BTreeSet<u64>>,
    /// For each floating IP, this node's interface for that address.
    pub floating_ip_interfaces: &'a Placements,
    /// Each node's addresses inside the tunnel of encrypted networks, by node index. Packets are sent to the
    /// last address.
    pub tunnel_addresses: &'a BTreeMap<u32, Vec<Ipv4Addr>>,
    pub self_index: u32,
    /// The size in bytes of the largest IP packet that a container may send.
    pub mtu: u32,
}

impl Inputs<'_> {
    fn is_alive(&self, node: u32) -> bool {
        node == self.self_index || self.alive.get(&node).copied().unwrap_or(true)
    }

    fn is_withdrawn(&self, node: u32, task_id: &str) -> bool {
        let hashes = self.withdrawn.get(&node);
        hashes.is_some_and(|hashes| hashes.contains(&task_hash(task_id)))
    }

    /// Whether the endpoint can currently accept connections, as far as this node knows.
    fn is_reachable(&self, endpoint: &EndpointAssignment) -> bool {
        if self.is_withdrawn(endpoint.node_index, &endpoint.id) {
            return false;
        }
        if endpoint.node_index != self.self_index {
            return self.is_alive(endpoint.node_index);
        }
        let address = v4(&endpoint.addresses);
        self.locals
            .values()
            .any(|local| local.network_id == endpoint.network_id && Some(local.address) == address)
    }

    /// Returns a predicate that accepts the endpoints that get new connections. Normally only reachable
    /// endpoints qualify. If a service has no reachable endpoint on a network, its endpoints on nodes whose
    /// agent is down also qualify.
    fn backend_filter(&self) -> impl Fn(&EndpointAssignment) -> bool {
        let is_preferred = |endpoint: &EndpointAssignment| !endpoint.draining && self.is_reachable(endpoint);
        // `served` lists the services that have a reachable endpoint. It is filled only while some node's
        // agent is down.
        let endpoints = self.assignments.endpoints.values();
        let preferred = endpoints.filter(|endpoint| !self.silent.is_empty() && is_preferred(endpoint));
        let served: BTreeSet<(&str, &str)> = preferred
            .filter(|endpoint| !endpoint.service_id.is_empty())
            .map(|endpoint| (endpoint.network_id.as_str(), endpoint.service_id.as_str()))
            .collect();
        move |endpoint| {
            let is_fallback = self.silent.contains(&endpoint.node_index)
                && !endpoint.draining
                && !self.is_withdrawn(endpoint.node_index, &endpoint.id)
                && !served.contains(&(endpoint.network_id.as_str(), endpoint.service_id.as_str()));
            is_fallback || is_preferred(endpoint)
        }
    }
}

/// The data plane's tables, and a message for each network or port that had to be left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BuildOutput {
    pub tables: Tables,
    pub problems: Vec<String>,
}

pub fn build(inputs: &Inputs<'_>) -> BuildOutput {
    let mut built = BuildOutput::default();
    let networks = networks(inputs.assignments);
    for network in networks.values() {
        match network_entries(network, inputs.mtu) {
            Ok(entries) => built.tables.networks.extend(entries),
            Err(problem) => built.problems.push(problem),
        }
    }
    let derived = derived_ingress_entry(inputs, &built.tables.networks);
    built.tables.networks.extend(derived);
    built.tables.mesh_encrypted = is_mesh_encrypted(inputs.assignments);
    built.tables.metrics_port = metrics_port(inputs.assignments);
    built.tables.uplinks = inputs.uplinks.to_vec();
    built.tables.ingress = placement::entries(inputs.floating_ip_interfaces);
    built.tables.nodes = node_entries(inputs);
    let peers = inputs.assignments.peers.values();
    built.tables.node_addresses = peers.flat_map(|peer| peer.addresses()).collect();
    built.tables.endpoints = endpoint_entries(inputs, &networks);
    built.tables.routers = router_containers::entries(inputs.assignments, &mut built.problems);
    built.tables.policy = rules::compile(inputs.assignments, inputs.locals);
    built.tables.services = service_entries(inputs, &networks);
    for published in inputs.assignments.published.values() {
        add_published_ports(inputs, published, &mut built);
    }
    let key = |entry: &PublishedEntry| (entry.protocol, entry.published_port, entry.floating_ip);
    let in_mesh: BTreeSet<_> = built.tables.published.iter().map(key).collect();
    for entry in allow_lists::host_entries(inputs.assignments, &built.tables.ingress) {
        // While a port changes between host mode and ingress mode, the ingress entry takes precedence.
        if in_mesh.contains(&key(&entry)) {
            continue;
        }
        if entry.floating_ip.is_none_or(|address| address.is_ipv6()) {
            built.tables.published_v6.push(entry.clone());
        }
        built.tables.published.push(entry);
    }
    if !inputs.assignments.deny_list.is_empty() {
        deny_list::mark_ports(&mut built.tables);
    }
    built
}

/// Returns a copy of the assignments for DNS and the gateway. In the copy, endpoints that get no new
/// connections are marked as draining.
pub fn effective_assignments(inputs: &Inputs<'_>) -> Assignments {
    let mut assignments = inputs.assignments.clone();
    let is_chosen = inputs.backend_filter();
    for endpoint in assignments.endpoints.values_mut() {
        // Ignore whether the managers mark a standalone container on this node as draining. This node's own
        // state is more recent than theirs.
        if inputs.assignments.attachments.contains_key(endpoint.id.as_str()) {
            endpoint.draining = false;
        }
        endpoint.draining = !is_chosen(endpoint);
        endpoint.resolves_early = endpoint.resolves_early && inputs.is_reachable(endpoint);
    }
    for on_host in assignments
        .exposed
        .values_mut()
        .filter_map(|service| service.on_host.as_mut())
    {
        let tasks = &mut on_host.tasks;
        tasks.retain(|task| {
            inputs.is_alive(task.node_index) && !inputs.is_withdrawn(task.node_index, &task.task_id)
        });
    }
    assignments
}

/// Hashes a task's id. The hash decides which task gets a connection to a published port.
pub fn task_hash(task_id: &str) -> u64 {
    hash64(task_id)
}

/// The overlay networks by id. The data plane does not handle other networks.
pub fn networks(assignments: &Assignments) -> BTreeMap<&NetworkId, &NetworkAssignment> {
    let networks = assignments
        .networks
        .values()
        .filter(|network| !network.is_node_local());
    networks.map(|network| (&network.network_id, network)).collect()
}

/// Returns one data plane entry for each address family of the network.
fn network_entries(network: &NetworkAssignment, mtu: u32) -> Result<Vec<NetworkEntry>, String> {
    let (v6, v4): (Vec<&IpamConfig>, _) = network.ipam.iter().partition(|ipam| ipam.is_ipv6());
    if v4.is_empty() {
        return Err(format!("network {} has no subnet", network.name));
    }
    let families = [v4, v6].into_iter().filter(|subnets| !subnets.is_empty());
    families
        .map(|subnets| network_entry(network, &subnets, mtu))
        .collect()
}

/// Returns an IPv6 entry for an ingress network that has no IPv6 subnet of its own. The entry is needed only
/// if a local container on that network has an IPv6 address derived from its IPv4 address.
fn derived_ingress_entry(inputs: &Inputs<'_>, entries: &[NetworkEntry]) -> Option<NetworkEntry> {
    let mut locals = inputs.locals.values();
    let local = locals.find(|local| local.address_v6 == Some(ingress_ipv6::derive(local.address)))?;
    let ipv4 = entries
        .iter()
        .find(|entry| entry.ingress && entry.vni == local.vni)?;
    Some(NetworkEntry {
        subnet: ingress_ipv6::SUBNET.into(),
        more_subnets: false,
        gateway: ingress_ipv6::GATEWAY.into(),
        ..*ipv4
    })
}

/// Builds the entry for one address family. All `subnets` belong to that family and use the first subnet's
/// gateway.
fn network_entry(
    network: &NetworkAssignment,
    subnets: &[&IpamConfig],
    mtu: u32,
) -> Result<NetworkEntry, String> {
    let invalid = |what: &str, text: &str| format!("network {}: {what} {text:?} is not valid", network.name);
    let ipam = subnets.first().ok_or_else(|| invalid("subnet", ""))?;
    let subnet = ipam.subnet.parse().map_err(|_| invalid("subnet", &ipam.subnet))?;
    let gateway = parse_ip(&ipam.gateway).ok_or_else(|| invalid("gateway", &ipam.gateway))?;
    Ok(NetworkEntry {
        vni: network.vni,
        subnet,
        more_subnets: subnets.len() > 1,
        gateway,
        mtu: network_mtu(
            container_mtu(network, mtu),
            network.options.get(MTU_OPTION).map(String::as_str),
        ),
        internal: network.internal,
        ingress: network.ingress,
        encrypted: network.encrypted,
    })
}

/// Returns the MTU of containers on this network, given the `mtu` of unencrypted networks.
pub fn container_mtu(network: &NetworkAssignment, mtu: u32) -> u32 {
    if network.encrypted {
        encrypted_mtu(mtu)
    } else {
        mtu
    }
}

fn node_entries(inputs: &Inputs<'_>) -> Vec<NodeEntry> {
    let entries = inputs.assignments.peers.values().filter_map(|peer| {
        // The two nodes' links may have different MTUs, and the smaller MTU applies.
        let mtu = match peer.mtu {
            0 => inputs.mtu,
            peer_mtu => inputs.mtu.min(peer_mtu),
        };
        Some(NodeEntry {
            index: peer.index,
            underlay: peer_addresses::peer_address(inputs.assignments, peer)?,
            mtu,
            encrypted_mtu: encrypted_mtu(mtu),
            tunnel: inputs
                .tunnel_addresses
                .get(&peer.index)
                .cloned()
                .unwrap_or_default(),
        })
    });
    entries.collect()
}

fn endpoint_entries(
    inputs: &Inputs<'_>,
    networks: &BTreeMap<&NetworkId, &NetworkAssignment>,
) -> Vec<EndpointEntry> {
    // Local endpoints come from the driver, not from the managers. A task's network must work before the
    // task's process starts, and before any manager knows that the task runs.
    let mut entries: BTreeMap<(u32, IpAddr), EndpointEntry> = BTreeMap::new();
    let leaves = leaf_addresses(inputs.assignments);
    for local in inputs.locals.values() {
        let local_endpoint = LocalEndpoint {
            ifindex: local.ifindex,
            container: local.container,
            is_leaf: leaves.contains(&(&local.network_id, local.address)),
        };
        for address in local.addresses() {
            let entry = EndpointEntry {
                vni: local.vni,
                address,
                node: inputs.self_index,
                local: Some(local_endpoint),
            };
            entries.insert((local.vni, address), entry);
        }
    }
    let remote = inputs.assignments.endpoints.values();
    for endpoint in remote.filter(|endpoint| endpoint.node_index != inputs.self_index) {
        let Some(network) = networks.get(&endpoint.network_id) else {
            continue;
        };
        for address in endpoint.addresses.iter().map(|address| address.ip()) {
            entries.entry((network.vni, address)).or_insert(EndpointEntry {
                vni: network.vni,
                address,
                node: endpoint.node_index,
                local: None,
            });
        }
    }
    entries.into_values().collect()
}

/// Returns the IPv4 addresses of this node's *leaves*, by network. A leaf is a task without `NET_ADMIN`, so
/// it cannot forward packets. Standalone containers are omitted, because their capabilities are unknown.
/// Ended tasks are omitted, because their addresses may have been reassigned.
fn leaf_addresses(assignments: &Assignments) -> BTreeSet<(&NetworkId, Ipv4Addr)> {
    let tasks = assignments.tasks.values().filter(|task| {
        task.observed_state <= TaskState::Running as i32 && !task.spec.container.has_net_admin()
    });
    tasks
        .flat_map(|task| &task.networks)
        .filter_map(|attached| Some((&attached.network_id, v4(&attached.addresses)?)))
        .collect()
}

fn service_entries(
    inputs: &Inputs<'_>,
    networks: &BTreeMap<&NetworkId, &NetworkAssignment>,
) -> Vec<ServiceEntry> {
    let mut entries = Vec::new();
    let all = backends(inputs);
    for service in inputs.assignments.services.values() {
        let Some(network) = networks.get(&service.network_id) else {
            continue;
        };
        let key = (service.service_id.as_str(), service.network_id.as_str());
        let backends = all.get(&key).map_or(&[][..], Vec::as_slice);
        entries.extend(service.vips.iter().map(|vip| {
            ServiceEntry {
                vni: network.vni,
                vip: vip.ip(),
                backends: backends
                    .iter()
                    .copied()
                    .filter(|backend| backend.is_ipv4() == vip.ip().is_ipv4())
                    .collect(),
            }
        }));
    }
    entries
}

/// The addresses of the tasks that can be reached, by the ids of their service and network.
fn backends<'a>(inputs: &Inputs<'a>) -> BTreeMap<(&'a str, &'a str), Vec<IpAddr>> {
    let mut backends: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
    let endpoints = inputs.assignments.endpoints.values();
    let is_chosen = inputs.backend_filter();
    for endpoint in endpoints.filter(|endpoint| is_chosen(endpoint)) {
        let key = (endpoint.service_id.as_str(), endpoint.network_id.as_str());
        let addresses = endpoint.addresses.iter().map(|address| address.ip());
        backends.entry(key).or_default().extend(addresses);
    }
    backends
}

/// Adds the ports of one service. All these ports share one list of tasks and one list of allowed clients.
fn add_published_ports(inputs: &Inputs<'_>, published: &PublishedServiceAssignment, built: &mut BuildOutput) {
    let name = &published.service_name;
    let Ok(rows_log2) = u8::try_from(published.rows.rows_log2) else {
        let problem = format!("service {name}: 2^{} rows are too many", published.rows.rows_log2);
        built.problems.push(problem);
        return;
    };
    let tasks_v4 = published_tasks(inputs, published, |addresses| v4(addresses).map(Into::into));
    // `tasks_v6` is needed only if the service accepts IPv6 clients, but `tasks_v4` is always needed. Even a
    // port that is published on an IPv6 address needs an IPv4 entry, because the node's own processes connect
    // over IPv4.
    let tasks_v6 = published
        .has_ipv6
        .then(|| published_tasks(inputs, published, |addresses| v6(addresses).map(Into::into)));
    let allowed = allow_lists::networks(&published.allowed);
    let ports = published.ports.iter();
    for port in ports.filter(|port| port.publish_mode == PublishMode::Ingress as i32) {
        let (port, target_port) = match validate_port(port) {
            Ok(numbers) => numbers,
            Err(problem) => {
                built.problems.push(format!("service {name}: {problem}"));
                continue;
            }
        };
        if published.floating_ip.is_none() && inputs.occupied_ports.contains(&port) {
            continue;
        }
        let entry = |tasks: &Arc<[PublishedTask]>| PublishedEntry {
            protocol: port.protocol,
            published_port: port.number,
            target_port,
            seed: published.rows.seed,
            rows_log2,
            algorithm: published.rows.algorithm,
            ingress_vni: published.ingress_vni,
            flags: flags(published),
            floating_ip: published.floating_ip.map(|address| address.ip()),
            allowed: allowed.clone(),
            tasks: tasks.clone(),
        };
        built.tables.published.push(entry(&tasks_v4));
        built.tables.published_v6.extend(tasks_v6.as_ref().map(entry));
    }
}

/// Validates a port's configuration, and returns the published port and the target port.
fn validate_port(port: &PortConfig) -> Result<(Port, u16), String> {
    let protocol = protocol_of(port.protocol).ok_or_else(|| {
        format!(
            "port {} uses a protocol that is not supported",
            port.published_port
        )
    })?;
    let checked = |port: u32| {
        let number = u16::try_from(port).ok().filter(|&number| number != 0);
        number.ok_or_else(|| format!("{port} is not a port number"))
    };
    let number = checked(port.published_port)?;
    Ok((Port { protocol, number }, checked(port.target_port)?))
}

/// The tasks that get the service's connections. `pick` chooses a task's address of one family.
fn published_tasks(
    inputs: &Inputs<'_>,
    published: &PublishedServiceAssignment,
    pick: impl Fn(&[Address]) -> Option<IpAddr>,
) -> Arc<[PublishedTask]> {
    let eligible = published.tasks.iter().filter(|task| {
        !inputs.is_withdrawn(task.node_index, &task.task_id)
            && (published.mode() != IngressMode::Local || task.node_index == inputs.self_index)
    });
    let tasks = eligible.filter_map(|task| {
        Some(PublishedTask {
            task_hash: task_hash(&task.task_id),
            address: pick(&task.addresses)?,
            node: task.node_index,
            draining: task.draining,
        })
    });
    tasks.collect()
}

/// The data plane's flags for the service's ports.
fn flags(service: &PublishedServiceAssignment) -> u32 {
    let mut flags = match service.mode() {
        IngressMode::Mesh | IngressMode::Local => 0,
        IngressMode::Dsr => published::DSR,
    };
    if service.client_affinity {
        flags |= published::BY_CLIENT;
    }
    flags
}

/// Returns the port on which containers can fetch this node's metrics from the link-local address `RESOLVER`.
/// Returns `None` if metrics are off or are served on another address.
fn metrics_port(assignments: &Assignments) -> Option<u16> {
    let metrics = assignments.swarm.as_ref()?.metrics.as_ref()?;
    let listen: SocketAddr = metrics.listen.parse().ok()?;
    (listen.ip().is_unspecified() || listen.ip() == RESOLVER).then_some(listen.port())
}

#[cfg(test)]
mod tests;
