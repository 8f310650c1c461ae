//! Tests that the programs record each kind of traffic once in a period, and that scans and floods displace
//! no other sender's records.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use skep_ebpf_loader::*;

use crate::lab::{Lab, node_address};
use crate::packets::{ACK, Frame, ICMP, TCP, UDP};
use crate::single_packets::{FAR, HERE, NEIGHBOUR, VIP_HERE, VIP_NONE, client_frame, container_frame, lab};
use crate::workloads::{APP, app, assert_refused};

/// Sends frames from a container's first interface, or without a container from the uplink.
fn send(lab: &mut Lab, container: Option<usize>, frames: impl IntoIterator<Item = Frame>) {
    let (program, ifindex) = match container {
        Some(at) => {
            let local = lab.containers[at].endpoints[0].local;
            (Program::Container, local.expect("a local endpoint").ifindex)
        }
        None => (Program::Uplink, lab.nodes[0].uplink),
    };
    let frames: Vec<Vec<u8>> = frames.into_iter().map(|frame| frame.bytes()).collect();
    lab.nodes[0].with(|datapath| {
        for bytes in &frames {
            let packet = TestPacket {
                bytes,
                ifindex,
                segment_size: 0,
                repeat: 1,
            };
            datapath.test_run(program, &packet).expect("a test run");
        }
    });
}

fn open(lab: &mut Lab) -> TrafficKinds {
    lab.nodes[0].with(|d| d.traffic_kinds()).expect("pinned maps")
}

fn take(kinds: &mut TrafficKinds) -> BTreeSet<String> {
    let text = |kind: &FlowSample| {
        let (from, to) = kind.endpoints.expect("addresses");
        format!("{from} {to} {} {:?}", kind.protocol, kind.dropped)
    };
    kinds.take().expect("the kinds").iter().map(text).collect()
}

#[test]
fn connections_to_one_port_are_one_kind() {
    let mut lab = lab();
    let mut kinds = open(&mut lab);
    let connections = || {
        (40_000..40_050).map(|source_port| Frame {
            source_port,
            ..container_frame(HERE, VIP_HERE, TCP, 80)
        })
    };
    send(&mut lab, Some(0), connections());
    assert_eq!(take(&mut kinds), BTreeSet::new(), "the history is off");

    kinds.begin_period().expect("a period");
    send(&mut lab, Some(0), connections());
    let established = Frame {
        flags: ACK,
        ..container_frame(HERE, FAR, TCP, 5432)
    };
    let reply = Frame {
        source_port: 53,
        ..container_frame(HERE, FAR, UDP, 40_000)
    };
    let forged = container_frame(app(99), FAR, TCP, 1);
    let refused = container_frame(HERE, VIP_NONE, UDP, 53);
    let ping = container_frame(HERE, NEIGHBOUR, ICMP, 0);
    send(&mut lab, Some(0), [established, reply, forged, refused, ping]);
    // The records outlast the agent.
    drop(lab.nodes[0].datapath.take());
    lab.nodes[0].open();
    let mut kinds = open(&mut lab);
    let expected = [
        "10.0.1.10:0 10.0.1.2:80 6 None",
        "10.0.1.10:0 10.0.1.12:5432 6 None",
        "10.0.1.10:0 10.0.1.4:53 17 Some(NoBackend)",
        "10.0.1.10:0 10.0.1.11:0 1 None",
    ];
    assert_eq!(take(&mut kinds), BTreeSet::from(expected.map(String::from)));

    kinds.begin_period().expect("a period");
    send(&mut lab, Some(0), connections());
    assert_eq!(take(&mut kinds), BTreeSet::from([expected[0].to_string()]));
    kinds.begin_period().expect("a period");
    kinds.turn_off().expect("no period");
    send(&mut lab, Some(0), connections());
    assert_eq!(take(&mut kinds), BTreeSet::new());
}

#[test]
fn scans_and_floods_displace_no_other_sender() {
    let mut lab = lab();
    let mut kinds = open(&mut lab);
    kinds.begin_period().expect("a period");
    let node = node_address(1);
    let flood = (0..2000).map(|at| Frame {
        source: Ipv4Addr::from_bits(0x6440_0000 + at),
        ..client_frame(node, TCP, 8082)
    });
    send(&mut lab, None, flood);
    send(
        &mut lab,
        None,
        (1..2000).map(|port| client_frame(node, TCP, port)),
    );
    let refused = format!("0.0.0.0:0 {node}:8082 6 Some(NoBackend)");
    assert_eq!(take(&mut kinds), BTreeSet::from([refused]));

    let scan = (1..8000).map(|port| container_frame(HERE, FAR, TCP, port));
    send(&mut lab, Some(0), scan);
    send(&mut lab, Some(1), [container_frame(NEIGHBOUR, FAR, TCP, 5432)]);
    send(&mut lab, None, [client_frame(node, TCP, 8080)]);
    let seen = take(&mut kinds);
    assert!(seen.contains("10.0.1.11:0 10.0.1.12:5432 6 None"));
    assert!(seen.contains(&format!("0.0.0.0:0 {node}:8080 6 None")));
    assert!(
        seen.len() <= HISTORY_SHARED_ENTRIES as usize + 2,
        "{}",
        seen.len()
    );
}

#[test]
fn ipv6_is_recorded() {
    let address = |last| Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, last);
    let mut lab = Lab::new(1);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(APP, "fd00:1::/64", false);
    for last in [10, 11] {
        let container = lab.container(0, &[(APP, app(last))]);
        lab.add_ipv6_address(container, 0, address(u16::from(last)));
    }
    lab.sync();
    let mut kinds = open(&mut lab);
    kinds.begin_period().expect("a period");
    assert_refused(&lab.containers[0].space, address(11), 81);
    let seen = take(&mut kinds);
    assert!(seen.contains("[fd00:1::a]:0 [fd00:1::b]:81 6 None"), "{seen:?}");
    assert!(seen.contains("[fd00:1::b]:81 [fd00:1::a]:0 6 None"), "{seen:?}");
}
