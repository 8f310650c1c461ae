//! The node's nftables table `skep`. It controls traffic to and from containers, `docker run -p` on overlays,
//! and masquerading. `io/nftables.rs` installs it.
//!
//! The table is always replaced entirely.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::{
    GwbridgeEntry, PLACEHOLDERS, PLACEHOLDERS_PREFIX, Protocol, PublishedFlags, Tables, UNFILTERED_MARK,
    placeholders,
};

use crate::core::constants::{DNS_PORT, MESH_ADDRESS, RESOLVER};
use crate::core::endpoint::ConnectedEndpoint;
use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::{
    DNAT_HAIRPIN, DNAT_PORTS, FORWARD_FILTER, OUTPUT_DNAT_CONNECTED_UDP, OUTPUT_DNAT_HAIRPIN,
    OUTPUT_DNAT_PORTS, OUTPUT_FILTER, OUTPUT_RAW, POSTROUTING_AFTER_SNAT, PREROUTING_RAW, SNAT_INBOUND,
    SNAT_MASQUERADE, is_confined,
};
use crate::core::nft_syntax::{nft_set, port_matches, port_set};
use crate::core::ports::{Port, PortRecord, protocol_name, ranges};
use crate::firewall::core::alias_chains::{self, from_aliases};
use crate::firewall::core::mark_chains;
use crate::host_ports::core::docker_settings::Access;
use crate::links::core::interfaces::{ENDPOINT_GROUP, HOST_NAME};

/// The name of Skep's nftables table, which is in the family `inet`.
pub const TABLE: &str = "skep";
/// Matches packets to any address of this host.
pub const TO_HOST: &str = "fib daddr type local";

#[derive(Debug, Clone)]
pub struct FirewallInputs<'a> {
    /// The published ports on which this node accepts connections.
    pub ports: &'a BTreeSet<Port>,
    /// Published ports that are served on only one floating IP.
    pub dedicated: Vec<DedicatedPort>,
    /// The connected container endpoints on this node. Their `docker run -p` ports get rules.
    pub locals: Vec<&'a ConnectedEndpoint>,
    /// The IPv4 clients of these ports that the firewall forwards. The others use the proxy, or are refused.
    pub forwarded_clients: Access,
    pub gwbridge: Option<&'a GwbridgeEntry>,
    pub names: InterfaceNames,
    /// The indexes of the bridges that containers may reach. All other bridges count as Docker's.
    pub open_bridges: BTreeSet<u32>,
    /// The indexes of the bridges that only switch the LAN's frames. br_netfilter shows those to the rules.
    pub switching_bridges: BTreeSet<u32>,
    /// The source address of the node's own connections to published ports.
    pub node_address: Ipv4Addr,
    pub node_index: u32,
    /// UDP port of the VXLAN device.
    pub data_path_port: u16,
    /// The node's advertised address, if the node is behind one-to-one NAT.
    pub public_address: Option<IpAddr>,
    /// The text of additional chains, which come from `access/`, `host_ports/` and `mesh/`. The base chains
    /// jump to some of them.
    pub extra_chains: String,
}

impl FirewallInputs<'_> {
    /// The endpoints to which the firewall forwards the clients of their host ports.
    pub fn forwarded(&self) -> &[&ConnectedEndpoint] {
        match self.forwarded_clients.is_forwarded() {
            true => &self.locals,
            false => &[],
        }
    }

    /// Returns the rules that send the `clients` which match `source` to `chain`, if they are forwarded.
    fn client_rules(&self, clients: Access, source: &str, chain: &str) -> String {
        match self.client_condition(clients).as_str() {
            "" => format!("\t\t{source} goto {chain}\n"),
            condition => format!("\t\t{source} {condition} goto {chain}\n\t\t{source} accept\n"),
        }
    }

    /// Matches those of `clients` that are forwarded; empty if all are.
    fn client_condition(&self, clients: Access) -> String {
        match self.forwarded_clients >= clients {
            true => String::new(),
            false => is_confined(),
        }
    }
}

/// A port that is published on only one floating IP. When the node itself connects to this port, the
/// connection is redirected to the address `placeholder`, which leads into the routing mesh.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DedicatedPort {
    pub address: Ipv4Addr,
    pub placeholder: Ipv4Addr,
    pub port: Port,
}

