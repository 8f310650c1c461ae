//! Sample firewall scripts, one for each table, with every kind of rule that Skep writes. `skep doctor` and
//! `docker swarm init` check these scripts with `nft`, because one version of `nft` may refuse what another
//! accepts. The samples name the loopback as their interface, because every host has it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use skep_ebpf_loader::{
    EndpointEntry, FloatingIpEntry, GwbridgeEntry, LocalEndpoint, NodeEntry, Protocol, RestrictedPort,
    SourcePortEntry, Tables, UplinkEntry,
};
use skep_host::core::address::Interface;
use skep_model::{Assignments, NetworkId, PortConfig, PublishMode, TaskAssignment};

use crate::access::core::deny_list::{self, DenyTable, InstalledTable};
use crate::access::core::{allow_lists, bridge_clients, confined_bridges};
use crate::core::endpoint::ConnectedEndpoint;
use crate::core::interface_names::InterfaceNames;
use crate::core::ports::{Port, PortRecord};
use crate::dns::core::rate_limit;
use crate::dns::core::redirect::{Redirect, dns_redirect_script};
use crate::firewall::core::ruleset::{DedicatedPort, FirewallInputs, script};
use crate::firewall::core::ufw::plan::{Plan, Target};
use crate::firewall::core::ufw::rules::Rules;
use crate::firewall::core::{confined_host_ports, docker_user, ufw};
use crate::host_ports::core::docker_settings::Access;
use crate::host_ports::core::ipv6::{self as host_ports_ipv6, Ipv6Forward};
use crate::links::core::interfaces::LOOPBACK_INDEX;
use crate::mesh::core::{ipv6_hairpin, source_port_remap};
use crate::port_forwarding::core::host::HostTable;
use crate::port_forwarding::core::rules;
use crate::port_forwarding::core::table::{ForwardedPort, ForwardingTable, Transport};

/// Addresses that are reserved for documentation (RFC 5737).
const NODE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const FLOATING_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 50);
/// An address that is reserved for documentation (RFC 3849).
const NODE_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1);
/// The target address of NAT rules in the samples.
const PLACEHOLDER: Ipv4Addr = Ipv4Addr::new(169, 254, 2, 7);

/// Returns the sample scripts for `nft -f`.
pub fn scripts() -> [String; 7] {
    let outside = [IpAddr::V4(NODE), IpAddr::V6(NODE_V6)];
    [
        host_script("lo"),
        rate_limit::script(&BTreeSet::from(outside)),
        dns_redirect_script(Redirect::Nat),
        dns_redirect_script(Redirect::Stateless),
        port_forwarding_script(),
        deny_script(),
        docker_user_script(),
    ]
}

fn docker_user_script() -> String {
    let rules = docker_user::DockerUser {
        has_ipv4_rules: true,
        ..Default::default()
    };
    docker_user::script(&Tables::default(), rules, LOOPBACK_INDEX)
}

fn deny_script() -> String {
    let rules = deny_list::sample_rules(&["203.0.113.0/24", "2001:db8::1"]);
    let table = DenyTable::new(&rules, &allow_list_tables());
    InstalledTable::create(deny_list::TABLES[0], &table).1.concat()
}

fn port_forwarding_script() -> String {
    let host = forwarding_table();
    let forwards = host
        .forwarded_ports()
        .map(|port| (port, Vec::from_iter(port.to.iter().copied())));
    let forwards: Vec<rules::PortForward<'_>> = forwards.collect();
    let interfaces = [Interface {
        name: "docker0".to_string(),
        addresses: vec![NODE.into()],
    }];
    // Build the script a second time without interfaces. This covers a host behind NAT, where no interface
    // has the node's address.
    rules::script(&host, &forwards, &interfaces) + &rules::script(&host, &forwards, &[])
}

/// Returns a sample port forwarding table with two ports, which are forwarded to two other hosts. The TCP
/// port has an allow list. The UDP port must preserve the client's address.
pub fn forwarding_table() -> HostTable {
    let others = BTreeSet::from([2, 3].map(|last| Ipv4Addr::new(192, 0, 2, last)));
    let limited = ForwardedPort {
        protocol: Transport::Tcp,
        number: 80,
        from: BTreeSet::from([NODE]),
        to: others.clone(),
        allowed: "198.51.100.0/24".parse().into_iter().collect(),
        needs_address: false,
    };
    let with_address = ForwardedPort {
        protocol: Transport::Udp,
        number: 53,
        allowed: Vec::new(),
        needs_address: true,
        ..limited.clone()
    };
    let table = ForwardingTable {
        hosts: others.into_iter().chain([NODE]).collect(),
        ports: vec![limited, with_address],
        ..ForwardingTable::default()
    };
    HostTable { own: NODE, table }
}

