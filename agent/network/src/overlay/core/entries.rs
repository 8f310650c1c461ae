//! Builds the data plane's entries for overlay networks: the networks, nodes, endpoints and virtual IPs.
//! Reports the networks that this node cannot serve ("has no subnet").
//!
//! A VIP is in the tables even if it has no backends, so that connections to it are refused at once.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::{EndpointEntry, LocalEndpoint, NetworkEntry, NodeEntry, ServiceEntry, Tables};
use skep_model::{
    Assignments, IpamConfig, MTU_OPTION, NetworkAssignment, NetworkId, TaskState, ingress_ipv6, parse_ip, v4,
};

use crate::core::endpoint::Endpoints;
use crate::encryption::core::tunnel::encrypted_mtu;
use crate::links::core::interfaces::network_mtu;
use crate::overlay::core::backends::Backends;
use crate::overlay::core::router_containers;
use crate::peers::core::confirmed_addresses::confirmed;
use crate::peers::core::health::NodeHealth;
use crate::peers::core::peer_addresses;

#[derive(Debug, Clone, Copy)]
pub struct OverlayInputs<'a> {
    pub assignments: &'a Assignments,
    pub health: &'a NodeHealth,
    pub locals: &'a Endpoints,
    /// Each node's addresses inside the tunnel of encrypted networks, by node index. Packets are sent to the
    /// last address.
    pub tunnel_addresses: &'a BTreeMap<u32, Vec<Ipv4Addr>>,
    /// The size in bytes of the largest IP packet that a container may send.
    pub mtu: u32,
}

/// The entries that depend only on the peers, the swarm's settings, the tunnel's addresses and the MTU.
#[derive(Debug, Clone)]
pub struct Nodes {
    pub entries: Vec<NodeEntry>,
    /// See [`Tables::node_addresses`].
    pub addresses: BTreeSet<IpAddr>,
    /// See [`Tables::unconfirmed_addresses`].
    pub unconfirmed: BTreeSet<IpAddr>,
}

/// The endpoints and virtual IPs on the overlay networks.
#[derive(Debug, Clone, Default)]
pub struct Members {
    pub endpoints: Vec<EndpointEntry>,
    pub services: Vec<ServiceEntry>,
}

/// Adds the overlay networks and their routers to `tables`. Adds a message to `problems` for each entry that
/// is left out.
pub fn add_entries(inputs: &OverlayInputs<'_>, tables: &mut Tables, problems: &mut Vec<String>) {
    let networks = networks(inputs.assignments);
    for network in networks.values() {
        match network_entries(network, inputs.mtu) {
            Ok(entries) => tables.networks.extend(entries),
            Err(problem) => problems.push(problem),
        }
    }
    let derived = derived_ingress_entry(inputs, &tables.networks);
    tables.networks.extend(derived);
    tables.routers = router_containers::entries(inputs.assignments, problems);
}

pub fn nodes(inputs: &OverlayInputs<'_>) -> Nodes {
    let peers = inputs.assignments.peers.values();
    let addresses: BTreeSet<IpAddr> = peers.flat_map(|peer| peer.addresses()).collect();
    Nodes {
        entries: node_entries(inputs),
        unconfirmed: &addresses - &confirmed(inputs.assignments),
        addresses,
    }
}

/// Builds the entries of all local endpoints, and of the services and remote endpoints in `part`.
pub fn members(inputs: &OverlayInputs<'_>, part: &Assignments) -> Members {
    let networks = networks(inputs.assignments);
    let backends = Backends {
        assignments: part,
        health: inputs.health,
        locals: inputs.locals,
    };
    Members {
        endpoints: endpoint_entries(inputs, part, &networks),
        services: service_entries(&backends, &networks),
    }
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
fn derived_ingress_entry(inputs: &OverlayInputs<'_>, entries: &[NetworkEntry]) -> Option<NetworkEntry> {
    let mut locals = inputs.locals.values();
    let local = locals.find(|local| local.address_v6 == Some(ingress_ipv6::derive(local.address)))?;
    let ipv4 = entries
        .iter()
        .find(|entry| entry.ingress && entry.vni == local.vni)?;
    Some(NetworkEntry {
        subnet: ingress_ipv6::SUBNET.into(),
        more_subnets: Vec::new(),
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
    let parse = |ipam: &IpamConfig| ipam.subnet.parse().map_err(|_| invalid("subnet", &ipam.subnet));
    let subnet = parse(ipam)?;
    let others = subnets.iter().skip(1).copied();
    let more_subnets = others.map(parse).collect::<Result<Vec<_>, String>>()?;
    let gateway = parse_ip(&ipam.gateway).ok_or_else(|| invalid("gateway", &ipam.gateway))?;
    Ok(NetworkEntry {
        vni: network.vni,
        subnet,
        more_subnets,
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

fn node_entries(inputs: &OverlayInputs<'_>) -> Vec<NodeEntry> {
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
    inputs: &OverlayInputs<'_>,
    part: &Assignments,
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
                node: inputs.health.self_index,
                local: Some(local_endpoint),
            };
            entries.insert((local.vni, address), entry);
        }
    }
    let remote = part.endpoints.values();
    for endpoint in remote.filter(|endpoint| endpoint.node_index != inputs.health.self_index) {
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
    let tasks = assignments
        .tasks
        .values()
        .filter(|task| task.observed_state <= TaskState::Running && !task.spec.container.has_net_admin());
    tasks
        .flat_map(|task| &task.networks)
        .filter_map(|attached| Some((&attached.network_id, v4(&attached.addresses)?)))
        .collect()
}

fn service_entries(
    inputs: &Backends<'_>,
    networks: &BTreeMap<&NetworkId, &NetworkAssignment>,
) -> Vec<ServiceEntry> {
    let mut entries = Vec::new();
    let all = inputs.addresses();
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
                prefers_local: service.prefers_local,
            }
        }));
    }
    entries
}