/// Lists the ports that are published on only one floating IP.
pub fn dedicated_ports(tables: &Tables) -> Vec<DedicatedPort> {
    let placeholders = placeholders(&tables.floating_ips);
    let ports = tables.published.iter().filter_map(|entry| {
        if entry.flags.contains(PublishedFlags::HOST) {
            return None;
        }
        let address = entry.floating_ip?;
        let placeholder = *placeholders.get(&address)?;
        let IpAddr::V4(address) = address else { return None };
        let port = Port {
            protocol: entry.protocol,
            number: entry.published_port,
        };
        Some(DedicatedPort {
            address,
            placeholder,
            port,
        })
    });
    let mut found: Vec<DedicatedPort> = ports.collect();
    found.sort_unstable();
    found
}

/// Returns the script for `nft -f` that replaces the table in one transaction. The rules have these effects:
///
/// - Containers reach the outside with the node's address as their source, unless the administrator's SNAT
///   rules choose another one. Both directions pass through the kernel's stack.
/// - The TCP segments that a container asks for fit the route to it. A nested container does not know the
///   overlay's MTU, and its server may get no ICMP errors.
/// - A container on a bridge may connect to a published port on any address of the node. Docker's bridges
///   have no eBPF program, so the rules send the connection into the mesh through `skep0`. Outside clients
///   never reach these rules, because the uplink's program takes their packets first. When one of the node's
///   own processes connects, an eBPF socket program redirects it to the mesh address. For these processes,
///   the rules only replace a loopback source address. Older UDP sockets need [`connected_udp_chain`].
/// - A `docker run -p` port is translated to the container's alias (`alias_chains.rs`). Only clients on
///   Docker's bridges are sent to the container's own address.
/// - Packets to a container's default gateway are translated to the address of `docker_gwbridge`.
/// - Containers reach Docker's bridge networks only through published ports.
/// - Nothing is published on the resolver's address, because a service on port 53 would get the DNS queries
///   of all containers.
/// - No container reaches the node's loopback, and no other host reaches a port that is published there.
/// - Connections into an overlay can be opened from outside only through a published port.
/// - A container with egress rules can only reply on its host-mode ports (`mark_chains.rs`).
/// - A confined container reaches published ports as an outside client (`confined_host_ports.rs`).
/// - A packet that must pass `DOCKER-USER` is dropped while the table of `docker_user.rs` is missing.
/// - VXLAN packets between nodes bypass conntrack, which would take more time than the VXLAN device itself.
/// - A container on a bridge cannot use a node's address as its source to reach this node's VXLAN device.
///   Nor can it make a server of this host, such as docker-proxy, reply to another node's VXLAN port.
/// - No container reaches another node's VXLAN device. The container's packets would have this node's address
///   as their source, and nodes recognise each other by that address alone.
pub fn script(inputs: &FirewallInputs<'_>) -> String {
    let to_mesh =
        dedicated_rules(inputs) + &mesh_rules(inputs, TO_HOST) + &mesh_rules(inputs, &is_confined());
    let placeholders = placeholder_range();
    let to_containers = port_rules(inputs, TO_HOST, |local| local.address);
    let to_aliases = port_rules(inputs, TO_HOST, |local| alias_of(inputs, local));
    let names = &inputs.names;
    let from_bridges = format!(
        "meta iifkind \"bridge\" {}",
        names.other_input(&inputs.open_bridges)
    );
    let not_switching = names.other_input(&inputs.switching_bridges);
    let is_forged = format!("meta iifkind \"bridge\" {not_switching} fib saddr . iif oif missing");
    let gwbridge = inputs.gwbridge.map_or_else(String::new, |bridge| {
        let clients = inputs.client_condition(Access::All);
        let ports = mesh_rules(inputs, "") + &port_rules(inputs, &clients, |local| alias_of(inputs, local));
        alias_chains::chains(bridge, inputs.node_address, &ports, names)
    });
    let bridge_clients = inputs.gwbridge.map_or_else(String::new, |bridge| {
        alias_chains::bridge_client_rule(bridge, &from_bridges)
    });
    let to_gwbridge = inputs
        .gwbridge
        .map_or_else(String::new, |bridge| alias_chains::forward_rule(bridge, names));
    let host_clients = alias_chains::with_loopback_clients(inputs.gwbridge, "\t\tjump skep_host_ports\n");
    // The packets of a container that has no alias, and all IPv6 packets, arrive on the container's veth.
    let mut containers = vec![format!("iifgroup {ENDPOINT_GROUP}")];
    containers.extend(inputs.gwbridge.map(|bridge| from_aliases(bridge, names)));
    let from_containers = |rule: &str| -> String {
        let rules = containers.iter().map(|source| format!("\t\t{source} {rule}\n"));
        rules.collect()
    };
    let overlay_rules = |source: &String| inputs.client_rules(Access::All, source, "skep_host_ports");
    let container_clients = String::from_iter(containers.iter().map(overlay_rules))
        + &inputs.client_rules(Access::Bridges, &from_bridges, "skep_host_ports_direct");
    let masquerade = from_containers(&format!(
        "oifgroup != {ENDPOINT_GROUP} oifname != \"{HOST_NAME}\" masquerade"
    ));
    let clamp_mss = String::from_iter(
        containers
            .iter()
            .map(|source| format!("\t\ttcp flags syn {source} tcp option maxseg size set rt mtu\n")),
    );
    let to_bridges = from_containers(&format!(
        "meta oifkind \"bridge\" {} goto skep_to_bridge",
        names.other_output(&inputs.open_bridges)
    ));
    let node = inputs.node_address;
    let group = ENDPOINT_GROUP;
    let data_path_port = inputs.data_path_port;
    let extra_chains = &inputs.extra_chains;
    let hairpin = hairpin_chains(inputs, &from_bridges);
    let marks = mark_chains::chains();
    let connected_udp = connected_udp_chain(inputs);
    let loopback_ports = loopback_port_rules(inputs);
    format!(
        "table inet {TABLE}
delete table inet {TABLE}
table inet {TABLE} {{
\tchain skep_raw_prerouting {{
\t\t{PREROUTING_RAW}
\t\tudp dport {data_path_port} {is_forged} counter drop
\t\tudp sport {data_path_port} {is_forged} counter drop
\t\tip daddr {node} udp dport {data_path_port} notrack accept
\t\tmeta nfproto ipv6 udp dport {data_path_port} fib daddr type local notrack accept
\t\tiifgroup {group} ip daddr 127.0.0.0/8 counter drop
{loopback_ports}\t\tmeta mark {UNFILTERED_MARK:#x} counter drop
\t}}
\tchain skep_raw_output {{
\t\t{OUTPUT_RAW}
\t\tudp dport {data_path_port} notrack
\t}}
{marks}{extra_chains}{hairpin}\tchain skep_host_ports {{
{to_aliases}\t}}
\tchain skep_host_ports_direct {{
{to_containers}\t}}
{connected_udp}{gwbridge}\tchain skep_prerouting {{
\t\t{DNAT_PORTS}
\t\tip daddr {{ {RESOLVER}, 127.0.0.0/8 }} accept
{to_mesh}{container_clients}\t\tgoto skep_host_ports
\t}}
\tchain skep_output {{
\t\t{OUTPUT_DNAT_PORTS}
\t\tip daddr {RESOLVER} accept
{host_clients}\t}}
\tchain skep_snat {{
\t\t{SNAT_INBOUND}
\t\toifname \"{HOST_NAME}\" ip daddr {{ {MESH_ADDRESS}, {placeholders} }} snat ip to {node}
\t\toifgroup {group} ip saddr 127.0.0.0/8 snat ip to {node}
\t\tiifgroup {group} oifgroup {group} snat ip to {node}
{bridge_clients}\t\toifgroup {group} meta nfproto ipv4 snat ip to ip saddr
\t}}
\tchain skep_postrouting {{
\t\t{SNAT_MASQUERADE}
{masquerade}\t}}
\tchain skep_to_bridge {{
\t\tct status dnat accept
\t\tcounter drop
\t}}
\tchain skep_forward {{
\t\t{FORWARD_FILTER}
{clamp_mss}\t\toifgroup {group} ct state new ct status & dnat == 0 counter drop
\t\toifname \"{HOST_NAME}\" ct state new ct status & dnat == 0 counter drop
{to_gwbridge}{to_bridges}\t}}
\tchain skep_after_snat {{
\t\t{POSTROUTING_AFTER_SNAT}
\t\t# Other nodes trust VXLAN from this node's address. Only this node may choose such a packet's content.
\t\tudp dport {data_path_port} ct status snat counter drop
\t\tudp dport {data_path_port} ct status dnat ct direction reply counter drop
\t\t# The reply of any UDP server on another node would go to this node's VXLAN port.
\t\tudp sport {data_path_port} ct status snat counter drop
\t\tct status & (snat | confirmed) == snat goto skep_check_snat_port
\t}}
\tchain skep_filter_output {{
\t\t{OUTPUT_FILTER}
\t\toifgroup {group} ct state new ct status & dnat == 0 counter reject with icmpx type admin-prohibited
\t}}
}}
"
    )
}

/// Returns the chain for the node's own UDP sockets that connected before a port was published, such as the
/// socket of Docker's log driver `gelf`. The eBPF socket program decides only during connect(2) whether a
/// socket is redirected to the mesh address. These rules correct that decision, in either direction.
fn connected_udp_chain(inputs: &FirewallInputs<'_>) -> String {
    let is_udp = |port: Port| port.protocol == Protocol::Udp;
    let mut rules = dedicated_rules(inputs);
    // Port 53 stays free for resolvers on the loopback and on bridges. DNS clients connect for each query.
    let shared = inputs
        .ports
        .iter()
        .filter(|port| is_udp(**port) && port.number != DNS_PORT);
    if let Some(ports) = port_set(shared.map(|port| port.number)) {
        rules +=
            &format!("\t\tip daddr != {RESOLVER} udp dport {ports} {TO_HOST} dnat ip to {MESH_ADDRESS}\n");
    }
    // These ports may have been in the routing mesh when a socket connected.
    let to_mesh = format!("ip daddr {MESH_ADDRESS}");
    let mut to_aliases = String::new();
    for local in inputs.forwarded() {
        for record in &local.ports {
            if is_udp(record.port()) && record.host_ip == Ipv4Addr::UNSPECIFIED {
                to_aliases += &port_rule(record, &to_mesh, alias_of(inputs, local));
            }
        }
    }
    rules += &alias_chains::with_loopback_clients(inputs.gwbridge, &to_aliases);
    // Any other port that has left the routing mesh may now belong to a process of the node.
    let published = inputs.ports.iter().filter(|port| is_udp(**port));
    if let Some(ports) = port_set(published.map(|port| port.number)) {
        rules += &format!("\t\t{to_mesh} udp dport {ports} accept\n");
    }
    rules += &format!("\t\t{to_mesh} dnat ip to {}\n", inputs.node_address);
    format!(
        "\tchain skep_connected_udp {{
\t\t{OUTPUT_DNAT_CONNECTED_UDP}
\t\tmeta l4proto != udp accept
{rules}\t}}
"
    )
}

