//! Firewall rules that keep outgoing connections from using a published port as their source port. The
//! uplinks' eBPF program cannot query the kernel's connection tracking, so it would deliver the replies to
//! the service that publishes the port.
//!
//! Reserving the port with a socket (`io/port_reservation.rs`) is not enough, because masquerading keeps a
//! container's source port even if that port is reserved. So these rules run before Docker's rules, and give
//! such a connection another port.
//!
//! The exception is a task that sends UDP from a target port of its own service (`source_ports.rs`). If the
//! eBPF programs expect the replies, they mark the datagram, and the rules give it the published port.

use std::collections::BTreeSet;

use skep_ebpf_loader::{Protocol, PublishedEntry, PublishedFlags, Tables};

use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::{SNAT_SOURCE_PORTS, SOURCE_PORT_ZONE};
use crate::core::nft_syntax::{nft_set, port_set, sorted_set};
use crate::core::ports::protocol_name;
use crate::links::core::interfaces::ENDPOINT_GROUP;

/// The lowest port that a process can bind without privileges.
const FIRST_UNPRIVILEGED_PORT: u16 = 1024;

/// Returns the nft set and chains that move outgoing connections off published ports. If no port is
/// published, returns only an empty `skep_check_snat_port`, which the firewall runs after every SNAT.
///
/// Connections from Docker's bridges and from overlay networks are always masqueraded. Connections from other
/// interfaces, such as a VPN, may or may not be masqueraded, so the rules detect it at run time. If a
/// masqueraded packet would leave with a published source port, the rules drop it and remember the interface
/// that it came from. The sender's next packet then gets another port.
pub fn chains(tables: &Tables, names: &InterfaceNames) -> String {
    let uplinks = tables.uplinks.iter().map(|uplink| uplink.ifindex);
    let floating_ips = tables.floating_ips.iter().map(|entry| entry.ifindex);
    let uplinks: BTreeSet<u32> = uplinks
        .chain(floating_ips)
        .filter(|ifindex| *ifindex != 0)
        .collect();
    let mut dispatch = String::new();
    let mut remap = String::new();
    let mut check = String::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let name = protocol_name(protocol);
        let v4 = intercepted_ports(&tables.published, protocol);
        let v6 = intercepted_ports(&tables.published_v6, protocol);
        let Some((first, last)) = widest_gap(&(&v4 | &v6)) else {
            continue;
        };
        for (family, ports) in [("ipv4", v4), ("ipv6", v6)] {
            if let Some(ports) = port_set(ports) {
                // Use an anonymous set for the ports. nft 1.0.6 crashes when it lists a named port set that a
                // later version of nft has created.
                let is_taken = format!("meta nfproto {family} {name} sport {ports}");
                dispatch += &format!("\t\t{is_taken} goto skep_remap_port_{name}\n");
                check += &format!("\t\t{is_taken} goto skep_port_conflict\n");
            }
        }
        remap += &remap_chain(name, first, last);
    }
    if dispatch.is_empty() || uplinks.is_empty() {
        return "\tchain skep_check_snat_port {\n\t}\n".to_string();
    }
    let not_uplink = names.other_output(uplinks);
    let is_marked = format!("ct original zone {SOURCE_PORT_ZONE}");
    let marked = marked_chain(tables, names);
    format!(
        "\tset skep_masqueraded {{
\t\ttype iface_index . nf_proto; flags dynamic; size 4096;
\t}}
{remap}{marked}\tchain skep_source_ports {{
\t\t{SNAT_SOURCE_PORTS}
\t\t{not_uplink} accept
\t\t{is_marked} goto skep_own_source_port
{dispatch}\t}}
\tchain skep_port_conflict {{
\t\tfib saddr type local add @skep_masqueraded {{ meta iif . meta nfproto }} counter drop
\t}}
\tchain skep_check_snat_port {{
\t\t{not_uplink} accept
\t\t{is_marked} accept
{check}\t}}
"
    )
}

