//! Sends random packets, many of them malformed, through each program, and compares every verdict with a
//! second implementation (`reference.rs`).
//!
//! Every packet must be counted. `SKEP_PACKETS` is the number of packets for each seed and program.

mod direct_paths;

use std::collections::HashMap;
use std::net::Ipv4Addr;

use skep_ebpf_common::hash::mix;
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, MESH, RESOLVER, node_address, uplink_mac};
use crate::packets::{Frame, ICMP, TCP, UDP};
use crate::reference::Reference;
use crate::single_packets::{CLOSED, FAR, HERE, NEIGHBOUR, OUTSIDE, TASK, VIP_FAR, VIP_HERE, VIP_NONE, lab};
use crate::workloads::{APP, app};

/// Verdicts of a classifier (linux/pkt_cls.h): continue, drop, redirect.
const UNSPEC: i32 = -1;
const SHOT: i32 = 2;
const REDIRECT: i32 = 7;

/// A seeded random number generator.
struct SeededRng(u64);

impl SeededRng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    fn below(&mut self, limit: usize) -> usize {
        (self.next() % limit as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.below(values.len())]
    }
}

const ADDRESSES: [Ipv4Addr; 18] = [
    HERE,
    NEIGHBOUR,
    FAR,
    VIP_HERE,
    VIP_FAR,
    VIP_NONE,
    TASK,
    CLOSED,
    OUTSIDE,
    CLIENT,
    MESH,
    RESOLVER,
    Ipv4Addr::new(192, 0, 2, 1),
    Ipv4Addr::new(192, 0, 2, 2),
    Ipv4Addr::new(10, 0, 1, 1),
    Ipv4Addr::new(10, 0, 1, 77),
    Ipv4Addr::LOCALHOST,
    Ipv4Addr::BROADCAST,
];
const PORTS: [u16; 12] = [
    80, 53, 8080, 8081, 8082, 5353, 2377, 7946, 4789, 40_000, 40_001, 0,
];

/// A program's entry point: where its packets arrive, their sender, and their usual destination.
struct Entry {
    program: Program,
    ifindex: u32,
    source: Ipv4Addr,
    source_mac: [u8; 6],
    destination_mac: [u8; 6],
    usual: Option<Ipv4Addr>,
}

fn frame(rng: &mut SeededRng, entry: &Entry) -> Vec<u8> {
    let protocol = rng.pick(&[TCP, TCP, TCP, UDP, UDP, ICMP, 47]);
    let destination = match entry.usual {
        Some(usual) if !rng.one_in(4) => usual,
        _ => rng.pick(&ADDRESSES),
    };
    let mut frame = Frame {
        source_mac: entry.source_mac,
        destination_mac: entry.destination_mac,
        protocol,
        source: entry.source,
        destination,
        source_port: rng.pick(&PORTS),
        destination_port: rng.pick(&PORTS),
        flags: rng.pick(&[2, 2, 16, 18, 17, 4, 0, 255]),
        dont_fragment: rng.one_in(2),
        payload: vec![0; rng.pick(&[0, 0, 1, 1, 8, 8, 20, 40, 1400, 1440, 1500])],
    };
    if protocol == ICMP {
        frame.source_port = rng.pick(&[8, 0, 3, 3, 3, 11, 12, 5]);
        frame.destination_port = rng.pick(&[0, 3, 4]);
        // The error is about a packet that came from there.
        let cause = Frame {
            protocol: rng.pick(&[TCP, UDP, ICMP]),
            source: frame.destination,
            destination: frame.source,
            source_port: rng.pick(&PORTS),
            destination_port: rng.pick(&PORTS),
            payload: Vec::new(),
            ..frame.clone()
        };
        frame.payload = cause.bytes()[14..].to_vec();
    }
    let mut bytes = frame.bytes();
    // Defects are combined.
    for _ in 0..rng.pick(&[0, 1, 1, 2]) {
        corrupt(rng, &mut bytes);
    }
    bytes
}