/// The source address with which a node's confined containers (see [`is_confined`]) reach published ports.
/// The address is in 198.18.0.0/15 (RFC 2544). That range is reserved but not private, so an allow list of
/// private ranges does not admit it. Each node has its own address, because the mesh distinguishes flows by
/// their source.
pub fn confined_source(node_index: u32) -> Ipv4Addr {
    const FIRST: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
    const COUNT: u32 = 1 << 17;
    Ipv4Addr::from_bits(FIRST.to_bits() + node_index % COUNT)
}

pub fn placeholder_range() -> String {
    format!("{}/{PLACEHOLDERS_PREFIX}", Ipv4Addr::from(PLACEHOLDERS))
}

/// Returns the hairpin NAT chains, which let a host behind NAT and its containers reach the host's public
/// address. Many routers do not send such packets back to the host. The rules must not match packets from
/// outside: those would bypass the allow lists, which cover only the addresses on the host's interfaces.
fn hairpin_chains(inputs: &FirewallInputs<'_>, from_bridges: &str) -> String {
    let Some(public) = inputs.public_address else {
        return String::new();
    };
    let node = inputs.node_address;
    let to_mesh = mesh_rules(inputs, "");
    let to_aliases = port_rules(inputs, "", |local| alias_of(inputs, local));
    let to_containers = port_rules(inputs, "", |local| local.address);
    let from_aliases = inputs.gwbridge.map_or_else(String::new, |bridge| {
        format!(
            "\t\tip daddr {public} {} goto skep_hairpin\n",
            from_aliases(bridge, &inputs.names)
        )
    });
    format!(
        "\tchain skep_hairpin {{
{to_mesh}{to_aliases}\t\tmeta nfproto ipv4 dnat ip to {node}
\t}}
\tchain skep_hairpin_bridges {{
{to_containers}\t\tgoto skep_hairpin
\t}}
\tchain skep_hairpin_in {{
\t\t{DNAT_HAIRPIN}
{from_aliases}\t\tip daddr {public} iifgroup {ENDPOINT_GROUP} goto skep_hairpin
\t\tip daddr {public} {from_bridges} goto skep_hairpin_bridges
\t}}
\tchain skep_hairpin_out {{
\t\t{OUTPUT_DNAT_HAIRPIN}
\t\tip daddr {public} goto skep_hairpin
\t}}
"
    )
}

