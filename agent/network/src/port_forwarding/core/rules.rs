//! The nftables table `skep_migration` and its routes. The table runs before Docker's and Skep's own NAT
//! rules.
//!
//! A new connection to a forwarded port is DNATed to another host. Connection tracking keeps the connection
//! on that host even if the rules change. The first packet has a TTL of 255, which tells the other host not
//! to forward it again. There are two modes:
//!
//! - **Masqueraded**: the source becomes this host's address. This works in every network.
//! - **Transparent**: the source stays the client's address, and DSCP holds this host's number. The other
//!   host marks the connection with that number, and routes the replies through this host. A TTL of 255 on
//!   arrival shows that no router lies between the two (RFC 5082).

use std::net::Ipv4Addr;

use ipnet::IpNet;
use skep_host::core::address::Interface;
use skep_host::core::iptables::is_docker_bridge;

use crate::core::constants::RESOLVER;
use crate::core::netfilter::{self, Hook};
use crate::core::nft_syntax::{delete_table, nft_set, port_set};
use crate::links::core::interfaces::NAME_PREFIX;
use crate::port_forwarding::core::host::{
    HostTable, MARK_ACCEPTED, MARK_FORWARDED, MARK_MASQUERADED, SENDER_MASK, TEST_CLIENT, TEST_PORT,
    sender_mark,
};
use crate::port_forwarding::core::table::{ForwardedPort, Transport};

/// The name of the nftables table. It is in the family `ip`, because Docker Swarm's routing mesh has no IPv6.
pub const TABLE: &str = "skep_migration";
const MARK_MASK: u32 = MARK_FORWARDED | MARK_ACCEPTED | SENDER_MASK;
/// Docker Swarm encrypts the packets that have exactly this mark (moby libnetwork/drivers/overlay/encryption.go).
const SWARM_IPSEC_MARK: u32 = 0x00d0_c4e3;
/// The source ports of masqueraded connections. They lie above the ports that a swarm chooses for services.
const SOURCE_PORTS: &str = "32768-65535";
/// The base for routing table numbers. Replies that go through host number N use the table
/// `ROUTING_TABLE_BASE + N`.
const ROUTING_TABLE_BASE: u32 = 29_440;
/// The priority and protocol number of Skep's routing rules. With this priority, Skep's rules usually come
/// before those of other programs. No other program is known to use this protocol number.
const OWN_RULES: &str = "priority 97 protocol 115";
const OWN_ROUTES: &str = "proto 115";

/// A port that this host forwards, and its current target hosts.
pub type PortForward<'a> = (&'a ForwardedPort, Vec<Ipv4Addr>);

/// The script for `nft -f` that removes the table if it exists.
pub fn removal_script() -> String {
    delete_table(&format!("ip {TABLE}"))
}

