//! Firewall rules for connections from confined containers to published ports. The server must see
//! [`confined_source`] as the client. Allow lists would admit an address of a node or a bridge. If the
//! firewall cannot translate a connection in that way, as with IPv6, it refuses the connection.
//!
//! A connection to the routing mesh enters it on this node, whichever node the container dials. A connection
//! to another node's host-mode port is masqueraded, and loses its label. The container's node therefore gives
//! the packets an unusual TTL, from which the server's node restores the label. The TTL passes routers and
//! NAT. Whoever forges it only loses privileges.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::{CONFINED_BRIDGE_SOURCE, Tables};
use skep_model::{Assignments, PublishMode, TaskAssignment, address_ports, predefined_name};

use crate::core::netfilter::{FORWARD_BEFORE_FILTER, INPUT_BEFORE_FILTER, SNAT_CONFINED, is_confined};
use crate::core::nft_syntax::{address_matches, port_matches};
use crate::core::ports::{Port, PortRecord, ports_in_mode};
use crate::firewall::core::ruleset::{FirewallInputs, TO_HOST, confined_source};
use crate::links::core::interfaces::{ENDPOINT_GROUP, HOST_NAME};

/// The TTL or hop limit with which a confined container's packets leave for another node. Common operating
/// systems use 64, 128 or 255.
const SENT_TTL: u8 = 200;
/// The lowest value with which [`SENT_TTL`] is recognized, after 40 routers.
const MIN_RECEIVED_TTL: u8 = 160;

/// Returns the chains. A node without host ports needs only some of them.
pub fn chains(inputs: &FirewallInputs<'_>, assignments: &Assignments, tables: &Tables) -> String {
    let is_confined = is_confined();
    let source = confined_source(inputs.node_index);
    let bridge_source = Ipv4Addr::from(CONFINED_BRIDGE_SOURCE);
    let not_open = inputs.names.other_output(&inputs.open_bridges);
    let mesh_refusals: String = port_matches(inputs.ports)
        .map(|ports| format!("\t\t{is_confined} meta nfproto ipv6 {ports} ct state new counter reject\n"))
        .collect();
    let ports = host_ports(inputs, assignments);
    let (remote_clients, proxies) = match ports.is_empty() {
        true => Default::default(),
        false => (remote_client_rules(tables), proxy_chain(&ports)),
    };
    format!(
        "\tchain skep_confined_forward {{
\t\t{FORWARD_BEFORE_FILTER}
{mesh_refusals}\t\t{is_confined} meta nfproto ipv6 ct status dnat ct state new counter reject
\t\t{is_confined} meta nfproto ipv4 ip ttl set {SENT_TTL}
\t\t{is_confined} meta nfproto ipv6 ip6 hoplimit set {SENT_TTL}
\t}}
\tchain skep_confined_source {{
\t\t{SNAT_CONFINED}
\t\t{is_confined} oifname \"{HOST_NAME}\" snat ip to {source}
\t\t{is_confined} oifgroup {ENDPOINT_GROUP} snat ip to {bridge_source}
\t\t{is_confined} meta oifkind \"bridge\" {not_open} ct status dnat snat ip to {source}
\t}}
\tchain skep_confined_remote {{
{remote_clients}\t}}
{proxies}"
    )
}

/// The ports that lead to containers on this node. A task on the host's network counts as a process of the
/// host.
fn host_ports(inputs: &FirewallInputs<'_>, assignments: &Assignments) -> BTreeSet<Port> {
    let is_on_host_network = |task: &TaskAssignment| {
        let mut networks = task.networks.iter();
        networks.any(|network| predefined_name(&network.network_id) == Some("host"))
    };
    let records = inputs.locals.iter().flat_map(|local| &local.ports);
    let records = records.filter(|record| !record.host_ip.is_loopback());
    let mut ports: BTreeSet<Port> = records.map(PortRecord::port).collect();
    for task in assignments.tasks.values() {
        if !is_on_host_network(task) {
            let bound = address_ports::external(&task.spec.container);
            ports.extend(ports_in_mode(&task.ports, PublishMode::Host));
            ports.extend(ports_in_mode(&bound, PublishMode::Host));
        }
    }
    ports
}

/// Returns the rules that label the connections of other nodes' confined containers. They check the source,
/// because an outside client must not be able to hide its address.
fn remote_client_rules(tables: &Tables) -> String {
    let nodes = tables.node_addresses.iter().copied();
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = nodes.partition(IpAddr::is_ipv4);
    let mut rules = String::new();
    for (ttl, nodes) in [("ip ttl", v4), ("ip6 hoplimit", v6)] {
        for from_node in address_matches("saddr", &nodes) {
            rules +=
                &format!("\t\t{ttl} {MIN_RECEIVED_TTL}-{SENT_TTL} {from_node} {TO_HOST} goto skep_confine\n");
        }
    }
    rules
}

/// Returns the chain that refuses the connections which the firewall has not forwarded. Docker's proxy or
/// Skep's would pass them on from a bridge's address.
fn proxy_chain(ports: &BTreeSet<Port>) -> String {
    let is_confined = is_confined();
    let refusal = |ports: String| format!("\t\t{is_confined} {ports} ct state new counter reject\n");
    let rules: String = port_matches(ports).map(refusal).collect();
    format!(
        "\tchain skep_confined_proxies {{
\t\t{INPUT_BEFORE_FILTER}
{rules}\t}}
"
    )
}

#[cfg(test)]
mod tests {
    use skep_model::{NetworkAttachment, PortConfig};

    use super::*;

    /// The chains of a node whose only task has the host port 8090, and is on this network.
    fn chains_with_task(network_id: &str) -> String {
        let task = TaskAssignment {
            ports: vec![PortConfig {
                published_port: 8090,
                publish_mode: PublishMode::Host.into(),
                ..PortConfig::default()
            }],
            networks: vec![NetworkAttachment {
                network_id: network_id.into(),
                ..NetworkAttachment::default()
            }],
            ..TaskAssignment::default()
        };
        let ports = BTreeSet::new();
        let inputs = FirewallInputs::with_ports(&ports);
        let tables = Tables {
            node_addresses: [IpAddr::from([192, 0, 2, 2])].into(),
            ..Tables::default()
        };
        chains(&inputs, &Assignments::single(task), &tables)
    }

    #[test]
    fn a_task_on_a_bridge_is_not_reached_through_a_proxy() {
        let text = chains_with_task("0000000000000000000bridge");
        assert!(
            text.contains("tcp dport { 8090 } ct state new counter reject"),
            "{text}"
        );
        assert!(text.contains("ip ttl 160-200 ip saddr { 192.0.2.2 }"), "{text}");
    }

    #[test]
    fn a_task_on_the_hosts_network_stays_reachable() {
        let text = chains_with_task("000000000000000000000host");
        assert!(!text.contains("8090"), "{text}");
        assert!(text.contains("snat ip to 198.18.0.1"), "{text}");
    }
}
