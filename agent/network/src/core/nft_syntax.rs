//! Formats the parts of nftables scripts that several of Skep's tables need.

use std::collections::BTreeSet;
use std::fmt::Display;

use ipnet::IpNet;
use skep_ebpf_loader::{GATEWAY_MAC, Protocol};

use crate::core::endpoint::format_mac;
use crate::core::ports::{Port, protocol_name, ranges};

/// Matches the packets on `docker_gwbridge` that a container has sent to its gateway. The data plane sets this
/// source MAC address on no other packet.
pub fn for_gateway() -> String {
    format!("ether saddr {}", format_mac(GATEWAY_MAC))
}

/// Returns the commands that delete a table if it exists. `table` includes the family, as in `inet skep`. The
/// commands first declare the table, because deleting a missing table is an error.
pub fn delete_table(table: &str) -> String {
    format!("table {table}\ndelete table {table}\n")
}

/// Formats a set or a map. The caller must pass at least one element, because nft has no empty sets.
pub fn nft_set(elements: impl IntoIterator<Item = impl Display>) -> String {
    let elements: Vec<String> = elements.into_iter().map(|element| element.to_string()).collect();
    format!("{{ {} }}", elements.join(", "))
}

/// Formats a set in text order and without duplicates. Returns `None` if there are no elements.
pub fn sorted_set(elements: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let elements: BTreeSet<String> = elements.into_iter().map(|element| element.to_string()).collect();
    (!elements.is_empty()).then(|| nft_set(elements))
}

/// Formats a set of ports, with consecutive ports as ranges. Returns `None` if there are no ports.
pub fn port_set(numbers: impl IntoIterator<Item = u16>) -> Option<String> {
    let ranges = ranges(numbers);
    (!ranges.is_empty()).then(|| nft_set(ranges))
}

/// The nft keyword for the family of an address or a network.
pub fn family(address: impl Into<IpNet>) -> &'static str {
    match address.into() {
        IpNet::V4(_) => "ip",
        IpNet::V6(_) => "ip6",
    }
}

/// Returns one accept rule for each address family in `addresses`. A rule matches a packet if `condition`
/// holds and the packet's `field` (`saddr` or `daddr`) is in `addresses`.
pub fn accept_rules<A: Copy + Display + Into<IpNet>>(
    condition: &str,
    field: &str,
    addresses: &[A],
) -> String {
    let rule = |matches: &String| format!("\t\t{condition}{matches} accept\n");
    address_matches(field, addresses).iter().map(rule).collect()
}

/// Returns the expressions that match `addresses` in `field` (`saddr` or `daddr`), one for each family.
pub fn address_matches<A: Copy + Display + Into<IpNet>>(field: &str, addresses: &[A]) -> Vec<String> {
    let expression = |name: &str| {
        let set = sorted_set(addresses.iter().filter(|address| family(**address) == name))?;
        Some(format!("{name} {field} {set}"))
    };
    ["ip", "ip6"].into_iter().filter_map(expression).collect()
}

/// Returns the expressions that match these destination ports, one for each protocol in use.
pub fn port_matches(ports: &BTreeSet<Port>) -> impl Iterator<Item = String> {
    [Protocol::Tcp, Protocol::Udp]
        .into_iter()
        .filter_map(move |protocol| {
            let ports = ports.iter().filter(|port| port.protocol == protocol);
            let numbers = port_set(ports.map(|port| port.number))?;
            Some(format!("{} dport {numbers}", protocol_name(protocol)))
        })
}