/// The script for `nft -f` that replaces the table in one transaction. Ports without target hosts get no
/// rules.
pub fn script(host: &HostTable, forwards: &[PortForward<'_>], interfaces: &[Interface]) -> String {
    let forwards: Vec<&PortForward<'_>> = forwards
        .iter()
        .filter(|(_, targets)| !targets.is_empty())
        .collect();
    let chains = [
        outbound_chains(host, &forwards, interfaces),
        inbound_chains(host),
        snat_chains(host, interfaces),
        loopback_chains(host.own, &forwards),
        udp_zones(&forwards),
    ];
    format!("{}table ip {TABLE} {{\n{}}}\n", removal_script(), chains.concat())
}

/// The commands for `ip -batch` that route replies back through the host that forwarded the connection
/// transparently.
pub fn routes(host: &HostTable) -> String {
    let commands = |(number, sender): (u32, Ipv4Addr)| {
        let table = ROUTING_TABLE_BASE + number;
        let mark = sender_mark(number);
        let mask = MARK_FORWARDED | SENDER_MASK;
        format!(
            "route replace default via {sender} table {table} {OWN_ROUTES}\n\
             rule add fwmark {mark:#x}/{mask:#x} lookup {table} {OWN_RULES}\n"
        )
    };
    host.senders().map(commands).collect()
}

/// The commands for `ip -batch` that undo [`routes`].
pub fn routes_removal() -> String {
    format!("rule flush {OWN_RULES}\nroute flush table all {OWN_ROUTES}\n")
}

fn chain(name: &str, rules: impl IntoIterator<Item = String>) -> String {
    let rules: String = rules.into_iter().map(|rule| format!("\t\t{rule}\n")).collect();
    format!("\tchain skep_{name} {{\n{rules}\t}}\n")
}

fn base_chain(name: &str, hook: Hook, rules: impl IntoIterator<Item = String>) -> String {
    chain(name, [hook.to_string()].into_iter().chain(rules))
}

fn add_mark(bits: u32) -> String {
    format!("ct mark set ct mark | {bits:#x}")
}

/// Returns an nftables match for each protocol that has ports.
fn port_matches<'a>(ports: impl Iterator<Item = &'a ForwardedPort> + Clone) -> Vec<String> {
    let for_protocol = |protocol: Transport| {
        let ports = ports.clone().filter(|port| port.protocol == protocol);
        let numbers = port_set(ports.map(|port| port.number))?;
        Some(format!("{} dport {numbers}", protocol.as_str()))
    };
    [Transport::Tcp, Transport::Udp]
        .into_iter()
        .filter_map(for_protocol)
        .collect()
}

