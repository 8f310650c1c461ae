//! Compares the eBPF programs with a model, for a random sequence of rule changes, DNS responses, idle times
//! and packets. The model's decisions depend only on the current rules. So the test fails if a change of
//! rules disturbs traffic that both the old and the new rules allow. This file covers egress rules, and
//! `ingress_sequences.rs` covers ingress rules.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use skep_ebpf_loader::*;

use super::resolved::stay_idle;
use super::{WEB, address_v6, allow, frame, identity, lab, send, set_flags};
use crate::lab::Lab;
use crate::packets::{ACK, Frame, RST, SYN, TCP, UDP};

const STEPS: u16 = 600;
/// The patterns of each name: the name itself, and a wildcard.
const NAMES: [[u64; 2]; 3] = [[10, 20], [11, 20], [12, 21]];
const PEERS: [u64; 6] = [RuleKey::INTERNET, 10, 11, 12, 20, 21];
const PORTS: [u16; 2] = [443, 50_051];
const SERVERS: usize = 3;

#[derive(Clone, Copy, Debug)]
struct Connection {
    server: usize,
    protocol: u8,
    port: u16,
}

#[derive(Clone, Debug)]
enum Step {
    /// Replaces the egress rules. Each has a peer and a port.
    Rules(Vec<(u64, u16)>),
    /// A name resolves to a server's address.
    Resolve([u64; 2], usize),
    Idle,
    Open(Connection),
    /// The client sends in one of its open TCP connections.
    Continue(Index),
}

fn steps() -> impl Strategy<Value = Step> {
    let rules = prop::collection::vec((select(&PEERS[..]), select(&PORTS[..])), 0..7);
    let connection = (0..SERVERS, select(vec![TCP, TCP, UDP]), select(&PORTS[..]));
    let connection = connection.prop_map(|(server, protocol, port)| Connection {
        server,
        protocol,
        port,
    });
    prop_oneof![
        2 => rules.prop_map(Step::Rules),
        1 => (select(&NAMES[..]), 0..SERVERS).prop_map(|(name, server)| Step::Resolve(name, server)),
        3 => Just(Step::Idle),
        5 => connection.prop_map(Step::Open),
        2 => any::<Index>().prop_map(Step::Continue),
    ]
}

#[derive(Debug, Default)]
struct Model {
    rules: Vec<(u64, u16)>,
    /// For each server, the patterns of the names that have resolved to it.
    patterns: [BTreeSet<u64>; SERVERS],
    /// For each server, the number of idle times since its last DNS response or packet.
    idle: [u32; SERVERS],
}

impl Model {
    fn has_name_rule(&self, connection: Connection) -> bool {
        let mut patterns = self.patterns[connection.server].iter();
        patterns.any(|pattern| self.rules.contains(&(*pattern, connection.port)))
    }

    fn violation(&self, connection: Connection) -> Option<DropReason> {
        let is_allowed = self.rules.contains(&(RuleKey::INTERNET, connection.port))
            || (self.has_name_rule(connection) && self.idle[connection.server] < 2);
        (!is_allowed).then_some(DropReason::EgressRule)
    }
}

fn server_address(server: usize, is_ipv6: bool) -> IpAddr {
    match is_ipv6 {
        true => Ipv6Addr::new(0x2001, 0xdb8, 0x98, 0, 0, 0, 0, 7 + server as u16).into(),
        false => Ipv4Addr::new(198, 51, 100, 7 + server as u8).into(),
    }
}

/// Like [`frame`], for both IP versions and without data. The programs do not verify the checksum.
pub fn packet(from: usize, source_port: u16, to: IpAddr, port: u16, protocol: u8, flags: u8) -> Vec<u8> {
    let to_v4 = match to {
        IpAddr::V4(to) => to,
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    };
    let mut bytes = Frame {
        payload: Vec::new(),
        ..frame(from, source_port, to_v4, port, protocol, flags)
    }
    .bytes();
    if let IpAddr::V6(to) = to {
        let length = (bytes.len() - 34) as u8;
        let head = [0x86, 0xdd, 0x60, 0, 0, 0, 0, length, protocol, 64];
        bytes.splice(
            12..34,
            [&head[..], &address_v6(from).octets(), &to.octets()].concat(),
        );
    }
    bytes
}