/// Half of the packets stay as they are.
fn corrupt(rng: &mut SeededRng, bytes: &mut Vec<u8>) {
    match rng.below(12) {
        // A fragment of some kind.
        0 | 1 => {
            let field = rng.pick(&[0x2000, 0x2000, 1, 2, 3, 0x2001, 0x2003, 0x1fff, 0x3fff, 100]);
            bytes[20..22].copy_from_slice(&u16::to_be_bytes(field));
            bytes[18..20].copy_from_slice(&u16::to_be_bytes(rng.pick(&[1, 2, 3])));
        }
        // Headers of any length, lengths of any size.
        2 => bytes[14] = rng.next() as u8,
        3 => bytes[16..18].copy_from_slice(&(rng.next() as u16).to_be_bytes()),
        4 => {
            for _ in 0..1 + rng.below(4) {
                let at = rng.below(bytes.len().min(80));
                bytes[at] = rng.next() as u8;
            }
        }
        // The kernel takes no test packet without a complete IP header.
        5 => bytes.truncate(34 + rng.below(bytes.len() - 33)),
        _ => {}
    }
    // The same holds for the IPv6 header, if the frame claims to have one.
    if bytes[12..14] == [0x86, 0xdd] && bytes.len() < 54 {
        bytes.resize(54, 0);
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

#[test]
fn search_fuzz_packets() {
    let _lock = crate::traffic_generator::lock_cpus();
    let each = number("SKEP_PACKETS").unwrap_or(700_000);
    skep_sim::search("fuzz", "packets", 0..1, |seed| {
        random_packets_match_reference(SeededRng(seed).next(), each);
        each
    });
}

fn random_packets_match_reference(seed: u64, each: u64) {
    // Half of the packets run in parallel on a second node.
    let (mut seen, others) = std::thread::scope(|scope| {
        let others = scope.spawn(|| decide(mix(seed), each / 2));
        let seen = decide(seed, each - each / 2);
        (seen, others.join().expect("the other half"))
    });
    for (kind, count) in others {
        *seen.entry(kind).or_default() += count;
    }
    println!("{seen:?}");
    assert!(seen.len() > 20, "too few kinds of verdicts: {seen:?}");
}

/// Sends `each` packets through each program. Returns the count of each kind of verdict.
fn decide(seed: u64, each: u64) -> HashMap<Kind, u64> {
    let mut lab = lab();
    // All services prefer local ones. The first also gets a remote task, which must stay unused.
    lab.container(1, &[(APP, app(13))]);
    lab.tables.services[0].backends.push(app(13).into());
    for service in &mut lab.tables.services {
        service.prefers_local = true;
    }
    lab.sync();
    let mut reference = Reference::new(&lab);
    let veth = |container: usize, at: usize| {
        let endpoint = &lab.containers[container].endpoints[at];
        endpoint.local.expect("local").ifindex
    };
    let mac = |address: Ipv4Addr| {
        let o = address.octets();
        [2, 0x42, o[0], o[1], o[2], o[3]]
    };
    let container = |ifindex, source| Entry {
        program: Program::Container,
        ifindex,
        source,
        source_mac: mac(source),
        destination_mac: GATEWAY_MAC,
        usual: None,
    };
    let containers = [
        container(veth(0, 0), HERE),
        container(veth(1, 0), NEIGHBOUR),
        container(veth(1, 1), TASK),
        container(veth(3, 0), CLOSED),
    ];
    let uplink = [Entry {
        program: Program::Uplink,
        ifindex: lab.nodes[0].uplink,
        source: CLIENT,
        source_mac: [2, 9, 9, 9, 9, 9],
        destination_mac: uplink_mac(1),
        usual: Some(node_address(1)),
    }];
    let host = [Entry {
        program: Program::Host,
        ifindex: lab.nodes[0].config.host_ifindex,
        source: node_address(1),
        source_mac: [2, 9, 9, 9, 9, 9],
        destination_mac: GATEWAY_MAC,
        usual: Some(MESH),
    }];
    let programs: [&[Entry]; 3] = [&containers, &uplink, &host];
    let mut rng = SeededRng(seed);
    let mut seen: HashMap<Kind, u64> = HashMap::new();
    let before = lab.nodes[0].with(|d| d.counters()).expect("counters");
    lab.nodes[0].with(|datapath| {
        for number in 0..each {
            // The programs alternate, so that flows see both directions.
            for entries in programs {
                let entry = &entries[rng.below(entries.len())];
                let bytes = frame(&mut rng, entry);
                let segment_size = if rng.one_in(8) { rng.pick(&[500, 1398, 1460]) } else { 0 };
                let outcome = run(datapath, entry, &bytes, segment_size);
                let allowed = allowed(&mut reference, entry, &bytes, segment_size);
                assert!(
                    fits(&outcome) && allowed.contains(&outcome.verdict),
                    "packet {number}, {:?} on {}, segments of {segment_size}: {outcome:?}, not {allowed:?}\n{bytes:02x?}",
                    entry.program,
                    entry.ifindex,
                );
                *seen.entry(kind(outcome.verdict)).or_default() += 1;
            }
            if number % 1_000_000 == 999_999 {
                println!("{} million of {each} packets for each program", number / 1_000_000 + 1);
            }
        }
    });
    let after = lab.nodes[0].with(|d| d.counters()).expect("counters");
    let count = each * programs.len() as u64;
    assert!(after.received - before.received >= count, "{before:?} {after:?}");
    assert_eq!(after.received, after.passed + after.redirected + after.dropped);
    seen
}

/// A verdict without its destination: the kind of a redirect, or the reason of a drop.
type Kind = (&'static str, Option<Redirect>, Option<DropReason>);

fn kind(verdict: Verdict) -> Kind {
    match verdict {
        Verdict::Pass => ("pass", None, None),
        Verdict::Redirect { how, .. } => ("redirect", Some(how), None),
        Verdict::Drop(reason) => ("drop", None, Some(reason)),
    }
}

fn run(datapath: &mut Datapath, entry: &Entry, bytes: &[u8], segment_size: u32) -> TestOutcome {
    let packet = TestPacket {
        bytes,
        ifindex: entry.ifindex,
        segment_size,
        repeat: 1,
    };
    datapath.test_run(entry.program, &packet).expect("a verdict")
}

fn allowed(reference: &mut Reference, entry: &Entry, bytes: &[u8], segment_size: u32) -> Vec<Verdict> {
    let is_for_us =
        entry.program != Program::Uplink || bytes[..6] == entry.destination_mac || bytes[0] & 1 != 0;
    if is_for_us {
        reference.decide(entry.program, entry.ifindex, bytes, segment_size)
    } else {
        vec![Verdict::Pass]
    }
}

/// Returns whether the program's return code matches the verdict that it recorded.
fn fits(outcome: &TestOutcome) -> bool {
    match outcome.verdict {
        Verdict::Pass => outcome.action == UNSPEC,
        Verdict::Redirect { .. } => outcome.action == REDIRECT,
        // Some drops get a reply.
        Verdict::Drop(_) => [SHOT, REDIRECT].contains(&outcome.action),
    }
}