/// Returns the rules for ports on floating IPs that are dedicated to one service. No other published port is
/// served on these addresses, on any node.
fn dedicated_rules(inputs: &FirewallInputs<'_>) -> String {
    let mut numbers: BTreeMap<_, Vec<u16>> = BTreeMap::new();
    for entry in &inputs.dedicated {
        let key = (entry.address, entry.placeholder, entry.port.protocol);
        numbers.entry(key).or_default().push(entry.port.number);
    }
    let mut rules = String::new();
    for ((address, placeholder, protocol), numbers) in numbers {
        let name = protocol_name(protocol);
        let list = nft_set(ranges(numbers));
        rules.push_str(&format!(
            "\t\tmeta nfproto ipv4 ip daddr {address} {name} dport {list} dnat ip to {placeholder}\n"
        ));
    }
    let addresses: BTreeSet<Ipv4Addr> = inputs.dedicated.iter().map(|entry| entry.address).collect();
    for address in addresses {
        rules.push_str(&format!("\t\tmeta nfproto ipv4 ip daddr {address} accept\n"));
    }
    rules
}

/// Rules for the swarm's published ports on the addresses that `destination` matches.
fn mesh_rules(inputs: &FirewallInputs<'_>, destination: &str) -> String {
    let mesh = MESH_ADDRESS;
    port_matches(inputs.ports)
        .map(|ports| {
            format!("\t\tmeta nfproto ipv4 ip daddr != {mesh} {destination} {ports} dnat ip to {mesh}\n")
        })
        .collect()
}

