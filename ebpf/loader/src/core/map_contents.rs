//! Turns the agent's tables into the contents of the eBPF maps: networks, nodes, endpoints, VIPs with their
//! tasks, floating IPs. While a task drains after leaving its service, the maps still give it the
//! service's VIP. Published ports are written by `datapath/published_ports.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use skep_ebpf_common::{
    Address, BackendKey, BackendValue, ENDPOINT_CONTAINER, ENDPOINT_VIP, EndpointFlags, EndpointKey,
    EndpointValue, HostAliasValue, InterfaceValue, KEY_V6, NetworkFlags, NetworkValue, NodeValue,
    OwnAddressFlags, OwnAddressValue, PolicyFlags, Ports, PublishedKey, Receivers, RouterValue, RuleKey,
    SourceKey, SourcePortKey, SourceValue, UNREACHABLE_NODE, UplinkValue, Workload, with_maps,
};

use crate::core::multicast;
use crate::core::uplink_map;
use crate::tables::{EndpointEntry, NetworkEntry, RouterEntry, ServiceEntry, Tables};

macro_rules! contents {
    (synced { $($(#[$doc:meta])* $name:ident: HashMap<$key:ty, $value:ty>, $entries:expr, $field:ident;)+ }
     $($other_maps:tt)+) => {
        /// The contents of all maps except the maps of published ports.
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct Contents {
            $(pub $field: BTreeMap<$key, $value>,)+
        }
    };
}
with_maps!(contents);

/// Computes the desired contents of the maps. `actual` has the endpoints that are in the kernel now. `macs`
/// has the MAC addresses of the floating IPs' interfaces.
///
/// A task that has left its service keeps the service's VIP as long as the task and the service exist, so
/// that replies of draining flows are still translated.
pub fn contents(
    tables: &Tables,
    actual: &BTreeMap<EndpointKey, EndpointValue>,
    macs: &BTreeMap<u32, [u8; 6]>,
) -> Contents {
    let all = Members {
        endpoints: tables.endpoints.iter().collect(),
        services: tables.services.iter().collect(),
    };
    contents_with(tables, &all, actual, macs)
}

/// Some of the endpoints and services of the tables, in the same order.
pub struct Members<'a> {
    pub endpoints: Vec<&'a EndpointEntry>,
    pub services: Vec<&'a ServiceEntry>,
}

/// Like [`contents()`], but only with these members. They must include all local endpoints.
pub fn contents_with(
    tables: &Tables,
    members: &Members<'_>,
    actual: &BTreeMap<EndpointKey, EndpointValue>,
    macs: &BTreeMap<u32, [u8; 6]>,
) -> Contents {
    let mut contents = Contents::default();
    for (alias, index) in &tables.node_aliases {
        contents.peers.insert(address(*alias), *index);
    }
    for node in &tables.nodes {
        let underlay = address(node.underlay);
        let tunnel_be = node.tunnel.last().copied().map_or(0, network_order);
        let mesh_be = match (tables.mesh_encrypted, tunnel_be) {
            (false, _) => 0,
            (true, 0) => UNREACHABLE_NODE,
            (true, tunnel_be) => tunnel_be,
        };
        let value = NodeValue {
            underlay,
            mtu: node.mtu,
            encrypted_mtu: node.encrypted_mtu,
            tunnel_be,
            mesh_be,
        };
        contents.nodes.insert(node.index, value);
        contents.peers.insert(underlay, node.index);
        let tunnel = node.tunnel.iter().map(|a| address(IpAddr::V4(*a)));
        contents.peers.extend(tunnel.map(|address| (address, node.index)));
    }
    let others = tables.node_addresses.iter().map(|other| address(*other));
    let all = others.chain(contents.peers.keys().copied());
    contents.node_addresses = all.map(|address| (address, 0)).collect();
    let unconfirmed = tables.unconfirmed_addresses.iter();
    contents
        .node_addresses
        .extend(unconfirmed.map(|other| (address(*other), 1)));
    contents.uplinks = uplink_map::map_entries(tables);
    contents.own_addresses = own_addresses(tables, macs);
    contents.networks = tables
        .networks
        .iter()
        .map(|n| (n.vni | key_bit(n.gateway), network(n)))
        .collect();
    add_endpoints(&mut contents, tables, members, actual);
    add_services(&mut contents, &members.services);
    add_source_ports(&mut contents, tables);
    contents.host_aliases = host_aliases(tables, &contents.networks);
    contents.routers = tables.routers.iter().map(router).collect();
    contents.multicast_receivers = multicast::receivers(&contents.interfaces, &contents.networks);
    contents.broadcast_addresses = multicast::broadcast_addresses(&tables.networks);
    contents
}

fn add_source_ports(contents: &mut Contents, tables: &Tables) {
    for entry in &tables.source_ports {
        for (target_port, published_port) in &entry.ports {
            let key = SourcePortKey {
                service: entry.service,
                target_port_be: target_port.to_be(),
                pad: [0; 3],
            };
            contents.source_ports.insert(key, published_port.to_be());
        }
        for endpoint in tables
            .endpoints
            .iter()
            .filter(|endpoint| entry.has_endpoint(endpoint))
        {
            let key = endpoint_key(endpoint.vni, endpoint.address);
            contents.udp_senders.insert(key, entry.service);
        }
    }
}

fn host_aliases(tables: &Tables, networks: &BTreeMap<u32, NetworkValue>) -> BTreeMap<u32, HostAliasValue> {
    let values = tables.endpoints.iter().filter_map(|endpoint| {
        let bridge = tables.gwbridge.as_ref()?;
        let IpAddr::V4(endpoint_ip) = endpoint.address else {
            return None;
        };
        Some(HostAliasValue {
            ifindex: endpoint.local?.ifindex,
            address_be: network_order(endpoint_ip),
            alias_be: network_order(*bridge.aliases.get(&endpoint_ip)?),
            gateway_be: networks.get(&endpoint.vni)?.gateway.to_v4()?,
            bridge_address_be: network_order(bridge.address.addr()),
            bridge_network_be: network_order(bridge.address.network()),
            bridge_ifindex: bridge.ifindex,
            bridge_mac: bridge.mac,
            has_egress_rules: 0,
        })
    });
    values
        .flat_map(|value| [(value.address_be, value), (value.alias_be, value)])
        .collect()
}

fn router(entry: &RouterEntry) -> (EndpointKey, RouterValue) {
    let mut value = RouterValue::default();
    for (pair, network) in value.networks_be.iter_mut().zip(&entry.networks) {
        *pair = [network.network(), network.netmask()].map(network_order);
    }
    (endpoint_key(entry.vni, entry.address.into()), value)
}

/// Converts an IPv4 address to a word in network byte order.
pub fn network_order(address: Ipv4Addr) -> u32 {
    u32::from_ne_bytes(address.octets())
}

/// Builds the contents of `OWN_ADDRESSES`.
///
/// On its active node, a floating IP is also an uplink address. In that case, the entry for the floating IP
/// replaces the entry for the uplink address. If a floating IP's interface is missing from `macs`, the
/// interface does not exist, and the entry gets the ifindex 0.
fn own_addresses(tables: &Tables, macs: &BTreeMap<u32, [u8; 6]>) -> BTreeMap<Address, OwnAddressValue> {
    let multihomed = flag_if(tables.uplinks.len() > 1, OwnAddressFlags::MULTIHOMED);
    let uplink_addresses = tables.uplinks.iter().flat_map(|uplink| {
        let value = OwnAddressValue {
            ifindex: uplink.ifindex,
            flags: multihomed,
            ..OwnAddressValue::default()
        };
        uplink.addresses.iter().map(move |a| (address(*a), value))
    });
    let floating_ips = tables.floating_ips.iter().map(|entry| {
        let (ifindex, mac) = macs
            .get(&entry.ifindex)
            .map_or((0, [0; 6]), |mac| (entry.ifindex, *mac));
        let value = OwnAddressValue {
            ifindex,
            flags: OwnAddressFlags::FLOATING_IP
                | flag_if(entry.dedicated, OwnAddressFlags::DEDICATED)
                | multihomed,
            mac,
            pad: 0,
        };
        (address(entry.address), value)
    });
    uplink_addresses.chain(floating_ips).collect()
}

/// Adds the containers' endpoints. A local endpoint also gets entries in `SOURCES` and `INTERFACES`.
fn add_endpoints(
    contents: &mut Contents,
    tables: &Tables,
    members: &Members<'_>,
    actual: &BTreeMap<EndpointKey, EndpointValue>,
) {
    let serving: BTreeMap<EndpointKey, Address> = members
        .services
        .iter()
        .flat_map(|s| {
            s.backends
                .iter()
                .map(|b| (endpoint_key(s.vni, *b), address(s.vip)))
        })
        .collect();
    let vips: BTreeSet<(u32, Address)> = members.services.iter().map(|s| (s.vni, address(s.vip))).collect();
    let ingress_endpoints = ingress_endpoints(tables);
    let mac_tails = mac_tails(tables);
    for entry in &members.endpoints {
        let endpoint = endpoint_key(entry.vni, entry.address);
        let current_vip = serving.get(&endpoint).copied();
        let previous_vip = actual.get(&endpoint).map(|old| old.vip);
        let previous_vip = previous_vip.filter(|vip| vips.contains(&(entry.vni, *vip)));
        let vip = current_vip.or(previous_vip).unwrap_or_default();
        let mac_tail = entry.local.and_then(|local| mac_tails.get(&local.ifindex));
        let mac_tail = mac_tail.copied().unwrap_or_default();
        let value = EndpointValue {
            kind: ENDPOINT_CONTAINER,
            flags: flag_if(current_vip.is_some(), EndpointFlags::SERVING)
                | flag_if(
                    entry.local.is_some_and(|local| local.is_leaf),
                    EndpointFlags::LEAF,
                )
                | network_flags(contents, entry.vni, entry.address),
            node: entry.node,
            ifindex: entry.local.map_or(0, |local| local.ifindex),
            backends: 0,
            mac_tail,
            vip,
        };
        contents.endpoints.insert(endpoint, value);

        let Some(local) = entry.local else { continue };
        let source_key = SourceKey {
            container: local.container,
            address: endpoint.address,
        };
        let source = SourceValue {
            network: entry.vni,
            vip,
            policy: PolicyFlags::empty(),
        };
        contents.sources.insert(source_key, source);

        let key_bit = key_bit(entry.address);
        let found = ingress_endpoints.get(&(local.container, key_bit));
        let (ingress_network, ingress) = found.copied().unwrap_or_default();
        let network_config = contents.networks.get(&(entry.vni | key_bit));
        let interface = InterfaceValue {
            container: local.container,
            network: entry.vni,
            address: endpoint.address,
            vip,
            network_config: network_config.copied().unwrap_or(UNKNOWN_NETWORK),
            ingress_network,
            mac_tail,
            ingress,
            policy: PolicyFlags::empty(),
        };
        contents.interfaces.insert(local.ifindex | key_bit, interface);
    }
}

/// Adds the VIPs and their backends. The containers' endpoints must already be in `contents`.
fn add_services(contents: &mut Contents, services: &[&ServiceEntry]) {
    for service in services {
        let vip = endpoint_key(service.vni, service.vip);
        // Sort the backends, so that the same backends always get the same slots in `BACKENDS`. Skip a
        // backend without an endpoint, because it is unreachable.
        let mut backends: BTreeMap<Address, EndpointValue> = service
            .backends
            .iter()
            .map(|backend| endpoint_key(service.vni, *backend))
            .filter_map(|backend| Some((backend.address, *contents.endpoints.get(&backend)?)))
            .collect();
        // The remote backends stay `EndpointFlags::SERVING`, so their open flows do not move.
        if service.prefers_local && backends.values().any(|backend| backend.ifindex != 0) {
            backends.retain(|_, backend| backend.ifindex != 0);
        }
        let value = EndpointValue {
            kind: ENDPOINT_VIP,
            flags: network_flags(contents, service.vni, service.vip),
            backends: backends.len() as u32,
            ..EndpointValue::default()
        };
        contents.endpoints.insert(vip, value);
        for (slot, (address, endpoint)) in (0_u32..).zip(backends) {
            let backend_key = BackendKey {
                network: service.vni,
                slot,
                vip: vip.address,
            };
            let backend = BackendValue {
                address,
                node: endpoint.node,
                spare: 0,
            };
            contents.backends.insert(backend_key, backend);
        }
    }
}

/// The network entry for an interface whose network is unknown. It matches no address and has no external
/// connectivity. The interface needs this entry to stay isolated from other networks.
const UNKNOWN_NETWORK: NetworkValue = NetworkValue {
    subnet: Address { words_be: [0; 4] },
    mask: Address {
        words_be: [u32::MAX; 4],
    },
    gateway: Address { words_be: [0; 4] },
    mtu: 0,
    flags: NetworkFlags::INTERNAL.union(NetworkFlags::ENCRYPTED),
};

/// Returns the flags that follow from the endpoint's network. An unknown network counts as encrypted, so that
/// plaintext is rejected by default.
fn network_flags(contents: &Contents, vni: u32, address: IpAddr) -> EndpointFlags {
    let network = contents.networks.get(&(vni | key_bit(address)));
    let flags = network.unwrap_or(&UNKNOWN_NETWORK).flags;
    flag_if(flags.contains(NetworkFlags::ENCRYPTED), EndpointFlags::ENCRYPTED)
        | flag_if(flags.contains(NetworkFlags::INGRESS), EndpointFlags::INGRESS)
}

/// Returns `flag` if `condition` holds, and no flag otherwise.
pub fn flag_if<T: Default>(condition: bool, flag: T) -> T {
    if condition { flag } else { T::default() }
}

/// Returns the bit that selects the address's family in a map key: `KEY_V6` or 0.
fn key_bit(ip: IpAddr) -> u32 {
    if ip.is_ipv4() { 0 } else { KEY_V6 }
}

/// The last four bytes of each container's MAC address, by interface. These bytes are the container's IPv4
/// address.
fn mac_tails(tables: &Tables) -> BTreeMap<u32, u32> {
    let local = tables
        .endpoints
        .iter()
        .filter_map(|e| Some((e.local?.ifindex, address(e.address).to_v4()?)));
    local.collect()
}

/// The network and address at which each local container receives mesh flows, by container and address
/// family.
fn ingress_endpoints(tables: &Tables) -> BTreeMap<(u32, u32), (u32, Address)> {
    let networks: Vec<u32> = tables
        .networks
        .iter()
        .filter(|n| n.ingress)
        .map(|n| n.vni)
        .collect();
    let local = tables
        .endpoints
        .iter()
        .filter_map(|e| e.local.map(|l| (l.container, e)));
    local
        .filter(|(_, e)| networks.contains(&e.vni))
        .map(|(c, e)| ((c, key_bit(e.address)), (e.vni, address(e.address))))
        .collect()
}

fn network(entry: &NetworkEntry) -> NetworkValue {
    NetworkValue {
        subnet: address(entry.subnet.network()),
        mask: mask(entry.subnet),
        gateway: address(entry.gateway),
        mtu: entry.mtu,
        flags: flag_if(entry.internal, NetworkFlags::INTERNAL)
            | flag_if(entry.ingress, NetworkFlags::INGRESS)
            | flag_if(!entry.more_subnets.is_empty(), NetworkFlags::SUBNETS)
            | flag_if(entry.encrypted, NetworkFlags::ENCRYPTED),
    }
}

/// The inverse of [`address`].
pub fn ip_address(address: Address) -> IpAddr {
    IpAddr::from(address.to_bytes()).to_canonical()
}

/// Converts an IP address to the form that the eBPF maps use.
pub fn address(ip: IpAddr) -> Address {
    match ip {
        IpAddr::V4(v4) => Address::v4(network_order(v4)),
        IpAddr::V6(v6) => {
            let o = v6.octets();
            let word = |i: usize| u32::from_ne_bytes([o[i], o[i + 1], o[i + 2], o[i + 3]]);
            Address {
                words_be: [word(0), word(4), word(8), word(12)],
            }
        }
    }
}

fn mask(subnet: IpNet) -> Address {
    match (subnet, address(subnet.netmask())) {
        // IPv4 addresses are stored as `::ffff:a.b.c.d`, so the mask must also cover the first 96 bits.
        (IpNet::V4(_), mask) => Address {
            words_be: [u32::MAX, u32::MAX, u32::MAX, mask.words_be[3]],
        },
        (IpNet::V6(_), mask) => mask,
    }
}

/// Returns the key of an endpoint or a VIP in `ENDPOINTS`.
pub fn endpoint_key(network: u32, ip: IpAddr) -> EndpointKey {
    EndpointKey {
        network,
        address: address(ip),
    }
}

#[cfg(test)]
mod tests;