/// The kernel and the model, side by side.
struct Run {
    lab: Lab,
    is_ipv6: bool,
    resolved: ResolvedAddresses,
    model: Model,
    /// The open TCP connections, each with its client port.
    open: Vec<(u16, Connection)>,
    outcomes: BTreeSet<&'static str>,
}

impl Run {
    fn transmit(&mut self, client_port: u16, connection: Connection, flags: u8) -> Option<DropReason> {
        let to = server_address(connection.server, self.is_ipv6);
        let bytes = packet(WEB, client_port, to, connection.port, connection.protocol, flags);
        send(&mut self.lab, WEB, &bytes)
    }

    fn set_rules(&mut self, rules: Vec<(u64, u16)>) {
        self.lab.tables.policy.rules.clear();
        for &(peer, port) in &rules {
            allow(&mut self.lab, WEB, peer, port);
        }
        self.lab.sync();
        self.model.rules = rules;
    }

    /// Writes what the node's DNS server writes for a response.
    fn resolve(&mut self, name: [u64; 2], server: usize) {
        let (service, ip) = (identity(WEB), server_address(server, self.is_ipv6));
        let now = Datapath::now().expect("a clock");
        for (pattern, _) in self.model.rules.iter().filter(|(peer, _)| name.contains(peer)) {
            self.resolved.admit(service, *pattern, ip, 1, now).expect("admit");
        }
        self.resolved
            .remember(service, &name, ip, 1, now)
            .expect("remember");
        self.model.patterns[server].extend(name);
        self.model.idle[server] = 0;
    }

    fn connect(&mut self, client_port: u16, connection: Connection) {
        let expected = self.model.violation(connection);
        let outcome = self.transmit(client_port, connection, SYN);
        assert_eq!(outcome, expected, "{connection:?} in {:?}", self.model);
        if expected.is_some() {
            let is_expired = self.model.has_name_rule(connection);
            self.outcomes
                .insert(if is_expired { "expired" } else { "refused" });
            return;
        }
        self.model.idle[connection.server] = 0;
        if connection.protocol == TCP {
            assert_eq!(self.transmit(client_port, connection, ACK), None);
            self.open.push((client_port, connection));
        }
    }

    fn resume(&mut self, at: usize) {
        let (client_port, connection) = self.open[at];
        self.model.idle[connection.server] = 0;
        let expected = self.model.violation(connection);
        let outcome = self.transmit(client_port, connection, ACK);
        assert_eq!(outcome, expected, "open {connection:?} in {:?}", self.model);
        self.outcomes
            .insert(if expected.is_some() { "reset" } else { "kept" });
        if expected.is_some() {
            // The data plane's own reset may still be queued. Close the flow before the next step.
            self.transmit(client_port, connection, RST);
            self.open.swap_remove(at);
        }
    }
}

#[test]
fn random_sequences_decide_like_the_model() {
    compare(lab(Lab::with_passive_peer(), 0), false);
}

#[test]
fn random_sequences_decide_like_the_model_for_ipv6() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    lab.enable_ipv6();
    // The programs refuse IPv6 that the host would not forward.
    let host = &lab.nodes[0].space;
    host.run(|| std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1"))
        .expect("forwarding");
    host.ip("route add 2001:db8:98::/64 dev eth0");
    compare(lab, true);
}

fn compare(mut lab: Lab, is_ipv6: bool) {
    set_flags(&mut lab, WEB, WorkloadFlags::EGRESS_RULES);
    lab.sync();
    let resolved = lab.nodes[0].with(|d| d.resolved_addresses()).expect("a map");
    let mut run = Run {
        lab,
        is_ipv6,
        resolved,
        model: Model::default(),
        open: Vec::new(),
        outcomes: BTreeSet::new(),
    };
    let mut runner = TestRunner::deterministic();
    for number in 0..STEPS {
        let step = steps().new_tree(&mut runner).expect("a step").current();
        println!("{step:?}");
        match step {
            Step::Rules(rules) => run.set_rules(rules),
            Step::Resolve(name, server) => run.resolve(name, server),
            Step::Idle => {
                stay_idle(&mut run.lab);
                run.model.idle = run.model.idle.map(|count| count + 1);
            }
            Step::Open(connection) => run.connect(40_000 + number, connection),
            Step::Continue(_) if run.open.is_empty() => {}
            Step::Continue(index) => run.resume(index.index(run.open.len())),
        }
    }
    assert_eq!(
        run.outcomes,
        BTreeSet::from(["expired", "kept", "refused", "reset"])
    );
}
