//! Closes the restricted ports of protected services to containers on Docker's bridges, and all restricted
//! ports to the confined ones (`confined_bridges.rs`). The data plane does the same for containers on overlay
//! networks (`ebpf/programs/src/bin/datapath/policy_leaving.rs`).
//!
//! The container's own node must refuse the connection. Other nodes see it come from a node, and allow lists
//! admit all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_ebpf_loader::Tables;

use crate::access::core::allow_lists::AddressScope;
use crate::core::constants::RESOLVER;
use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::{PREROUTING_ACCESS, is_confined};
use crate::core::nft_syntax::{accept_rules, address_matches, port_matches};
use crate::core::ports::Port;

/// Returns the nft chains; empty if no port is restricted. All bridges but `open_bridges` count as Docker's.
pub fn chains(tables: &Tables, open_bridges: &BTreeSet<u32>, names: &InterfaceNames) -> String {
    let mut ports: BTreeMap<(Option<IpAddr>, bool), BTreeSet<Port>> = BTreeMap::new();
    for entry in &tables.policy.restricted_ports {
        let key = (entry.floating_ip, entry.is_protected);
        ports.entry(key).or_default().insert(Port {
            protocol: entry.protocol,
            number: entry.port,
        });
    }
    if ports.is_empty() {
        return String::new();
    }
    let mut dedicated_rules = String::new();
    let mut shared_rules = String::new();
    for ((floating_ip, is_protected), ports) in &ports {
        for mut ports in port_matches(ports) {
            if !is_protected {
                ports += &format!(" {}", is_confined());
            }
            match floating_ip {
                Some(address) => {
                    let destination = AddressScope::Address(*address).destination();
                    dedicated_rules += &format!("\t\t{destination} {ports} goto skep_bridge_refusal\n");
                }
                None => shared_rules += &format!("\t\t{ports} goto skep_bridge_to_swarm\n"),
            }
        }
    }
    // A dedicated floating IP serves none of the ports that the other addresses share.
    let dedicated = tables.floating_ips.iter().filter(|entry| entry.dedicated);
    let dedicated = accept_rules("", "daddr", &Vec::from_iter(dedicated.map(|entry| entry.address)));
    let to_swarm = swarm_address_rules(tables);
    let not_open = names.other_input(open_bridges);
    format!(
        "\tchain skep_bridge_refusal {{
\t\tmeta l4proto tcp counter reject with tcp reset
\t\tcounter reject
\t}}
\tchain skep_bridge_to_swarm {{
{to_swarm}\t}}
\tchain skep_bridge_ports {{
\t\tct direction reply accept
\t\tip daddr {RESOLVER} accept
{dedicated_rules}{dedicated}{shared_rules}\t}}
\tchain skep_bridge_clients {{
\t\t{PREROUTING_ACCESS}
\t\tmeta iifkind \"bridge\" {not_open} goto skep_bridge_ports
\t}}
"
    )
}

/// Returns the rules that refuse packets to any node or floating IP.
fn swarm_address_rules(tables: &Tables) -> String {
    let floating_ips = tables.floating_ips.iter().map(|entry| entry.address);
    let addresses = Vec::from_iter(tables.node_addresses.iter().copied().chain(floating_ips));
    let mut destinations = address_matches("daddr", &addresses);
    // The IPv6 proxy of a host port also receives multicast. IPv4 broadcasts reach no task on an overlay.
    destinations.extend(["fib daddr type local".to_string(), AddressScope::V6.destination()]);
    let rule = |destination: &String| format!("\t\t{destination} goto skep_bridge_refusal\n");
    destinations.iter().map(rule).collect()
}

#[cfg(test)]
mod tests {
    use skep_ebpf_loader::{FloatingIpEntry, Protocol, RestrictedPort};

    use super::*;

    #[test]
    fn restricted_ports_are_closed_only_on_their_addresses() {
        let address = IpAddr::from([192, 0, 2, 50]);
        let port = |port, floating_ip, is_protected| RestrictedPort {
            protocol: Protocol::Tcp,
            port,
            floating_ip,
            is_protected,
            audits_protection: false,
        };
        let mut tables = Tables {
            floating_ips: vec![FloatingIpEntry {
                address,
                ifindex: 0,
                dedicated: true,
            }],
            ..Tables::default()
        };
        assert_eq!(chains(&tables, &BTreeSet::new(), &InterfaceNames::default()), "");
        tables.policy.restricted_ports.push(port(8080, None, false));
        let protected = [port(5432, None, true), port(3306, Some(address), true)];
        tables.policy.restricted_ports.extend(protected);
        let text = chains(&tables, &BTreeSet::new(), &InterfaceNames::default());
        let expected = "\t\tip daddr 192.0.2.50 tcp dport { 3306 } goto skep_bridge_refusal
\t\tip daddr { 192.0.2.50 } accept
\t\ttcp dport { 8080 } ct label 115 ct direction original goto skep_bridge_to_swarm
\t\ttcp dport { 5432 } goto skep_bridge_to_swarm
";
        assert!(text.contains(expected), "{text}");
    }
}
