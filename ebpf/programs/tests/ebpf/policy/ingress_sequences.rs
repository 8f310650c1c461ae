//! Like `sequences.rs`, for the ingress rules of `DB`. Connections use both IP versions, and either end may
//! send first after a change.

use std::collections::BTreeSet;
use std::net::IpAddr;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use skep_ebpf_loader::*;

use super::resolved::stay_idle;
use super::sequences::packet;
use super::{BLOG, DB, DB_PORT, WEB, address, address_v6, allow, identity, lab, send, set_flags};
use crate::lab::Lab;
use crate::packets::{ACK, SYN, TCP, UDP};

const STEPS: u16 = 600;
/// The identity of the stack of `WEB` and `BLOG`.
const STACK: u64 = 201;
const PORTS: [u16; 2] = [DB_PORT, 50_051];

#[derive(Clone, Copy, Debug)]
struct Connection {
    client: usize,
    client_port: u16,
    is_ipv6: bool,
    protocol: u8,
    port: u16,
}

#[derive(Clone, Debug, Default)]
struct Rules {
    /// Each entry has a peer and a port.
    entries: Vec<(u64, u16)>,
    is_audited: bool,
}

#[derive(Clone, Debug)]
enum Step {
    Rules(Rules),
    Idle,
    Open(Connection),
    /// One end of an open TCP connection sends. The flag selects the server.
    Continue(Index, bool),
}

fn steps(client_port: u16) -> impl Strategy<Value = Step> {
    let entry = (
        select(vec![identity(WEB), identity(BLOG), STACK]),
        select(&PORTS[..]),
    );
    let rules = (prop::collection::vec(entry, 0..4), prop::bool::weighted(0.15));
    let rules = rules.prop_map(|(entries, is_audited)| Rules { entries, is_audited });
    let connection = (
        select(vec![WEB, BLOG]),
        any::<bool>(),
        select(vec![TCP, TCP, UDP]),
        select(&PORTS[..]),
    );
    let connection = connection.prop_map(move |(client, is_ipv6, protocol, port)| Connection {
        client,
        client_port,
        is_ipv6,
        protocol,
        port,
    });
    prop_oneof![
        2 => rules.prop_map(Step::Rules),
        1 => Just(Step::Idle),
        4 => connection.prop_map(Step::Open),
        5 => (any::<Index>(), any::<bool>()).prop_map(|(index, is_reply)| Step::Continue(index, is_reply)),
    ]
}

impl Rules {
    /// The model.
    fn violation(&self, connection: Connection) -> Option<DropReason> {
        let has_entry = |peer: u64| self.entries.contains(&(peer, connection.port));
        let is_allowed = self.is_audited || has_entry(identity(connection.client)) || has_entry(STACK);
        (!is_allowed).then_some(DropReason::IngressRule)
    }

    fn apply(&self, lab: &mut Lab) {
        let mut flags = WorkloadFlags::INGRESS_RULES;
        flags.set(WorkloadFlags::INGRESS_AUDIT, self.is_audited);
        set_flags(lab, DB, flags);
        lab.tables.policy.rules.clear();
        for &(peer, port) in &self.entries {
            allow(lab, DB, peer, port);
        }
        lab.sync();
    }
}

impl Connection {
    fn transmit(self, lab: &mut Lab, is_reply: bool, flags: u8) -> Option<DropReason> {
        let (client, server) = ((self.client, self.client_port), (DB, self.port));
        let ((from, source_port), (to, port)) = if is_reply {
            (server, client)
        } else {
            (client, server)
        };
        let to = match self.is_ipv6 {
            true => IpAddr::V6(address_v6(to)),
            false => IpAddr::V4(address(to)),
        };
        send(
            lab,
            from,
            &packet(from, source_port, to, port, self.protocol, flags),
        )
    }
}

#[test]
fn random_sequences_of_ingress_rules_decide_like_the_model() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    for workload in lab.tables.policy.workloads.values_mut() {
        if workload.service != identity(DB) {
            workload.stack = STACK;
        }
    }
    let mut rules = Rules::default();
    rules.apply(&mut lab);
    let mut open: Vec<Connection> = Vec::new();
    let mut outcomes = BTreeSet::new();
    let mut runner = TestRunner::deterministic();
    for number in 0..STEPS {
        let step = steps(40_000 + number)
            .new_tree(&mut runner)
            .expect("a step")
            .current();
        println!("{step:?}");
        match step {
            Step::Rules(next) => {
                rules = next;
                rules.apply(&mut lab);
            }
            Step::Idle => stay_idle(&mut lab),
            Step::Open(connection) => {
                let expected = rules.violation(connection);
                assert_eq!(connection.transmit(&mut lab, false, SYN), expected, "{rules:?}");
                if expected.is_none() && connection.protocol == TCP {
                    assert_eq!(connection.transmit(&mut lab, true, SYN | ACK), None);
                    assert_eq!(connection.transmit(&mut lab, false, ACK), None);
                    open.push(connection);
                }
            }
            Step::Continue(..) if open.is_empty() => {}
            Step::Continue(index, is_reply) => {
                let at = index.index(open.len());
                let connection = open[at];
                let expected = rules.violation(connection);
                let outcome = connection.transmit(&mut lab, is_reply, ACK);
                assert_eq!(outcome, expected, "{connection:?} under {rules:?}");
                outcomes.insert((connection.is_ipv6, is_reply, expected.is_some()));
                if expected.is_some() {
                    open.swap_remove(at);
                }
            }
        }
    }
    // For each IP version and each sender, one connection was kept and one was reset.
    assert_eq!(outcomes.len(), 8, "{outcomes:?}");
}
