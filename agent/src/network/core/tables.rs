//! Which tasks get connections to a service's VIP or published port, also with `skep.ingress.mode`: not those that have ended or
//! are not reachable. Also the problems of networks and ports that this node cannot serve, such as "has no subnet".
//!
//! Invariants: a VIP is in the tables even if it has no backends, so that connections to it are refused at once; a backend is
//! a task that runs, is not draining, and whose node answers, or at least its kernel if the service has no other; a backend on
//! this node is plugged in.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ring::digest;
use skep_control::model::{
    EndpointItem, IngressMode, IpamConfig, Items, MTU_OPTION, NetworkItem, PortConfig, PublishMode,
    PublishedItem, ServiceItem, ip_of, v4, v6,
};
use skep_ebpf_loader::{
    EndpointEntry, LocalEndpoint, NetworkEntry, NodeEntry, PublishedEntry, PublishedTask, ServiceEntry,
    Tables, UplinkEntry, published,
};

use crate::ingress::core::home::{self, Homes};
use crate::network::core::limits;
use crate::network::core::links::network_mtu;
use crate::network::core::ports::{Port, protocol_of};
use crate::network::core::records::Local;
use crate::network::core::tunnel::{encrypted_mtu, is_mesh_encrypted};

/// Everything the tables are made from.
#[derive(Debug, Clone, Copy)]
pub struct Inputs<'a> {
    pub items: &'a Items,
    /// By node index: `false` while probes miss it. Nodes that are absent count as alive.
    pub alive: &'a BTreeMap<u32, bool>,
    /// Nodes that the probes miss, but whose kernel answers: only their agent is away.
    pub silent: &'a BTreeSet<u32>,
    /// By Engine endpoint id.
    pub locals: &'a BTreeMap<String, Local>,
    pub uplinks: &'a [UplinkEntry],
    /// Ports that another process of this node holds: not ours to answer here.
    pub held: &'a BTreeSet<Port>,
    /// By node: hashes of its tasks that it says have ended, whatever the items say.
    pub withdrawn: &'a BTreeMap<u32, BTreeSet<u64>>,
    /// Where ingress addresses belong on this node.
    pub homes: &'a Homes,
    /// By node: its addresses inside the tunnel of encrypted networks, the one to send to last.
    pub ways: &'a BTreeMap<u32, Vec<Ipv4Addr>>,
    pub self_index: u32,
    /// Largest IP packet a container may send, in bytes.
    pub mtu: u32,
}

impl Inputs<'_> {
    fn is_alive(&self, node: u32) -> bool {
        node == self.self_index || self.alive.get(&node).copied().unwrap_or(true)
    }

    fn is_withdrawn(&self, node: u32, task_id: &str) -> bool {
        let theirs = self.withdrawn.get(&node);
        theirs.is_some_and(|theirs| theirs.contains(&task_hash(task_id)))
    }

    /// Whether a connection to the endpoint could be answered, as far as this node knows.
    fn is_reachable(&self, endpoint: &EndpointItem) -> bool {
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

    /// Tells which endpoints get new connections: those that are reachable. A service without such an endpoint on a network falls
    /// back on nodes whose agent is away.
    fn chooser(&self) -> impl Fn(&EndpointItem) -> bool {
        let is_first = |endpoint: &EndpointItem| !endpoint.draining && self.is_reachable(endpoint);
        // Nobody asks for these while no node is silent.
        let endpoints = self.items.endpoints.values();
        let first = endpoints.filter(|endpoint| !self.silent.is_empty() && is_first(endpoint));
        let served: BTreeSet<(&str, &str)> = first
            .filter(|endpoint| !endpoint.service_id.is_empty())
            .map(|endpoint| (endpoint.network_id.as_str(), endpoint.service_id.as_str()))
            .collect();
        move |endpoint| {
            let is_second = self.silent.contains(&endpoint.node_index)
                && !endpoint.draining
                && !self.is_withdrawn(endpoint.node_index, &endpoint.id)
                && !served.contains(&(endpoint.network_id.as_str(), endpoint.service_id.as_str()));
            is_second || is_first(endpoint)
        }
    }
}

/// The tables, and what of the items could not be put into them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Built {
    pub tables: Tables,
    pub problems: Vec<String>,
}

/// Makes the tables of this node.
pub fn build(inputs: &Inputs<'_>) -> Built {
    let mut built = Built::default();
    let networks = networks(inputs.items);
    for network in networks.values() {
        match network_entries(network, inputs.mtu) {
            Ok(entries) => built.tables.networks.extend(entries),
            Err(problem) => built.problems.push(problem),
        }
    }
    built.tables.mesh_encrypted = is_mesh_encrypted(inputs.items);
    built.tables.uplinks = inputs.uplinks.to_vec();
    built.tables.ingress = home::entries(inputs.homes);
    built.tables.nodes = node_entries(inputs);
    built.tables.endpoints = endpoint_entries(inputs, &networks);
    built.tables.services = service_entries(inputs, &networks);
    for published in inputs.items.published.values() {
        publish(inputs, published, &mut built);
    }
    for entry in limits::host_entries(inputs.items, &built.tables.ingress) {
        // A service that publishes it in the other mode from now on has the port.
        if built.tables.published.iter().any(|other| is_same(other, &entry)) {
            continue;
        }
        if entry.ingress_address.is_none() {
            built.tables.published_v6.push(entry.clone());
        }
        built.tables.published.push(entry);
    }
    built
}

