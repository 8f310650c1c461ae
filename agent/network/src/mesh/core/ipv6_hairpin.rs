//! Firewall rules that let a container reach the routing mesh at its own node's IPv6 addresses. As with IPv4,
//! the connection enters the mesh through the node's own veth pair, and comes from the node's address.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use skep_ebpf_loader::{MESH_ADDRESS_V6, Protocol, PublishedFlags, Tables};

use crate::core::netfilter::{DNAT_PORTS, SNAT_INBOUND};
use crate::core::nft_syntax::{port_set, sorted_set};
use crate::core::ports::{Port, protocol_name};
use crate::links::core::interfaces::{ENDPOINT_GROUP, HOST_NAME};

/// Returns the ports of the routing mesh that accept IPv6 clients on the node's addresses. Returns none if
/// the mesh address is not among the addresses to which the host forwards (`routed`).
pub fn ports(tables: &Tables, routed: &BTreeSet<Ipv6Addr>) -> BTreeSet<Port> {
    if !routed.contains(&MESH_ADDRESS_V6) {
        return BTreeSet::new();
    }
    let entries = tables.published_v6.iter();
    entries
        .filter(|entry| entry.floating_ip.is_none() && !entry.flags.contains(PublishedFlags::HOST))
        .map(|entry| Port {
            protocol: entry.protocol,
            number: entry.published_port,
        })
        .collect()
}

/// Returns the nft chains for [`ports`]; empty if there are none.
///
/// The dialed address becomes the source, because the mesh tells flows apart by their source. Masquerading
/// might choose the address of a bridge, which other nodes can have too.
pub fn chains(ports: &BTreeSet<Port>, tables: &Tables) -> String {
    let addresses = tables.uplinks.iter().flat_map(|uplink| &uplink.addresses);
    let addresses = sorted_set(addresses.copied().filter(IpAddr::is_ipv6));
    let Some(addresses) = addresses.filter(|_| !ports.is_empty()) else {
        return String::new();
    };
    let mut rules = String::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let matching = ports.iter().filter(|port| port.protocol == protocol);
        if let Some(numbers) = port_set(matching.map(|port| port.number)) {
            let name = protocol_name(protocol);
            rules +=
                &format!("\t\tip6 daddr {addresses} {name} dport {numbers} dnat ip6 to {MESH_ADDRESS_V6}\n");
        }
    }
    format!(
        "\tchain skep_mesh_ipv6 {{
\t\t{DNAT_PORTS}
\t\tiifgroup != {ENDPOINT_GROUP} accept
{rules}\t}}
\tchain skep_mesh_ipv6_source {{
\t\t{SNAT_INBOUND}
\t\toifname \"{HOST_NAME}\" ip6 daddr {MESH_ADDRESS_V6} snat ip6 to ct original ip6 daddr
\t}}
"
    )
}
