//! Enforces `skep.ingress.allow` in two special cases. `control/orchestrator/src/network/allow_list.rs`
//! decides who may connect.
//! - Ports that the Docker Engine publishes (`mode=host`) get data plane entries of their own.
//! - Packets that reach the node's network stack, such as packets from a GRE tunnel, are checked by firewall
//!   rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use skep_ebpf_loader::{
    FloatingIpEntry, Protocol, PublishedEntry, PublishedFlags, PublishedTask, Tables, backend_rows,
};
use skep_model::{Address, Assignments, PublishMode, TaskAssignment, address_ports};

use crate::core::interface_names::InterfaceNames;
use crate::core::netfilter::{INPUT_ACCESS, PREROUTING_ACCESS};
use crate::core::nft_syntax::{accept_rules, family, for_gateway, nft_set, sorted_set};
use crate::core::ports::{Port, ports_in_mode, protocol_name};
use crate::links::core::interfaces::{ENDPOINT_GROUP, HOST_NAME};

/// Converts a list of allowed client networks to the data plane's type.
pub fn networks(allowed: &[Address]) -> Arc<[IpNet]> {
    allowed.iter().map(|address| address.net()).collect()
}

/// Whether an allow list or a ban closes the task's host-mode ports to some clients. Such a task must not
/// start before the data plane has these ports' entries.
pub fn has_restricted_host_ports(assignments: &Assignments, task: &TaskAssignment) -> bool {
    let has_host_port = task
        .ports
        .iter()
        .any(|port| port.publish_mode() == PublishMode::Host)
        || !address_ports::external(&task.spec.container).is_empty();
    !task.allowed.is_empty() || (has_host_port && !assignments.deny_list.is_empty())
}

/// Adds the entries of [`host_entries`] to `tables`, which must already have the routing mesh's ports.
pub fn add_host_entries(assignments: &Assignments, tables: &mut Tables) {
    let key = |entry: &PublishedEntry| (entry.protocol, entry.published_port, entry.floating_ip);
    let in_mesh: BTreeSet<_> = tables.published.iter().map(key).collect();
    for entry in host_entries(assignments, &tables.floating_ips) {
        // While a port changes between host mode and ingress mode, the ingress entry takes precedence.
        if in_mesh.contains(&key(&entry)) {
            continue;
        }
        if entry.floating_ip.is_none_or(|address| address.is_ipv6()) {
            tables.published_v6.push(entry.clone());
        }
        tables.published.push(entry);
    }
}

/// Returns the data plane entries for host-mode ports that have an allow list. While any client is banned,
/// returns entries for all host-mode ports. Each port gets one entry for the node's own addresses. It also
/// gets one entry for each floating IP that is dedicated to a service, because the eBPF programs do not apply
/// the first entry to such an address.
pub fn host_entries(assignments: &Assignments, floating_ips: &[FloatingIpEntry]) -> Vec<PublishedEntry> {
    let mut tasks: BTreeMap<Port, &TaskAssignment> = BTreeMap::new();
    for task in assignments.tasks.values() {
        let bound = address_ports::external(&task.spec.container);
        for port in ports_in_mode(&[&task.ports[..], &bound[..]].concat(), PublishMode::Host) {
            let current = tasks.entry(port).or_insert(task);
            // When a new task replaces an old one on the port, the new task's allow list applies.
            if current.should_stop() {
                *current = task;
            }
        }
    }
    let dedicated = floating_ips.iter().filter(|entry| entry.dedicated);
    let dedicated = dedicated.map(|entry| Some(entry.address));
    let addresses: Vec<Option<IpAddr>> = [None].into_iter().chain(dedicated).collect();
    let limited = tasks
        .iter()
        .filter(|(_, task)| has_restricted_host_ports(assignments, task));
    let mut lists: BTreeMap<&str, Arc<[IpNet]>> = BTreeMap::new();
    let no_tasks: Arc<[PublishedTask]> = Arc::new([]);
    let mut entries = Vec::new();
    for (port, task) in limited {
        let allowed = lists.entry(&task.id).or_insert_with(|| networks(&task.allowed));
        entries.extend(addresses.iter().map(|address| PublishedEntry {
            protocol: port.protocol,
            published_port: port.number,
            target_port: port.number,
            seed: 0,
            rows_log2: *backend_rows::ROWS_LOG2.start(),
            algorithm: backend_rows::ALGORITHM,
            ingress_vni: 0,
            flags: PublishedFlags::HOST,
            floating_ip: *address,
            allowed: allowed.clone(),
            tasks: no_tasks.clone(),
        }));
    }
    entries
}