fn is_same(one: &PublishedEntry, other: &PublishedEntry) -> bool {
    let key = |entry: &PublishedEntry| (entry.protocol, entry.published_port, entry.ingress_address);
    key(one) == key(other)
}

/// The items as names should see them: endpoints that nobody can reach now count as withdrawn.
pub fn visible(inputs: &Inputs<'_>) -> Items {
    let mut items = inputs.items.clone();
    let is_chosen = inputs.chooser();
    for endpoint in items.endpoints.values_mut() {
        endpoint.draining = !is_chosen(endpoint);
    }
    items
}

/// First 8 bytes, big-endian, of SHA-256 (FIPS 180-4) of the task's id. Every node must agree on it for ever: it
/// decides the rows of published ports.
pub fn task_hash(task_id: &str) -> u64 {
    let digest = digest::digest(&digest::SHA256, task_id.as_bytes());
    digest
        .as_ref()
        .iter()
        .take(8)
        .fold(0, |hash, &byte| (hash << 8) | u64::from(byte))
}

/// Overlay networks by id: the others are not the data plane's.
pub fn networks(items: &Items) -> BTreeMap<&str, &NetworkItem> {
    let networks = items.networks.values().filter(|network| !network.is_node_local());
    networks
        .map(|network| (network.network_id.as_str(), network))
        .collect()
}

/// One for each address family that the network has.
fn network_entries(network: &NetworkItem, mtu: u32) -> Result<Vec<NetworkEntry>, String> {
    let (v6, v4): (Vec<&IpamConfig>, _) = network.ipam.iter().partition(|ipam| ipam.is_ipv6());
    if v4.is_empty() {
        return Err(format!("network {} has no subnet", network.name));
    }
    let families = [v4, v6].into_iter().filter(|subnets| !subnets.is_empty());
    families
        .map(|subnets| network_entry(network, &subnets, mtu))
        .collect()
}

/// `subnets`: those of one family, the first one's gateway is everybody's.
fn network_entry(network: &NetworkItem, subnets: &[&IpamConfig], mtu: u32) -> Result<NetworkEntry, String> {
    let invalid = |what: &str, text: &str| format!("network {}: {what} {text:?} is not valid", network.name);
    let ipam = subnets.first().ok_or_else(|| invalid("subnet", ""))?;
    let subnet = ipam.subnet.parse().map_err(|_| invalid("subnet", &ipam.subnet))?;
    let gateway = ip_of(&ipam.gateway).ok_or_else(|| invalid("gateway", &ipam.gateway))?;
    Ok(NetworkEntry {
        vni: network.vni,
        subnet,
        more_subnets: subnets.len() > 1,
        gateway,
        mtu: network_mtu(
            mtu_of(network, mtu),
            network.options.get(MTU_OPTION).map(String::as_str),
        ),
        internal: network.internal,
        ingress: network.ingress,
        encrypted: network.encrypted,
    })
}

/// Largest packet of a container on the network; `mtu`: where nothing is encrypted.
pub fn mtu_of(network: &NetworkItem, mtu: u32) -> u32 {
    if network.encrypted {
        encrypted_mtu(mtu)
    } else {
        mtu
    }
}

fn node_entries(inputs: &Inputs<'_>) -> Vec<NodeEntry> {
    let entries = inputs.items.peers.values().filter_map(|peer| {
        // Links of the underlay may differ: the smaller end counts.
        let mtu = match peer.mtu {
            0 => inputs.mtu,
            theirs => inputs.mtu.min(theirs),
        };
        Some(NodeEntry {
            index: peer.index,
            underlay: ip_of(&peer.underlay)?,
            mtu,
            encrypted_mtu: encrypted_mtu(mtu),
            tunnel: inputs.ways.get(&peer.index).cloned().unwrap_or_default(),
        })
    });
    entries.collect()
}