/// Returns the rules that close the ports on the loopback to other interfaces. With `route_localnet`, the
/// packets of other hosts would reach the proxy of such a port.
fn loopback_port_rules(inputs: &FirewallInputs<'_>) -> String {
    let records = inputs.locals.iter().flat_map(|local| &local.ports);
    let rule = |record: &PortRecord| {
        let protocol = protocol_name(record.port().protocol);
        let (address, port) = (record.host_ip, record.host_port);
        format!("\t\tiifname != \"lo\" ip daddr {address} {protocol} dport {port} counter drop\n")
    };
    let on_loopback = records.filter(|record| record.host_ip.is_ipv4() && record.host_ip.is_loopback());
    on_loopback.map(rule).collect()
}

/// The endpoint's alias address on `docker_gwbridge`, or its own address if it has no alias.
pub fn alias_of(inputs: &FirewallInputs<'_>, local: &ConnectedEndpoint) -> Ipv4Addr {
    let alias = inputs
        .gwbridge
        .and_then(|bridge| bridge.aliases.get(&local.address));
    alias.copied().unwrap_or(local.address)
}

/// Returns the rules for ports that containers on overlays publish with `docker run -p`. `wildcard` is the
/// nft expression that matches the destination for ports bound to 0.0.0.0.
fn port_rules(
    inputs: &FirewallInputs<'_>,
    wildcard: &str,
    target: impl Fn(&ConnectedEndpoint) -> Ipv4Addr,
) -> String {
    let mut rules = String::new();
    for local in inputs.forwarded() {
        for record in local.ports.iter().filter(|record| record.host_ip.is_ipv4()) {
            rules.push_str(&port_rule(record, wildcard, target(local)));
        }
    }
    rules
}

fn port_rule(record: &PortRecord, wildcard: &str, target: Ipv4Addr) -> String {
    let PortRecord {
        host_ip,
        host_port,
        container_port,
        ..
    } = record;
    let destination = if host_ip.is_unspecified() {
        wildcard.to_string()
    } else {
        format!("ip daddr {host_ip}")
    };
    let protocol = protocol_name(record.port().protocol);
    format!(
        "\t\tmeta nfproto ipv4 {destination} {protocol} dport {host_port} dnat ip to {target}:{container_port}\n"
    )
}

#[cfg(test)]
impl<'a> FirewallInputs<'a> {
    /// The inputs of a node without containers.
    pub fn with_ports(ports: &'a BTreeSet<Port>) -> Self {
        Self {
            ports,
            dedicated: Vec::new(),
            locals: Vec::new(),
            forwarded_clients: Access::All,
            gwbridge: None,
            names: InterfaceNames::default(),
            open_bridges: BTreeSet::new(),
            switching_bridges: BTreeSet::new(),
            node_address: Ipv4Addr::new(192, 0, 2, 1),
            node_index: 1,
            data_path_port: 4789,
            public_address: None,
            extra_chains: String::new(),
        }
    }
}

#[cfg(test)]
mod tests;
