//! Compares the decisions of the eBPF programs with a simple model, for random rule sets. The rule sets replace
//! each other in one kernel, so the test also covers connections that an earlier set allowed.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use skep_ebpf_loader::*;

use super::{address, frame, identity, send};
use crate::lab::{Lab, node_address};
use crate::packets::{ACK, SYN, TCP, UDP};
use crate::workloads::APP;

const RULE_SETS: usize = 40;
const CONTAINERS: usize = 5;
const STACKS: [u64; 2] = [201, 202];
const PORTS: [u16; 3] = [80, 443, 5432];
const NETWORKS: [&str; 5] = [
    "0.0.0.0/0",
    "::/0",
    "172.16.0.0/12",
    "172.20.0.0/16",
    "172.20.0.9/32",
];
/// The outside destinations, and whether each is on the internet. The last one is a node.
const OUTSIDE: [([u8; 4], bool); 6] = [
    ([198, 51, 100, 7], true),
    ([172, 20, 0, 9], false),
    ([172, 21, 0, 9], false),
    ([100, 64, 0, 1], false),
    ([169, 254, 169, 254], false),
    ([192, 0, 2, 2], false),
];

#[derive(Clone, Debug)]
struct Service {
    stack: u64,
    is_proxy: bool,
    is_gateway: bool,
    audits_from: bool,
    audits_out: bool,
    from: Option<Vec<(u64, PortRange)>>,
    /// A network of `None` is the internet.
    out: Option<Vec<(Option<IpNet>, PortRange)>>,
}

#[derive(Clone, Debug)]
struct RuleSet {
    /// Empty, or one of the isolation flags.
    isolation: WorkloadFlags,
    services: Vec<Service>,
}

#[derive(Clone, Copy, Debug)]
struct Connection {
    client: usize,
    client_port: u16,
    /// The server's container, unless the server is outside.
    server: Option<usize>,
    address: Ipv4Addr,
    protocol: u8,
    port: u16,
}

fn rule_sets() -> impl Strategy<Value = RuleSet> {
    use prop::collection::vec;
    use prop::sample::select;
    let range = (select(&PORTS[..]), select(&PORTS[..]), 1..=3_u16).prop_map(|(a, b, protocols)| PortRange {
        first: a.min(b),
        last: a.max(b),
        protocols,
    });
    let ports = prop_oneof![Just(PortRange::ALL), range].boxed();
    let peer = select(Vec::from_iter((0..CONTAINERS).map(identity).chain(STACKS)));
    let network = select(&NETWORKS[..]).prop_map(|text| text.parse::<IpNet>().expect("a network"));
    let from = prop::option::of(vec((peer, ports.clone()), 0..4));
    let out = prop::option::of(vec((prop::option::weighted(0.7, network), ports), 0..4));
    let rare = || prop::bool::weighted(0.15);
    let service = (select(&STACKS[..]), rare(), rare(), (rare(), rare()), from, out);
    let service = service.prop_map(|(stack, is_proxy, is_gateway, audit, from, out)| Service {
        stack,
        is_proxy,
        is_gateway,
        audits_from: audit.0,
        audits_out: audit.1,
        from,
        out,
    });
    let isolation = select(vec![
        WorkloadFlags::empty(),
        WorkloadFlags::ISOLATED,
        WorkloadFlags::ISOLATED_AUDIT,
    ]);
    (isolation, vec(service, CONTAINERS)).prop_map(|(isolation, services)| RuleSet { isolation, services })
}

impl RuleSet {
    /// The model: the enforced rule that forbids the connection.
    fn violation(&self, connection: &Connection) -> Option<DropReason> {
        let bit = if connection.protocol == TCP {
            PortRange::TCP
        } else {
            PortRange::UDP
        };
        let has_port = |range: &PortRange| {
            range.protocols & bit != 0 && (range.first..=range.last).contains(&connection.port)
        };
        let client = &self.services[connection.client];
        let out = client.out.as_ref().filter(|_| !client.audits_out);
        let Some(index) = connection.server else {
            let is_internet = OUTSIDE.contains(&(connection.address.octets(), true));
            let matches = |network: &Option<IpNet>| {
                network.map_or(is_internet, |network| {
                    network.contains(&std::net::IpAddr::V4(connection.address))
                })
            };
            let is_allowed = out?
                .iter()
                .any(|(network, range)| matches(network) && has_port(range));
            return (!is_allowed).then_some(DropReason::EgressRule);
        };
        let server = &self.services[index];
        if out.is_some() && server.is_gateway {
            return Some(DropReason::EgressRule);
        }
        let names = [identity(connection.client), client.stack];
        let mut rules = server.from.iter().flatten();
        if client.is_gateway || rules.any(|(peer, range)| names.contains(peer) && has_port(range)) {
            return None;
        }
        if server.from.is_some() && !server.audits_from {
            return Some(DropReason::IngressRule);
        }
        let is_cut_off =
            self.isolation == WorkloadFlags::ISOLATED && client.stack != server.stack && !client.is_proxy;
        is_cut_off.then_some(DropReason::Isolated)
    }