fn host_script(interface: &str) -> String {
    let names = InterfaceNames([(LOOPBACK_INDEX, interface.to_string())].into());
    let port = |protocol, number| Port { protocol, number };
    let ports = [port(Protocol::Tcp, 80), port(Protocol::Udp, 514)];
    let dedicated = DedicatedPort {
        address: FLOATING_IP,
        placeholder: PLACEHOLDER,
        port: ports[0],
    };
    let container = container();
    let gwbridge = GwbridgeEntry {
        ifindex: LOOPBACK_INDEX,
        port_ifindex: LOOPBACK_INDEX,
        mac: [0; 6],
        address: Ipv4Net::new_assert(NODE, 24),
        aliases: [(container.address, PLACEHOLDER)].into(),
    };
    let ipv6_forwards = [Ipv6Addr::UNSPECIFIED, NODE_V6].map(|host_ip| Ipv6Forward {
        record: PortRecord {
            host_ip: host_ip.into(),
            ..container.ports[0]
        },
        target: NODE_V6,
    });
    let mut inputs = FirewallInputs {
        ports: &BTreeSet::from(ports),
        dedicated: vec![dedicated],
        locals: vec![&container],
        forwarded_clients: Access::All,
        gwbridge: Some(&gwbridge),
        open_bridges: BTreeSet::from([LOOPBACK_INDEX]),
        switching_bridges: BTreeSet::from([LOOPBACK_INDEX]),
        node_address: NODE,
        names: names.clone(),
        node_index: 1,
        data_path_port: 4789,
        public_address: Some(FLOATING_IP.into()),
        extra_chains: allow_lists::chain(&allow_list_tables(), &names)
            + &bridge_clients::chains(&protected_port_tables(), &BTreeSet::new(), &names)
            + &source_port_remap::chains(&source_port_tables(), &names)
            + &host_ports_ipv6::chain(&ipv6_forwards, &allow_list_tables(), &names)
            + &ipv6_hairpin::chains(&BTreeSet::from(ports), &allow_list_tables()),
    };
    let confined = confined_host_ports::chains(&inputs, &Assignments::default(), &allow_list_tables());
    inputs.extra_chains += &confined;
    let ufw = ufw::script::chains(&ufw_plan(), &inputs, &[NODE.into()]);
    inputs.extra_chains += &ufw;
    let senders = BTreeSet::from([LOOPBACK_INDEX]);
    inputs.extra_chains += &confined_bridges::chain(&senders, &protected_port_tables(), inputs.ports);
    script(&inputs)
}

fn ufw_plan() -> Plan {
    let rules = "-A ufw-user-input -s 203.0.113.0/24 -i eth+ -j ACCEPT
-A ufw-user-input -d 192.0.2.1/32 -p tcp --sport 53 -j DROP
-A ufw-user-input -p tcp --dport 80 -j REJECT --reject-with tcp-reset";
    let port = PortConfig {
        published_port: 80,
        ..PortConfig::default()
    };
    Plan::new(
        Arc::new(Rules::parse(rules)),
        Target::of_service(&port).as_slice(),
    )
}

/// Returns a container with two `docker run -p` ports. One port is bound to all addresses, and the other to a
/// single address.
fn container() -> ConnectedEndpoint {
    let port = |protocol: Protocol, host_ip| PortRecord {
        protocol: protocol.number(),
        host_ip,
        host_port: 8080,
        container_port: 80,
    };
    ConnectedEndpoint {
        network_id: NetworkId::new(),
        vni: 0,
        address: Ipv4Addr::new(198, 51, 100, 2),
        address_v6: None,
        ifindex: 0,
        container: 0,
        namespace: PathBuf::new(),
        internal: false,
        alias_index: Some(0),
        ports: vec![
            port(Protocol::Tcp, Ipv4Addr::UNSPECIFIED.into()),
            port(Protocol::Udp, NODE.into()),
        ],
    }
}

/// Returns sample tables whose ports are restricted with `skep.ingress.allow`.
fn allow_list_tables() -> Tables {
    let port = PortConfig {
        published_port: 8090,
        publish_mode: PublishMode::Host.into(),
        ..PortConfig::default()
    };
    let networks: [IpAddr; 2] = [NODE.into(), IpAddr::from([0x2001, 0xdb8, 0, 0, 0, 0, 0, 2])];
    // An allow list with this many networks is written as an nft set, not as one rule per network.
    let many = (0..40).map(|number| IpAddr::from([198, 51, 100, 2 * number]));
    let task = TaskAssignment {
        ports: vec![port],
        allowed: many
            .chain([networks[1]])
            .flat_map(|address| address.to_string().parse())
            .collect(),
        ..TaskAssignment::default()
    };
    let floating_ips = vec![FloatingIpEntry {
        address: FLOATING_IP.into(),
        ifindex: LOOPBACK_INDEX,
        dedicated: true,
    }];
    let published = allow_lists::host_entries(&Assignments::single(task), &floating_ips);
    Tables {
        published_v6: published.iter().take(1).cloned().collect(),
        published,
        nodes: vec![NodeEntry {
            index: 1,
            underlay: NODE.into(),
            mtu: 0,
            encrypted_mtu: 0,
            tunnel: Vec::new(),
        }],
        uplinks: vec![UplinkEntry {
            ifindex: LOOPBACK_INDEX,
            addresses: networks.to_vec(),
            ..UplinkEntry::default()
        }],
        node_addresses: networks.into(),
        floating_ips,
        ..Tables::default()
    }
}