fn endpoint_entries(inputs: &Inputs<'_>, networks: &BTreeMap<&str, &NetworkItem>) -> Vec<EndpointEntry> {
    // Local ones come from the driver: a task's network is complete before its process starts, and before any manager
    // knows that it runs.
    let mut entries: BTreeMap<(u32, IpAddr), EndpointEntry> = BTreeMap::new();
    for local in inputs.locals.values() {
        let plugged = LocalEndpoint {
            ifindex: local.ifindex,
            container: local.container,
        };
        for address in local.addresses() {
            let entry = EndpointEntry {
                vni: local.vni,
                address,
                node: inputs.self_index,
                local: Some(plugged),
            };
            entries.insert((local.vni, address), entry);
        }
    }
    let elsewhere = inputs.items.endpoints.values();
    for endpoint in elsewhere.filter(|endpoint| endpoint.node_index != inputs.self_index) {
        let Some(network) = networks.get(endpoint.network_id.as_str()) else {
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

fn service_entries(inputs: &Inputs<'_>, networks: &BTreeMap<&str, &NetworkItem>) -> Vec<ServiceEntry> {
    let mut entries = Vec::new();
    let is_chosen = inputs.chooser();
    for service in inputs.items.services.values() {
        let Some(network) = networks.get(service.network_id.as_str()) else {
            continue;
        };
        let backends = backends(inputs.items, service, &is_chosen);
        entries.extend(service.vips.iter().map(|vip| {
            ServiceEntry {
                vni: network.vni,
                vip: vip.ip(),
                backends: backends
                    .iter()
                    .copied()
                    .filter(|own| own.is_ipv4() == vip.ip().is_ipv4())
                    .collect(),
            }
        }));
    }
    entries
}

/// The addresses of the service's tasks that can be reached.
fn backends(items: &Items, service: &ServiceItem, is_chosen: impl Fn(&EndpointItem) -> bool) -> Vec<IpAddr> {
    let theirs = items.endpoints.values().filter(|endpoint| {
        endpoint.service_id == service.service_id && endpoint.network_id == service.network_id
    });
    theirs
        .filter(|endpoint| is_chosen(endpoint))
        .flat_map(|endpoint| &endpoint.addresses)
        .map(|address| address.ip())
        .collect()
}

fn publish(inputs: &Inputs<'_>, published: &PublishedItem, built: &mut Built) {
    for port in published
        .ports
        .iter()
        .filter(|port| port.publish_mode == PublishMode::Ingress as i32)
    {
        match published_entry(inputs, published, port) {
            Ok(Some(entry)) => {
                built.tables.published_v6.extend(for_v6(published, &entry));
                built.tables.published.push(entry);
            }
            Ok(None) => {}
            Err(problem) => built.problems.push(problem),
        }
    }
}

/// The same port for IPv6 clients, if the ingress network has IPv6. A port that names an ingress address answers nowhere else.
fn for_v6(published: &PublishedItem, entry: &PublishedEntry) -> Option<PublishedEntry> {
    if !published.has_ipv6 || entry.ingress_address.is_some() {
        return None;
    }
    let addresses: BTreeMap<u64, IpAddr> = published
        .tasks
        .iter()
        .filter_map(|task| Some((task_hash(&task.task_id), v6(&task.addresses)?.into())))
        .collect();
    let mut entry = entry.clone();
    entry.tasks.retain_mut(|task| {
        let address = addresses.get(&task.task_hash);
        task.address = address.copied().unwrap_or(task.address);
        address.is_some()
    });
    Some(entry)
}

fn published_entry(
    inputs: &Inputs<'_>,
    published: &PublishedItem,
    port: &PortConfig,
) -> Result<Option<PublishedEntry>, String> {
    let name = &published.service_name;
    let protocol = protocol_of(port.protocol).ok_or_else(|| {
        format!(
            "service {name}: port {} uses a protocol that is not supported",
            port.published_port
        )
    })?;
    let number = |port: u32| {
        let number = u16::try_from(port).ok().filter(|&number| number != 0);
        number.ok_or_else(|| format!("service {name}: {port} is no port number"))
    };
    let (published_port, target_port) = (number(port.published_port)?, number(port.target_port)?);
    let port = Port {
        protocol,
        number: published_port,
    };
    if published.ingress_address.is_none() && inputs.held.contains(&port) {
        return Ok(None);
    }
    let rows_log2 = u8::try_from(published.rows.rows_log2)
        .map_err(|_| format!("service {name}: 2^{} rows are too many", published.rows.rows_log2))?;
    let mode = published.mode();
    let theirs = published.tasks.iter().filter(|task| {
        !inputs.is_withdrawn(task.node_index, &task.task_id)
            && (mode != IngressMode::Local || task.node_index == inputs.self_index)
    });
    let tasks = theirs.filter_map(|task| {
        Some(PublishedTask {
            task_hash: task_hash(&task.task_id),
            address: v4(&task.addresses)?.into(),
            node: task.node_index,
            draining: task.draining,
        })
    });
    Ok(Some(PublishedEntry {
        protocol,
        published_port,
        target_port,
        seed: published.rows.seed,
        rows_log2,
        algorithm: published.rows.algorithm,
        ingress_vni: published.ingress_vni,
        flags: flags(mode),
        ingress_address: published.ingress_address.map(|address| address.ip()),
        allowed: limits::networks(&published.allowed),
        tasks: tasks.collect(),
    }))
}

/// The flags that tell the data plane how to treat packets of the port.
fn flags(mode: IngressMode) -> u32 {
    match mode {
        IngressMode::Mesh | IngressMode::Local => 0,
        IngressMode::Dsr => published::DSR,
    }
}

#[cfg(test)]
mod tests;