/// The addresses on which a port is served: one floating IP, or all addresses of one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressScope {
    Address(IpAddr),
    V4,
    V6,
}

impl AddressScope {
    /// Returns the nft expression for packets to these addresses. It also matches broadcasts and multicasts,
    /// because UDP sockets receive them.
    pub fn destination(self) -> String {
        const TYPES: &str = "fib daddr type { local, broadcast, anycast, multicast }";
        match self {
            AddressScope::Address(address) => format!("{} daddr {address}", family(address)),
            AddressScope::V4 => format!("meta nfproto ipv4 {TYPES}"),
            AddressScope::V6 => format!("meta nfproto ipv6 {TYPES}"),
        }
    }
}

/// Returns each published port with the addresses on which it is served.
pub fn scoped_ports(tables: &Tables) -> impl Iterator<Item = (AddressScope, &PublishedEntry)> {
    let v4 = tables.published.iter().map(|entry| (AddressScope::V4, entry));
    let v6 = tables.published_v6.iter().map(|entry| (AddressScope::V6, entry));
    v4.chain(v6)
        .map(|(scope, entry)| (entry.floating_ip.map_or(scope, AddressScope::Address), entry))
}

/// Returns the firewall chains that enforce allow lists in the node's stack; empty if no port has a list.
/// Connections are always allowed from this node's processes and containers, and from other nodes.
///
/// Packets from uplinks are checked here, too, because the uplink's eBPF program lets through packets that it
/// cannot parse. Examples are packets with many IPv6 headers or stacked VLAN tags. The stack would deliver
/// these to a host-mode port, or to the mesh.
pub fn chain(tables: &Tables, names: &InterfaceNames) -> String {
    let limited: Vec<_> = scoped_ports(tables)
        .filter(|(_, entry)| !entry.allowed.is_empty())
        .collect();
    if limited.is_empty() {
        return String::new();
    }
    // Each distinct allow list gets one chain, and a map leads from each port to its chain.
    let mut lists: BTreeMap<&[IpNet], usize> = BTreeMap::new();
    let mut ports: BTreeMap<(AddressScope, Protocol), BTreeMap<u16, usize>> = BTreeMap::new();
    for shared in limited.chunk_by(|(_, first), (_, other)| Arc::ptr_eq(&first.allowed, &other.allowed)) {
        let next = lists.len();
        let list = *lists.entry(&shared[0].1.allowed).or_insert(next);
        for (scope, entry) in shared {
            let numbers = ports.entry((*scope, entry.protocol)).or_default();
            numbers.insert(entry.published_port, list);
        }
    }
    let lists: String = lists
        .iter()
        .map(|(allowed, list)| list_chain(*list, allowed))
        .collect();
    let rules = ports
        .iter()
        .map(|(key, numbers)| (key.0, dispatch_rule(*key, numbers)));
    lists + &base_chain(tables, &Vec::from_iter(rules), names)
}