/// Returns the chains that choose the destination host of each new connection. As in Skep's routing mesh, the
/// swarm's own hosts and containers may always connect.
fn outbound_chains(host: &HostTable, forwards: &[&PortForward<'_>], interfaces: &[Interface]) -> String {
    let bridges = interfaces.iter().map(|interface| interface.name.as_str());
    let bridges = bridges.filter(|name| is_docker_bridge(name)).chain(["lo"]);
    let internal_sources = [
        "meta iif 0".to_string(),
        format!("iifname {}", nft_set(bridges.map(|name| format!("\"{name}\"")))),
        format!("iifname \"{NAME_PREFIX}*\""),
        format!("ip saddr {}", nft_set(&host.table.hosts)),
    ];
    let mut text = chain(
        "internal_clients",
        internal_sources.map(|is_own| format!("{is_own} {}", add_mark(MARK_MASQUERADED))),
    );
    // Ports with equal rules share a chain.
    let mut bodies: Vec<Vec<String>> = Vec::new();
    let mut entries = Vec::new();
    for (port, targets) in forwards {
        let body = forward_rules(host, port, targets);
        let index = bodies
            .iter()
            .position(|existing| *existing == body)
            .unwrap_or(bodies.len());
        if index == bodies.len() {
            bodies.push(body);
        }
        entries.push((
            port.protocol,
            format!("{} : goto skep_forward_{index}", port.number),
        ));
    }
    for (index, body) in bodies.into_iter().enumerate() {
        text += &chain(&format!("forward_{index}"), body);
    }
    let by_port = |protocol: Transport| {
        let entries = Vec::from_iter(
            entries
                .iter()
                .filter(|(other, _)| *other == protocol)
                .map(|(_, entry)| entry),
        );
        (!entries.is_empty()).then(|| format!("{} dport vmap {}", protocol.as_str(), nft_set(entries)))
    };
    let ports = [Transport::Tcp, Transport::Udp].into_iter().filter_map(by_port);
    // Skip packets to `RESOLVER`, so that a service on port 53 does not get the DNS queries of Skep's
    // containers.
    text += &chain(
        "ports",
        [format!("ip daddr {RESOLVER} return")].into_iter().chain(ports),
    );
    // A health check (`targets.rs`) sets a mark on its socket. Copy that mark to the connection.
    let marks = [MARK_MASQUERADED].into_iter().chain(host.transparent_mark());
    let tests = marks.map(|mark| format!("meta mark {mark:#x} ct mark set meta mark"));
    let rules = tests.chain(["fib daddr type local goto skep_ports".to_string()]);
    text + &base_chain("output", netfilter::OUTPUT_DNAT_FIRST, rules)
}

/// Returns the rules that forward one port. All connections of one client go to the same host, so that
/// `skep.ingress.affinity` keeps working.
fn forward_rules(host: &HostTable, port: &ForwardedPort, targets: &[Ipv4Addr]) -> Vec<String> {
    let is_client = format!("ct mark & {MARK_FORWARDED:#x} == 0");
    let mut rules = vec!["jump skep_internal_clients".to_string()];
    if !port.allowed.is_empty() {
        let mut allowed = IpNet::aggregate(&port.allowed);
        allowed.retain(|network| network.addr().is_ipv4());
        rules.push(match allowed.as_slice() {
            [] => format!("{is_client} counter drop"),
            allowed => format!("{is_client} ip saddr != {} counter drop", nft_set(allowed)),
        });
    }
    let mark = host
        .transparent_mark()
        .filter(|_| port.needs_address)
        .unwrap_or(MARK_MASQUERADED);
    rules.push(format!("{is_client} {}", add_mark(mark)));
    let buckets = targets
        .iter()
        .enumerate()
        .map(|(bucket, target)| format!("{bucket} : {target}"));
    let count = targets.len();
    rules.push(format!(
        "counter dnat to jhash ip saddr mod {count} seed 0x1 map {}",
        nft_set(buckets)
    ));
    rules
}

/// Returns the chains for packets from other hosts. The chains keep a connection from being forwarded twice,
/// respond to health checks on [`TEST_PORT`], and route replies back through the forwarding host.
fn inbound_chains(host: &HostTable) -> String {
    let is_masqueraded = format!("ip saddr {} ip ttl > 128", nft_set(&host.table.hosts));
    let mut first = vec!["fib daddr type != local return".to_string()];
    for ports in port_matches(host.table.ports.iter()) {
        first.push(format!("{is_masqueraded} {ports} {}", add_mark(MARK_ACCEPTED)));
    }
    first.push(format!("{is_masqueraded} return"));
    let mut replies = Vec::new();
    for (number, _) in host.senders() {
        let mark = sender_mark(number);
        let mask = MARK_FORWARDED | SENDER_MASK;
        first.push(format!("ip ttl 255 ip dscp {number} {} return", add_mark(mark)));
        replies.push(format!(
            "ct mark & {mask:#x} == {mark:#x} meta mark set meta mark | {mark:#x}"
        ));
    }
    first.push("goto skep_ports".to_string());
    let reply = "ct direction reply jump skep_replies".to_string();
    // A forged packet can make Swarm's VXLAN packets count as replies. With another mark, they would bypass IPsec.
    let own_reply = format!("meta mark != {SWARM_IPSEC_MARK:#x} {reply}");
    let reject =
        |is_test: &str| format!("{is_test} tcp dport {TEST_PORT} fib daddr type local reject with tcp reset");
    let rejects = [
        reject(&is_masqueraded),
        reject(&format!("ip saddr {TEST_CLIENT} ip ttl 255")),
    ];
    [
        base_chain("prerouting", netfilter::DNAT_MIGRATION, first),
        chain("replies", replies),
        base_chain("output_replies", netfilter::OUTPUT_REROUTE, [own_reply]),
        base_chain(
            "after_dnat",
            netfilter::PREROUTING_MIGRATION_REPLIES,
            rejects.into_iter().chain([reply]),
        ),
    ]
    .concat()
}

/// Returns the chains that set the source address, TTL and DSCP of forwarded connections. A client address
/// that must be preserved is SNATed to itself, so that no later rule masquerades it.
fn snat_chains(host: &HostTable, interfaces: &[Interface]) -> String {
    let has = |mark: u32| format!("ct mark & {MARK_MASK:#x} == {mark:#x}");
    let mut addresses = interfaces.iter().flat_map(|interface| &interface.addresses);
    // Behind NAT, `host.own` is not on any interface of this host, so it cannot be the SNAT address.
    let masquerade = match addresses.any(|address| *address == host.own) {
        true => format!("snat to {}:{SOURCE_PORTS}", host.own),
        false => format!("masquerade to :{SOURCE_PORTS}"),
    };
    let tag =
        |mark: u32, number: u32| format!("ct state new {} ip ttl set 255 ip dscp set {number}", has(mark));
    let mut sources = vec![format!(
        "{} meta l4proto {{ tcp, udp }} {masquerade}",
        has(MARK_MASQUERADED)
    )];
    let mut tags = vec![tag(MARK_MASQUERADED, 0)];
    if let Some((transparent, number)) = host.transparent_mark().zip(host.number()) {
        sources.push(format!("meta mark {transparent:#x} snat to {TEST_CLIENT}"));
        sources.push(format!("{} snat to ip saddr", has(transparent)));
        tags.push(tag(transparent, number));
    }
    base_chain("snat", netfilter::SNAT_MIGRATION, sources)
        + &base_chain("set_ttl_dscp", netfilter::POSTROUTING_MIGRATION, tags)
}

/// Returns the chains that let this host's processes reach forwarded ports on 127.0.0.1. These packets carry
/// the host's address while they are routed, because the kernel does not route loopback addresses to or from
/// other hosts. The alternative, `route_localnet`, would open all local ports to the network.
fn loopback_chains(local_address: Ipv4Addr, forwards: &[&PortForward<'_>]) -> String {
    const LOOPBACK: &str = "127.0.0.0/8";
    let is_sent = format!("ct mark & {MARK_FORWARDED:#x} != 0");
    let out = |which: &str| format!("ip saddr {LOOPBACK} {which} ip saddr set {local_address}");
    let ports = port_matches(forwards.iter().map(|(port, _)| *port));
    let first = ports
        .iter()
        .map(|ports| out(&format!("ct status & confirmed == 0 {ports}")));
    let later = out(&format!("ct direction original {is_sent}"));
    let reply = format!("ct direction reply {is_sent} ct original ip saddr {LOOPBACK} ip daddr set");
    [
        base_chain("loopback_out", netfilter::OUTPUT_MANGLE, first.chain([later])),
        base_chain(
            "loopback_reply",
            netfilter::PREROUTING_MIGRATION_LOOPBACK,
            [format!("{reply} {local_address}")],
        ),
        base_chain(
            "loopback_in",
            netfilter::INPUT_AFTER_NAT,
            [format!("{reply} ct original ip saddr")],
        ),
    ]
    .concat()
}

/// Returns the rules that put each UDP port into a conntrack zone that is derived from the port's target
/// hosts. When the targets change, the zone changes too, and the kernel treats existing flows as new.
/// Otherwise a UDP flow that never pauses would stay with its old host forever.
fn udp_zones(forwards: &[&PortForward<'_>]) -> String {
    let zone = |targets: &[Ipv4Addr]| {
        let mix = |hash: u32, target: &Ipv4Addr| {
            (hash ^ target.to_bits())
                .wrapping_mul(0x9e37_79b1)
                .rotate_left(15)
        };
        1 + targets.iter().fold(0, mix) % u32::from(u16::MAX)
    };
    let udp = forwards
        .iter()
        .filter(|(port, _)| port.protocol == Transport::Udp);
    let zones = Vec::from_iter(udp.map(|(port, targets)| format!("{} : {}", port.number, zone(targets))));
    if zones.is_empty() {
        return String::new();
    }
    let rule = format!(
        "fib daddr type local ct original zone set udp dport map {}",
        nft_set(zones)
    );
    // The prerouting chain skips the loopback. Packets that the host sends to itself already got their
    // conntrack zone in the output chain.
    base_chain(
        "zones",
        netfilter::PREROUTING_RAW,
        [format!("iif != \"lo\" {rule}")],
    ) + &base_chain("own_zones", netfilter::OUTPUT_RAW, [rule])
}