    fn policy(&self) -> Policy {
        let mut policy = Policy::default();
        for (container, service) in self.services.iter().enumerate() {
            let subject = identity(container);
            let flags = [
                (service.from.is_some(), WorkloadFlags::INGRESS_RULES),
                (service.out.is_some(), WorkloadFlags::EGRESS_RULES),
                (service.audits_from, WorkloadFlags::INGRESS_AUDIT),
                (service.audits_out, WorkloadFlags::EGRESS_AUDIT),
                (service.is_proxy, WorkloadFlags::PROXY),
                (service.is_gateway, WorkloadFlags::GATEWAY),
            ];
            let workload = Workload {
                service: subject,
                stack: service.stack,
                flags: flags
                    .iter()
                    .filter(|(is_set, _)| *is_set)
                    .fold(self.isolation, |all, (_, flag)| all | *flag),
                pad: 0,
            };
            policy
                .workloads
                .insert((APP, address(container).into()), workload);
            for &(peer, range) in service.from.iter().flatten() {
                policy
                    .rules
                    .entry(RuleKey { subject, peer })
                    .or_default()
                    .insert(range);
            }
            for &(network, range) in service.out.iter().flatten() {
                let peer = RuleKey::INTERNET;
                match network {
                    Some(network) => policy
                        .egress_networks
                        .entry((subject, network))
                        .or_default()
                        .insert(range),
                    None => policy
                        .rules
                        .entry(RuleKey { subject, peer })
                        .or_default()
                        .insert(range),
                };
            }
        }
        policy
    }
}

/// All connections from a container to another container or to the outside.
fn connections(client_port: u16) -> Vec<Connection> {
    let mut all = Vec::new();
    for client in 0..CONTAINERS {
        let inside = (0..CONTAINERS)
            .filter(|server| *server != client)
            .map(|server| (Some(server), address(server)));
        for (server, address) in inside.chain(OUTSIDE.map(|(address, _)| (None, address.into()))) {
            for (protocol, port) in [(TCP, PORTS[0]), (UDP, PORTS[1]), (TCP, PORTS[2])] {
                all.push(Connection {
                    client,
                    client_port,
                    server,
                    address,
                    protocol,
                    port,
                });
            }
        }
    }
    all
}

fn request(lab: &mut Lab, connection: &Connection, flags: u8) -> Option<DropReason> {
    let Connection {
        client,
        client_port,
        address,
        protocol,
        port,
        ..
    } = *connection;
    send(
        lab,
        client,
        &frame(client, client_port, address, port, protocol, flags).bytes(),
    )
}

/// Sends a reply if the server is a container. Returns `None` otherwise.
fn reply(lab: &mut Lab, connection: &Connection, flags: u8) -> Option<Option<DropReason>> {
    let Connection {
        client,
        client_port,
        server,
        protocol,
        port,
        ..
    } = *connection;
    let reply = frame(server?, port, address(client), client_port, protocol, flags);
    Some(send(lab, server?, &reply.bytes()))
}

#[test]
fn random_rules_decide_like_the_model() {
    let mut lab = Lab::with_passive_peer();
    assert_eq!(node_address(2).octets(), OUTSIDE[5].0);
    lab.network(APP, "10.0.1.0/24", false);
    for container in 0..CONTAINERS {
        lab.container(0, &[(APP, address(container))]);
    }
    let mut runner = TestRunner::deterministic();
    let mut open: Vec<Connection> = Vec::new();
    let mut outcomes: BTreeMap<Option<DropReason>, usize> = BTreeMap::new();
    for round in 0..RULE_SETS {
        let rules = rule_sets().new_tree(&mut runner).expect("a rule set").current();
        lab.tables.policy = rules.policy();
        lab.sync();
        for connection in open.drain(..) {
            let expected = rules.violation(&connection);
            assert_eq!(
                request(&mut lab, &connection, ACK),
                expected,
                "open {connection:?} under {rules:#?}"
            );
            if let Some(outcome) = reply(&mut lab, &connection, ACK).filter(|_| expected.is_none()) {
                assert_eq!(outcome, None, "reply in open {connection:?} under {rules:#?}");
            }
        }
        for connection in connections(40_000 + round as u16) {
            let expected = rules.violation(&connection);
            assert_eq!(
                request(&mut lab, &connection, SYN),
                expected,
                "{connection:?} under {rules:#?}"
            );
            *outcomes.entry(expected).or_default() += 1;
            if expected.is_some() {
                continue;
            }
            let outcome = reply(&mut lab, &connection, SYN | ACK).flatten();
            assert_eq!(outcome, None, "reply in {connection:?} under {rules:#?}");
            // The ports of a UDP flow that is older than all rules do not show who the client is.
            if connection.protocol == TCP {
                open.push(connection);
            }
        }
    }
    assert!(
        outcomes.len() == 4 && outcomes.values().all(|count| *count > 20),
        "{outcomes:?}"
    );
}