/// Returns the chains that apply `port_rules` to the packets of outside clients. Each rule comes with the
/// addresses that it matches.
///
/// An administrator's `REDIRECT` rule can lead to a host port's proxy from any other port, so the second chain
/// runs after it. That chain exempts no containers or nodes, because their policy has seen only the other port.
pub fn base_chain(tables: &Tables, port_rules: &[(AddressScope, String)], names: &InterfaceNames) -> String {
    let rules = |is_dedicated: bool| -> String {
        let rules = port_rules.iter();
        let rules = rules.filter(|(scope, _)| matches!(scope, AddressScope::Address(_)) == is_dedicated);
        rules.map(|(_, rule)| rule.as_str()).collect()
    };
    let dedicated_rules = rules(true);
    let other_rules = rules(false);
    let dedicated = tables.floating_ips.iter().filter(|entry| entry.dedicated);
    let dedicated = accept_rules("", "daddr", &Vec::from_iter(dedicated.map(|entry| entry.address)));
    let not_uplink = names.other_input(tables.uplinks.iter().map(|uplink| uplink.ifindex));
    let primary = tables.uplinks.iter().filter(|uplink| !uplink.is_secondary);
    let from_primary = names.input(primary.map(|uplink| uplink.ifindex));
    let nodes = tables.nodes.iter().map(|node| node.underlay);
    let nodes: Vec<IpAddr> = nodes.chain(tables.node_aliases.keys().copied()).collect();
    let nodes = accept_rules(&format!("{from_primary} "), "saddr", &nodes);
    // A container's connection to its gateway has DNAT, but keeps its port. The rule names no bridge, because a
    // saved ruleset must load before the bridge exists.
    let gateway = tables.gwbridge.as_ref().map_or_else(String::new, |bridge| {
        let (address, for_gateway) = (bridge.address.addr(), for_gateway());
        format!("\t\tmeta iifkind \"bridge\" {not_uplink} ip daddr {address} {for_gateway} accept\n")
    });
    // TCP resets are always accepted. When a client is no longer allowed, the uplink's eBPF program resets
    // its connection. The client then sends its own reset, which must reach the task to close the connection.
    format!(
        "\tchain skep_access {{
\t\t{PREROUTING_ACCESS}
\t\tiifname {{ \"lo\", \"{HOST_NAME}\" }} accept
{nodes}\t\tiifgroup {ENDPOINT_GROUP} accept
\t\tmeta iifkind \"bridge\" {not_uplink} accept
\t\tct direction reply accept
\t\ttcp flags & (syn | rst) == rst accept
{dedicated_rules}{dedicated}{other_rules}\t}}
\tchain skep_access_redirected {{
\t\t{INPUT_ACCESS}
\t\tiifname \"lo\" accept
\t\tct status & dnat == 0 accept
{gateway}\t\tct direction reply accept
{dedicated_rules}{dedicated}{other_rules}\t}}
"
    )
}

/// Returns the rule that sends each packet to the allow-list chain of its port.
fn dispatch_rule((scope, protocol): (AddressScope, Protocol), lists: &BTreeMap<u16, usize>) -> String {
    let destination = scope.destination();
    let lists = lists
        .iter()
        .map(|(port, list)| format!("{port} : goto skep_allowed_{list}"));
    let protocol = protocol_name(protocol);
    format!("\t\t{destination} {protocol} dport vmap {}\n", nft_set(lists))
}

/// Returns the chain that accepts packets from the `allowed` networks and drops all others.
fn list_chain(list: usize, allowed: &[IpNet]) -> String {
    /// Lists up to this length get one rule per network instead of a set, because each set slows down the
    /// creation of further sets.
    const MAX_INLINE_NETWORKS: usize = 32;
    // Older versions of nft refuse networks that overlap.
    let allowed = IpNet::aggregate(&allowed.to_vec());
    let rules = |name: &str| -> String {
        let networks = allowed.iter().filter(|network| family(**network) == name);
        let mut networks: Vec<String> = networks.map(ToString::to_string).collect();
        if networks.len() > MAX_INLINE_NETWORKS {
            networks = Vec::from_iter(sorted_set(networks));
        }
        let rule = |networks: &String| format!("\t\t{name} saddr {networks} accept\n");
        networks.iter().map(rule).collect()
    };
    let rules = ["ip", "ip6"].map(rules).concat();
    format!("\tchain skep_allowed_{list} {{\n{rules}\t\tcounter drop\n\t}}\n")
}

#[cfg(test)]
mod tests {
    use skep_model::{PortConfig, TaskState};

    use super::*;
    use crate::access::core::deny_list::sample_rules;