/// Returns sample tables with ports that are closed to all containers.
fn protected_port_tables() -> Tables {
    let port = |floating_ip| RestrictedPort {
        protocol: Protocol::Tcp,
        port: 8090,
        floating_ip,
        is_protected: true,
        audits_protection: false,
    };
    let mut tables = allow_list_tables();
    tables
        .node_addresses
        .extend([IpAddr::V4(NODE), IpAddr::V6(NODE_V6)]);
    tables.policy.restricted_ports = vec![port(None), port(Some(IpAddr::V4(FLOATING_IP)))];
    tables
}

/// Returns sample tables with a task that sends from a published UDP port.
fn source_port_tables() -> Tables {
    let local = LocalEndpoint {
        ifindex: LOOPBACK_INDEX,
        container: 1,
        is_leaf: true,
    };
    Tables {
        endpoints: vec![EndpointEntry {
            vni: 0,
            address: container().address.into(),
            node: 1,
            local: Some(local),
        }],
        source_ports: vec![SourcePortEntry {
            service: 1,
            containers: [local.container].into(),
            ports: [(5060, 5061)].into(),
        }],
        ..allow_list_tables()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// nft refuses keywords as names, and new versions add keywords. For example, `tunnel` became a keyword
    /// in 1.1.7.
    #[test]
    fn names_cannot_collide_with_nft_keywords() {
        let scripts = scripts().concat();
        let words: Vec<&str> = scripts.split_whitespace().collect();
        // A declaration begins its line. Within a rule, `set` and `map` are followed by values.
        let named = scripts
            .lines()
            .filter_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
                ["table", _, name, ..] | ["chain" | "set" | "map", name, ..] => Some(name),
                _ => None,
            });
        let sets = words.iter().filter_map(|word| word.strip_prefix('@'));
        // `@th,OFFSET,LENGTH` is a field of the packet.
        let sets = sets.filter(|name| !name.starts_with("th,"));
        let names: BTreeSet<&str> = named.chain(sets).collect();
        assert!(names.len() > 15, "{names:?}");
        let others: Vec<_> = names.iter().filter(|name| !name.starts_with("skep")).collect();
        assert!(others.is_empty(), "{others:?}");
    }

    /// Shows a reviewer each change of a node's rules. Every interface is called `eth0` there.
    #[test]
    fn whole_ruleset() {
        insta::assert_snapshot!(host_script("eth0") + &docker_user_script());
    }

    #[test]
    fn samples_cover_every_rule_kind() {
        let scripts = scripts().concat();
        for rule in [
            "ip daddr 192.0.2.50 tcp dport { 80 } dnat ip to",
            "tcp dport { 80 } dnat ip to",
            "fib daddr type local tcp dport 8080 dnat ip to",
            "ip daddr 192.0.2.1 udp dport 8080 dnat ip to",
            "fib daddr type local tcp dport 8080 dnat ip6 to [2001:db8::1]:80",
            "ip6 daddr 2001:db8::1 tcp dport 8080 dnat ip6 to",
            "ip6 daddr { 2001:db8::2 } udp dport { 514 } dnat ip6 to fd73:6b65:7000:1::1",
            "ip6 saddr 2001:db8::2/128 accept",
            "ip saddr { 198.51.100.0/32,",
            "meta nfproto ipv6 fib daddr type {",
            "ip saddr { 192.0.2.1 } accept",
            "tcp masquerade to :",
            "iifname { \"lo\" } meta l4proto udp masquerade to : udp sport map { 5060 : 5061 }",
            "tcp dport { 8090 } goto skep_bridge_to_swarm",
            "dnat to jhash ip saddr",
            "ct original zone set",
            "dup to",
            "ip6 hoplimit 160-200 ip6 saddr { 2001:db8::2 }",
            "ip6 saddr and ffff:ffff:ffff:ffff:: limit rate over",
        ] {
            assert!(scripts.contains(rule), "{rule} in {scripts}");
        }
    }
}
