//! Fuzzes the probes. Three nodes share one floating IP, and exchange their packets. The fuzzer's input
//! replaces the parts of some packets from node 3. These packets are validly signed, because any node of the
//! swarm has the key and may be hostile or of another version.

use std::collections::BTreeSet;
use std::time::Duration;

use ring::hmac;
use skep_fuzz::{Format, Target, reach};

use crate::core::lease::{AddressProbe, Environment};
use crate::core::lease_status::Reason;
use crate::core::message::{Claim, ClaimResponse, MAX_LEN, Message, Part, Tenure, Verdict};
use crate::core::probe_spec::{Lease, Peer, ProbeSpec};
use crate::core::state_machine::Node;

const NODES: [u32; 3] = [1, 2, 3];
const HOSTILE: u32 = 3;
const TAG_LEN: usize = 32;
const STEP: Duration = Duration::from_millis(100);

fn target() -> Target {
    Target {
        name: "probe",
        format: Format::Bytes,
        samples: samples(),
        words: Vec::new(),
        inputs_per_seed: 25,
        seeds: 8,
        memory: 1 << 20,
        reaches: &["opened", "held", "withdrawn"],
        start: || Box::new(run),
    }
}

#[test]
fn search_fuzz_probe() {
    target().search();
}

fn lease() -> Lease {
    Lease {
        index: 7,
        epoch: 1,
        owners: NODES.to_vec(),
        observers: NODES.to_vec(),
        stale_nodes: Vec::new(),
        is_recovered: false,
    }
}

fn samples() -> Vec<Vec<u8>> {
    let index = 7;
    let number = 1;
    let epoch = 1;
    let tenure = Tenure {
        term: 1,
        since_unix_ms: 1,
        previous: Some(1),
        reason: Reason::HandedOver(1),
    };
    let response = |verdict| {
        let term = 1;
        let holder = Some(1);
        Part::ClaimResponse(ClaimResponse {
            index,
            number,
            epoch,
            verdict,
            term,
            holder,
        })
    };
    let parts = [
        Part::Suspected(vec![1, 2]),
        Part::Withdrawn {
            generation: 1,
            chunk: 0,
            chunks: 1,
            hashes: vec![5, 6],
        },
        Part::Claim(Claim {
            index,
            epoch,
            observers: 0,
            number,
            renews: true,
            tenure: Some(tenure),
        }),
        response(Verdict::Granted),
        response(Verdict::Denied {
            to: Some(2),
            left: STEP,
        }),
        Part::Transfer { index, number, to: 2 },
        Part::Refuse { index },
        Part::Conflict { index },
        Part::Release { index, number },
        Part::Holder { index, tenure },
        Part::Config(Lease { epoch: 2, ..lease() }),
    ];
    let mut samples = parts.map(|part| part.to_bytes()).to_vec();
    samples.push(samples.concat());
    samples
}

struct Host;

impl Environment for Host {
    fn may_hold(&mut self, _: u32, _: bool) -> bool {
        true
    }

    fn allows_minority(&self, _: u32) -> bool {
        true
    }

    fn probe_address(&mut self, _: u32) -> AddressProbe {
        AddressProbe::Unanswered
    }

    fn unix_ms(&self) -> u64 {
        1
    }
}

fn run(parts: &[u8]) {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &[1; 32]);
    assert_eq!(
        Message::open(&key, parts),
        None,
        "a packet without a signature opens"
    );
    let address = ([10, 0, 0, 1], 1).into();
    let spec = ProbeSpec {
        peers: NODES.map(|index| Peer { index, address }).to_vec(),
        leases: vec![lease()],
        ..ProbeSpec::default()
    };
    let mut nodes = NODES.map(|index| Node::new(index, index.into(), Duration::ZERO));
    nodes
        .iter_mut()
        .for_each(|node| node.configure(&spec, Duration::ZERO));
    // The parts arrive while the address has no holder yet, and again after node 1 has taken it.
    for step in 0..14 {
        let now = STEP * step;
        let mut messages = Vec::new();
        for node in &mut nodes {
            node.poll(now, &mut Host);
            assert!(node.next_due() <= now + STEP, "a node stops probing");
            node.take_events();
            messages.extend(node.take_outbox(now));
        }
        for mut message in messages {
            assert!(message.seal(&key).len() <= MAX_LEN);
            if message.envelope.sender == HOSTILE && [3, 4, 10].contains(&step) {
                message = with_parts(&key, &message, parts).unwrap_or(message);
            }
            let receiver = message.envelope.receiver as usize - 1;
            nodes[receiver].receive(&message, now, now, &mut Host);
        }
        nodes[..2].iter().for_each(check_honest);
    }
}

/// Signs and opens a packet with the envelope of `honest`.
fn with_parts(key: &hmac::Key, honest: &Message, parts: &[u8]) -> Option<Message> {
    let envelope = honest.envelope;
    let none = Vec::new();
    let head = Message {
        envelope,
        parts: none,
    }
    .seal(key);
    let body = [&head[..head.len() - TAG_LEN], parts].concat();
    let message = Message::open(key, &[&body, hmac::sign(key, &body).as_ref()].concat())?;
    assert_eq!(Message::open(key, &message.seal(key)).as_ref(), Some(&message));
    reach("opened");
    Some(message)
}

fn check_honest(node: &Node) {
    assert!(
        node.alive().values().all(|is_alive| *is_alive),
        "one node has marked a living node"
    );
    assert_eq!(Vec::from_iter(node.lease_statuses().into_keys()), [lease().index]);
    let withdrawn = node.withdrawn();
    assert!(BTreeSet::from([HOSTILE]).is_superset(&withdrawn.keys().copied().collect()));
    if !withdrawn.is_empty() {
        reach("withdrawn");
    }
    let statuses = node.lease_statuses();
    if statuses.values().any(|status| status.holder == Some(1)) {
        reach("held");
    }
}