    fn task(id: &str, state: TaskState, allowed: &[&str]) -> Assignments {
        let port = PortConfig {
            target_port: 80,
            published_port: 8090,
            publish_mode: PublishMode::Host.into(),
            ..Default::default()
        };
        Assignments::single(TaskAssignment {
            id: id.into(),
            desired_state: state.into(),
            ports: vec![port],
            allowed: allowed.iter().map(|text| text.parse().unwrap()).collect(),
            ..Default::default()
        })
    }

    #[test]
    fn allow_list_comes_from_the_running_task() {
        let items = [
            task("a", TaskState::Shutdown, &[]),
            task("b", TaskState::Running, &["10.0.0.0/8", "fd00::/8"]),
            task("c", TaskState::Shutdown, &["192.0.2.1"]),
        ];
        let items = items.into_iter().collect();
        let dedicated = FloatingIpEntry {
            address: "192.0.2.200".parse().unwrap(),
            ifindex: 1,
            dedicated: true,
        };
        let entries = host_entries(&items, &[dedicated]);
        assert_eq!(entries.len(), 2);
        for (entry, address) in entries.iter().zip([None, Some(dedicated.address)]) {
            assert_eq!((entry.published_port, entry.floating_ip), (8090, address));
            assert_eq!(
                *entry.allowed,
                ["10.0.0.0/8", "fd00::/8"].map(|t| t.parse().unwrap())
            );
        }
        assert!(host_entries(&task("a", TaskState::Running, &[]), &[]).is_empty());
    }

    #[test]
    fn a_port_on_one_address_is_restricted_unless_on_the_loopback() {
        let mut items = task("a", TaskState::Running, &["10.0.0.0/8"]);
        let task = items.tasks.get_mut("a").unwrap();
        task.ports.clear();
        let ports = "127.0.0.1:81:80,192.0.2.1:82:80".to_string();
        task.spec
            .container
            .labels
            .insert(address_ports::LABEL.to_string(), ports);
        let entries = host_entries(&items, &[]);
        assert_eq!(
            Vec::from_iter(entries.iter().map(|entry| entry.published_port)),
            [82]
        );
    }

    #[test]
    fn bans_restrict_host_ports_without_an_allow_list() {
        let is_restricted = |items: &Assignments| has_restricted_host_ports(items, &items.tasks["a"]);
        assert!(is_restricted(&task("a", TaskState::Running, &["10.0.0.0/8"])));
        let mut items = task("a", TaskState::Running, &[]);
        assert!(!is_restricted(&items));
        items.deny_list = sample_rules(&["192.0.2.1"]).list;
        assert!(is_restricted(&items));
        // A port whose number the node has yet to choose counts, too.
        items.tasks.get_mut("a").unwrap().ports[0].published_port = 0;
        assert!(is_restricted(&items));
        items.tasks.get_mut("a").unwrap().ports[0].publish_mode = PublishMode::Ingress.into();
        assert!(!is_restricted(&items));
    }

    #[test]
    fn ports_with_equal_lists_share_a_chain() {
        let limited = host_entries(&task("a", TaskState::Running, &["10.0.0.0/8"]), &[]).remove(0);
        let mut tables = Tables {
            published: vec![PublishedEntry {
                allowed: Arc::new([]),
                ..limited.clone()
            }],
            uplinks: vec![skep_ebpf_loader::UplinkEntry {
                ifindex: 7,
                addresses: vec!["192.0.2.1".parse().unwrap()],
                ..Default::default()
            }],
            ..Tables::default()
        };
        assert_eq!(chain(&tables, &InterfaceNames::default()), "");
        tables
            .published
            .extend((1..=10_000).map(|published_port| PublishedEntry {
                published_port,
                protocol: Protocol::Udp,
                allowed: limited.allowed.to_vec().into(),
                ..limited.clone()
            }));
        let text = chain(&tables, &InterfaceNames::default());
        assert!(text.lines().count() < 30);
        assert!(text.contains("ip saddr 10.0.0.0/8 accept\n\t\tcounter drop"));
        assert!(text.contains("udp dport vmap { 1 : goto skep_allowed_0, 2 : goto skep_allowed_0,"));
        assert!(!text.contains("8090 : goto skep_allowed_1") && !text.contains("tcp dport"));
    }
}
