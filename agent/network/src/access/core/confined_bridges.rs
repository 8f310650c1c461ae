//! Keeps a confined container confined when it sends through one of Docker's bridges. Its packets to the
//! swarm's addresses count as confined, like those that the data plane marks.
//!
//! The container is recognized by its port on the bridge, because it can forge its addresses. Only the family
//! `bridge` sees that port, and only the family `inet` knows the local addresses. So there are two steps.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skep_ebpf_loader::{CONFINED_SENDER_MARK, Tables, WorkloadFlags};

use crate::core::endpoint::Endpoints;
use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::PREROUTING_FIRST;
use crate::core::nft_syntax::{address_matches, delete_table, port_matches};
use crate::core::ports::Port;
use crate::links::core::interfaces::Snapshot;

/// The table of the first step. It exists only while it is needed, because a kernel may lack its family.
pub const TABLE_NAME: &str = "skep_bridged";
pub const TABLE_CHAIN: &str = "skep_confined_senders";

/// The interface indexes of containers' bridge ports, by the interface index of each overlay endpoint.
pub type BridgePorts = BTreeMap<u32, BTreeSet<u32>>;

/// Finds the bridge ports that lead into the same network namespace as an endpoint.
pub fn find_ports(snapshot: &Snapshot, locals: &Endpoints) -> BridgePorts {
    let mut by_namespace: BTreeMap<i32, BTreeSet<u32>> = BTreeMap::new();
    for link in snapshot.links.iter().filter(|link| link.bridge.is_some()) {
        if let Some(namespace) = link.peer_namespace {
            by_namespace.entry(namespace).or_default().insert(link.index);
        }
    }
    let ports = locals.values().filter_map(|local| {
        let namespace = snapshot.by_index(local.ifindex)?.peer_namespace?;
        Some((local.ifindex, by_namespace.get(&namespace)?.clone()))
    });
    ports.collect()
}

/// Selects the ports of confined containers.
pub fn confined_ports(ports: &BridgePorts, locals: &Endpoints, tables: &Tables) -> BTreeSet<u32> {
    let confined = locals.values().filter(|local| {
        let workload = tables
            .policy
            .workloads
            .get(&(local.vni, IpAddr::V4(local.address)));
        workload.is_some_and(|workload| workload.flags.contains(WorkloadFlags::CONFINED))
    });
    let found = confined.filter_map(|local| ports.get(&local.ifindex));
    found.flatten().copied().collect()
}

/// Returns the script that replaces the table of the first step, or removes it if `senders` is empty.
pub fn script(senders: &BTreeSet<u32>, names: &InterfaceNames) -> String {
    let removal = delete_table(&format!("bridge {TABLE_NAME}"));
    if senders.is_empty() {
        return removal;
    }
    let from_senders = names.input(senders);
    format!(
        "{removal}table bridge {TABLE_NAME} {{
\tchain {TABLE_CHAIN} {{
\t\t{PREROUTING_FIRST}
\t\t{from_senders} meta mark set {CONFINED_SENDER_MARK:#x}
\t}}
}}
"
    )
}

/// Returns the chain of the second step, which has no rules without `senders`. `published` are the ports of the
/// routing mesh. They are refused at unconfirmed addresses, which may belong to other hosts.
pub fn chain(senders: &BTreeSet<u32>, tables: &Tables, published: &BTreeSet<Port>) -> String {
    let rules = match senders.is_empty() {
        true => String::new(),
        false => sender_rules(tables, published),
    };
    format!("\tchain skep_confined_bridges {{\n{rules}\t}}\n")
}

fn sender_rules(tables: &Tables, published: &BTreeSet<Port>) -> String {
    let mut rules = String::new();
    let unconfirmed = Vec::from_iter(tables.unconfirmed_addresses.iter().copied());
    for destination in address_matches("daddr", &unconfirmed) {
        for ports in port_matches(published) {
            rules += &format!("\t\t{destination} {ports} ct direction original counter reject\n");
        }
    }
    let floating_ips = tables.floating_ips.iter().map(|entry| entry.address);
    let addresses = Vec::from_iter(tables.node_addresses.iter().copied().chain(floating_ips));
    let mut destinations = address_matches("daddr", &addresses);
    destinations.push("fib daddr type local".to_string());
    // The IPv6 proxy of a host port also receives multicast.
    destinations.push("ip6 daddr ff00::/8".to_string());
    for destination in destinations {
        rules += &format!("\t\t{destination} goto skep_confine\n");
    }
    rules
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use skep_ebpf_loader::Workload;

    use super::*;
    use crate::core::endpoint::ConnectedEndpoint;
    use crate::links::core::interfaces::Link;

    #[test]
    fn only_the_bridge_ports_of_confined_containers_are_marked() {
        let link = |index, bridge, peer_namespace| Link {
            index,
            bridge,
            peer_namespace,
            ..Link::default()
        };
        let snapshot = Snapshot {
            links: vec![
                link(1, None, Some(0)),
                link(2, None, Some(1)),
                // This endpoint is not yet in its container.
                link(3, None, None),
                link(11, Some(9), Some(0)),
                link(12, Some(9), Some(1)),
                link(13, Some(9), None),
            ],
            ..Snapshot::default()
        };
        let mut tables = Tables::default();
        let mut locals = Endpoints::new();
        let (enforced, audited) = (WorkloadFlags::CONFINED, WorkloadFlags::CONFINED_AUDIT);
        for (number, flags) in [(1_u8, enforced), (2, audited), (3, enforced)] {
            let local = ConnectedEndpoint {
                network_id: "app".into(),
                vni: 1,
                address: Ipv4Addr::new(10, 0, 1, number),
                address_v6: None,
                ifindex: number.into(),
                container: number.into(),
                namespace: "/n/a".into(),
                internal: false,
                alias_index: None,
                ports: Vec::new(),
            };
            let workload = Workload {
                service: 1,
                stack: 1,
                flags,
                ..Workload::default()
            };
            tables
                .policy
                .workloads
                .insert((1, local.address.into()), workload);
            locals.insert(number.to_string(), local);
        }
        let ports = find_ports(&snapshot, &locals);
        assert_eq!(confined_ports(&ports, &locals, &tables), BTreeSet::from([11]));
    }
}