/// Returns the chain that gives a marked datagram its published port. The rules can lag behind the eBPF maps.
/// A datagram without a rule is dropped, because its flow would otherwise keep a wrong port.
fn marked_chain(tables: &Tables, names: &InterfaceNames) -> String {
    let mut rules = String::new();
    for entry in &tables.source_ports {
        let endpoints = tables.endpoints.iter();
        let endpoints = endpoints.filter(|endpoint| entry.has_endpoint(endpoint));
        let interfaces = Vec::from_iter(
            endpoints
                .clone()
                .filter_map(|endpoint| Some(endpoint.local?.ifindex)),
        );
        let from_veths = (!interfaces.is_empty()).then(|| names.input(&interfaces));
        let from_aliases = tables.gwbridge.as_ref().and_then(|bridge| {
            let aliases = sorted_set(endpoints.filter_map(|endpoint| bridge.alias(endpoint.address)))?;
            Some(format!("{} ip saddr {aliases}", names.input([bridge.ifindex])))
        });
        let ports = entry.ports.iter();
        let ports = nft_set(ports.map(|(target, published)| format!("{target} : {published}")));
        for source in from_veths.into_iter().chain(from_aliases) {
            rules += &format!("\t\t{source} meta l4proto udp masquerade to : udp sport map {ports}\n");
        }
    }
    format!("\tchain skep_own_source_port {{\n{rules}\t\tcounter drop\n\t}}\n")
}

/// Returns the chain that gives a connection a free source port in place of a published one. The chain also
/// covers the node's own sockets. While the agent is down, published ports are not reserved, so the kernel
/// may pick one as a socket's source port.
fn remap_chain(name: &str, first: u16, last: u16) -> String {
    let masquerade = format!("meta l4proto {name} masquerade to :{first}-{last}");
    format!(
        "\tchain skep_remap_port_{name} {{
\t\tfib saddr type local meta l4proto {name} snat to :{first}-{last}
\t\tiifgroup {ENDPOINT_GROUP} {masquerade}
\t\tmeta nfproto ipv4 iifname \"docker*\" {masquerade}
\t\tmeta nfproto ipv4 iifname \"br-*\" {masquerade}
\t\tmeta iif . meta nfproto @skep_masqueraded {masquerade}
\t}}
"
    )
}

/// Returns the ports that the uplink's eBPF program intercepts or checks on the node's own addresses. UDP
/// ports in host mode are left out. A UDP server may send first, and its peers expect the packets to come
/// from the server's own port.
fn intercepted_ports(entries: &[PublishedEntry], protocol: Protocol) -> BTreeSet<u16> {
    let is_taken = |entry: &&PublishedEntry| {
        let keeps_port = entry.flags.contains(PublishedFlags::HOST) && protocol == Protocol::Udp;
        entry.protocol == protocol && entry.floating_ip.is_none() && !keeps_port
    };
    let entries = entries.iter().filter(is_taken);
    entries.map(|entry| entry.published_port).collect()
}

/// Returns the first and last port of the longest range of free ports. Returns `None` if `taken` is empty or
/// leaves no port free.
fn widest_gap(taken: &BTreeSet<u16>) -> Option<(u16, u16)> {
    if taken.is_empty() {
        return None;
    }
    let above = || taken.range(FIRST_UNPRIVILEGED_PORT..).copied();
    let firsts = [Some(FIRST_UNPRIVILEGED_PORT)]
        .into_iter()
        .chain(above().map(|port| port.checked_add(1)));
    let lasts = above().map(|port| port - 1).chain([u16::MAX]);
    let gaps = firsts.zip(lasts).filter_map(|(first, last)| Some((first?, last)));
    gaps.filter(|(first, last)| first <= last)
        .max_by_key(|(first, last)| last - first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_ports_come_from_the_widest_gap() {
        let gap = |taken: &[u16]| widest_gap(&taken.iter().copied().collect());
        assert_eq!(gap(&[]), None);
        assert_eq!(gap(&[80, 443]), Some((1024, 65_535)));
        assert_eq!(gap(&[1024, 8080, 51_820]), Some((8081, 51_819)));
        assert_eq!(gap(&[60_000, 65_535]), Some((1024, 59_999)));
        assert_eq!(gap(&(1..=u16::MAX).collect::<Vec<_>>()), None);
    }

    #[test]
    fn nothing_published_leaves_no_rule() {
        assert_eq!(
            chains(&Tables::default(), &InterfaceNames::default()),
            "\tchain skep_check_snat_port {\n\t}\n"
        );
    }
}
