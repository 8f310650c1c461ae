//! Sends single packets to containers, virtual IPs, published ports and the outside. Each test checks the
//! packet's destination and contents, and any reply or drop reason. See `floating_ip_packets.rs` for floating
//! IPs.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, MESH, RESOLVER, node_address, uplink_mac};
use crate::netns::NetNs;
use crate::packets::{ACK, Frame, ICMP, RST, SYN, TCP, UDP};
use crate::workloads::{APP, INGRESS, published};

const INSIDE: u32 = 4098;
pub const HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 10);
pub const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 11);
pub const FAR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 12);
pub const VIP_HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
pub const VIP_FAR: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 3);
pub const VIP_NONE: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 4);
pub const TASK: Ipv4Addr = Ipv4Addr::new(10, 255, 0, 11);
pub const CLOSED: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 10);
pub const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);

const METRICS: u16 = 9100;

/// The interface on which a packet arrives.
#[derive(Clone, Copy)]
enum From {
    Here,
    Closed,
    Uplink,
    Host,
}

/// The expected verdict for a packet.
enum Expect {
    Pass,
    /// Into the veth of a container of this node.
    Container(usize),
    /// Through the tunnel to node 2.
    Tunnel(u32),
    /// Back out of the interface that it came from, with this kind of redirect.
    Back(Redirect),
    Drop(DropReason),
}

struct Case {
    name: &'static str,
    from: From,
    frame: Frame,
    expect: Expect,
    /// Checks the outgoing packet.
    out: fn(&Frame),
}

fn mac(address: Ipv4Addr) -> [u8; 6] {
    let o = address.octets();
    [2, 0x42, o[0], o[1], o[2], o[3]]
}

pub fn container_frame(source: Ipv4Addr, destination: Ipv4Addr, protocol: u8, port: u16) -> Frame {
    Frame {
        source_mac: mac(source),
        destination_mac: GATEWAY_MAC,
        protocol,
        source,
        destination,
        source_port: if protocol == ICMP { 8 } else { 40_000 },
        destination_port: if protocol == ICMP { 0 } else { port },
        flags: SYN,
        dont_fragment: true,
        payload: b"hello".to_vec(),
    }
}

pub fn client_frame(destination: Ipv4Addr, protocol: u8, port: u16) -> Frame {
    let source_mac = [2, 9, 9, 9, 9, 9];
    let destination_mac = uplink_mac(1);
    Frame {
        source_mac,
        destination_mac,
        ..container_frame(CLIENT, destination, protocol, port)
    }
}

fn any(_: &Frame) {}

pub fn lab() -> Lab {
    let mut lab = Lab::with_passive_peer();
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INSIDE, "10.0.2.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.tables.networks[1].internal = true;
    lab.container(0, &[(APP, HERE)]);
    lab.container(0, &[(APP, NEIGHBOUR), (INGRESS, TASK)]);
    lab.container(1, &[(APP, FAR)]);
    lab.container(0, &[(INSIDE, CLOSED)]);
    let service = |vip, backends: &[Ipv4Addr]| ServiceEntry {
        vni: APP,
        vip: IpAddr::V4(vip),
        backends: backends.iter().map(|b| IpAddr::V4(*b)).collect(),
        prefers_local: false,
    };
    lab.tables.services = vec![
        service(VIP_HERE, &[NEIGHBOUR]),
        service(VIP_FAR, &[FAR]),
        service(VIP_NONE, &[]),
    ];
    let far = Ipv4Addr::new(10, 255, 0, 12);
    let udp = |entry| PublishedEntry {
        protocol: Protocol::Udp,
        ..entry
    };
    lab.tables.published = vec![
        published(8080, [(TASK, 1)]),
        published(8081, [(far, 2)]),
        published(8082, []),
        udp(published(8082, [])),
        udp(published(5353, [(TASK, 1)])),
    ];
    lab.tables.metrics_port = Some(METRICS);
    lab.sync();
    lab
}

fn east_west() -> Vec<Case> {
    let from = From::Here;
    let case = |name, frame, expect, out| Case {
        name,
        from,
        frame,
        expect,
        out,
    };
    vec![
        case(
            "to a neighbour",
            container_frame(HERE, NEIGHBOUR, TCP, 80),
            Expect::Container(1),
            |out| {
                assert_eq!(
                    (out.destination_mac, out.source_mac),
                    (mac(NEIGHBOUR), GATEWAY_MAC)
                );
                assert_eq!((out.source, out.destination), (HERE, NEIGHBOUR));
            },
        ),
        case(
            "to another node",
            container_frame(HERE, FAR, UDP, 80),
            Expect::Tunnel(APP),
            |out| {
                assert_eq!(out.destination_mac, mac(FAR));
            },
        ),
        case(
            "to a VIP",
            container_frame(HERE, VIP_HERE, TCP, 80),
            Expect::Container(1),
            |out| {
                assert_eq!(
                    (out.source, out.destination, out.destination_port),
                    (HERE, NEIGHBOUR, 80)
                );
            },
        ),
        case(
            "to a VIP of a task elsewhere",
            container_frame(HERE, VIP_FAR, UDP, 53),
            Expect::Tunnel(APP),
            |out| {
                assert_eq!((out.destination, out.destination_mac), (FAR, mac(FAR)));
            },
        ),
        case(
            "echo to a VIP",
            container_frame(HERE, VIP_NONE, ICMP, 0),
            Expect::Back(Redirect::Peer),
            |out| {
                assert_eq!(
                    (out.source, out.destination, out.source_port),
                    (VIP_NONE, HERE, 0)
                );
            },
        ),
        case(
            "to a VIP without a task",
            container_frame(HERE, VIP_NONE, TCP, 80),
            Expect::Drop(DropReason::NoBackend),
            |out| {
                assert_eq!(
                    (out.source, out.destination, out.flags),
                    (VIP_NONE, HERE, RST | ACK)
                );
                assert_eq!((out.source_port, out.destination_port), (80, 40_000));
                assert_eq!((out.destination_mac, out.source_mac), (mac(HERE), GATEWAY_MAC));
            },
        ),
        case(
            "by UDP to a VIP without a task",
            container_frame(HERE, VIP_NONE, UDP, 80),
            Expect::Drop(DropReason::NoBackend),
            |out| {
                assert_eq!(
                    (out.protocol, out.source_port, out.destination_port),
                    (ICMP, 3, 3)
                )
            },
        ),
        case(
            "in the middle of a flow nobody knows",
            Frame {
                flags: ACK,
                source_port: 41_000,
                ..container_frame(HERE, VIP_HERE, TCP, 80)
            },
            Expect::Drop(DropReason::UnknownFlow),
            |out| assert_eq!(out.flags, RST),
        ),
        case(
            "too big for the tunnel",
            Frame {
                payload: vec![1; 1440],
                ..container_frame(HERE, FAR, UDP, 80)
            },
            Expect::Drop(DropReason::TooBig),
            |out| {
                assert_eq!(
                    (out.source_port, out.destination_port, out.destination),
                    (3, 4, HERE)
                )
            },
        ),
        case(
            "too big, but may be fragmented",
            Frame {
                payload: vec![1; 1440],
                dont_fragment: false,
                ..container_frame(HERE, FAR, UDP, 80)
            },
            Expect::Tunnel(APP),
            any,
        ),
        case(
            "to an address nobody has",
            container_frame(HERE, Ipv4Addr::new(10, 0, 1, 77), TCP, 80),
            Expect::Drop(DropReason::NoSuchEndpoint),
            any,
        ),
    ]
}

fn policy() -> Vec<Case> {
    let case = |name, from, frame, expect| Case {
        name,
        from,
        frame,
        expect,
        out: any,
    };
    let here = |to| container_frame(HERE, to, UDP, 53);
    let closed = |to| container_frame(CLOSED, to, UDP, 53);
    vec![
        case("to the resolver", From::Here, here(RESOLVER), Expect::Pass),
        case("to the outside", From::Here, here(OUTSIDE), Expect::Pass),
        case(
            "to the gateway",
            From::Here,
            here(Ipv4Addr::new(10, 0, 1, 1)),
            Expect::Pass,
        ),
        case(
            "resolver of an internal network",
            From::Closed,
            closed(RESOLVER),
            Expect::Pass,
        ),
        case(
            "outside of an internal network",
            From::Closed,
            closed(OUTSIDE),
            Expect::Drop(DropReason::InternalNetwork),
        ),
        case(
            "another network",
            From::Closed,
            closed(HERE),
            Expect::Drop(DropReason::InternalNetwork),
        ),
        case(
            "another container's address",
            From::Here,
            Frame {
                source: NEIGHBOUR,
                ..here(FAR)
            },
            Expect::Drop(DropReason::SpoofedAddress),
        ),
        case(
            "another container's MAC",
            From::Here,
            Frame {
                source_mac: mac(NEIGHBOUR),
                ..here(FAR)
            },
            Expect::Drop(DropReason::SpoofedMac),
        ),
        case(
            "TCP to a multicast address",
            From::Here,
            container_frame(HERE, Ipv4Addr::new(224, 0, 0, 251), TCP, 53),
            Expect::Drop(DropReason::UnsupportedProtocol),
        ),
    ]
}

/// On every network, only DNS and the metrics are reachable at the resolver's address.
fn resolver() -> Vec<Case> {
    let refused = || Expect::Drop(DropReason::NotForResolver);
    let of = |(from, source)| {
        let cases = [
            ("DNS over TCP", TCP, 53, Expect::Pass),
            ("the metrics", TCP, METRICS, Expect::Pass),
            ("UDP to the port of the metrics", UDP, METRICS, refused()),
            ("the managers at the resolver's address", TCP, 2377, refused()),
            ("the probes at the resolver's address", UDP, 7946, refused()),
            ("a published port at the resolver's address", TCP, 8080, refused()),
            ("a ping to the resolver", ICMP, 0, refused()),
        ];
        cases.map(|(name, protocol, port, expect)| Case {
            name,
            from,
            frame: container_frame(source, RESOLVER, protocol, port),
            expect,
            out: any,
        })
    };
    let senders = [(From::Closed, CLOSED), (From::Here, HERE)];
    senders.into_iter().flat_map(of).collect()
}

fn mesh() -> Vec<Case> {
    let case = |name, from, frame, expect, out| Case {
        name,
        from,
        frame,
        expect,
        out,
    };
    let node = node_address(1);
    vec![
        case(
            "published, task here",
            From::Uplink,
            client_frame(node, TCP, 8080),
            Expect::Container(1),
            |out| {
                assert_eq!(
                    (out.source, out.destination, out.destination_port),
                    (CLIENT, TASK, 80)
                );
            },
        ),
        case(
            "published, task elsewhere",
            From::Uplink,
            client_frame(node, TCP, 8081),
            Expect::Tunnel(1),
            |out| {
                // Untranslated; the inner MACs name kind, hop and entry node.
                assert_eq!(
                    (out.source, out.destination, out.destination_port),
                    (CLIENT, node_address(1), 8081)
                );
                assert_eq!(out.destination_mac, [2, 0x53, 0x4b, 1, 1, 0]);
                assert_eq!(out.source_mac, [2, 0x53, 0, 0, 0, 1]);
            },
        ),
        case(
            "published, no task",
            From::Uplink,
            client_frame(node, TCP, 8082),
            Expect::Drop(DropReason::NoBackend),
            |out| {
                assert_eq!(
                    (out.flags, out.source, out.destination),
                    (RST | ACK, node_address(1), CLIENT)
                );
                assert_eq!(out.destination_mac, [2, 9, 9, 9, 9, 9]);
            },
        ),
        case(
            "published by UDP, no task",
            From::Uplink,
            client_frame(node, UDP, 8082),
            Expect::Drop(DropReason::NoBackend),
            |out| {
                assert_eq!(
                    (out.protocol, out.source_port, out.destination_port),
                    (ICMP, 3, 3)
                )
            },
        ),
        case(
            "not published",
            From::Uplink,
            client_frame(node, TCP, 22),
            Expect::Pass,
            any,
        ),
        case(
            "UDP where TCP is published",
            From::Uplink,
            client_frame(node, UDP, 8080),
            Expect::Pass,
            any,
        ),
        case(
            "another host's address",
            From::Uplink,
            client_frame(OUTSIDE, TCP, 8080),
            Expect::Pass,
            any,
        ),
        case(
            "the node itself",
            From::Host,
            Frame {
                source: node,
                ..client_frame(MESH, TCP, 8080)
            },
            Expect::Container(1),
            |out| assert_eq!((out.source, out.destination), (node_address(1), TASK)),
        ),
        case(
            "the node to an overlay address",
            From::Host,
            Frame {
                source: node,
                ..client_frame(HERE, TCP, 80)
            },
            Expect::Drop(DropReason::HostToOverlay),
            any,
        ),
    ]
}

#[test]
fn packets_get_expected_verdicts() {
    let mut lab = lab();
    let veth = |lab: &Lab, container: usize| {
        lab.containers[container].endpoints[0]
            .local
            .expect("local")
            .ifindex
    };
    for case in east_west()
        .into_iter()
        .chain(policy())
        .chain(resolver())
        .chain(mesh())
    {
        let ifindex = match case.from {
            From::Here => veth(&lab, 0),
            From::Closed => veth(&lab, 3),
            From::Uplink => lab.nodes[0].uplink,
            From::Host => lab.nodes[0].config.host_ifindex,
        };
        let program = match case.from {
            From::Here | From::Closed => Program::Container,
            From::Uplink => Program::Uplink,
            From::Host => Program::Host,
        };
        let expected = match case.expect {
            Expect::Pass => Verdict::Pass,
            Expect::Container(at) => {
                // Mesh flows go to the second interface of container 1.
                let at_ingress = matches!(case.from, From::Uplink | From::Host);
                let endpoint = &lab.containers[at].endpoints[usize::from(at_ingress)];
                Verdict::Redirect {
                    how: Redirect::Peer,
                    ifindex: endpoint.local.expect("local").ifindex,
                    vni: 0,
                    remote: 0,
                }
            }
            Expect::Tunnel(vni) => Verdict::Redirect {
                how: Redirect::Tunnel,
                ifindex: lab.nodes[0].config.vxlan_ifindex,
                vni,
                remote: u32::from(node_address(2)),
            },
            Expect::Back(how) => Verdict::Redirect {
                how,
                ifindex,
                vni: 0,
                remote: 0,
            },
            Expect::Drop(reason) => Verdict::Drop(reason),
        };
        let before = lab.nodes[0].with(|d| d.counters()).expect("counters");
        let bytes = case.frame.bytes();
        let packet = TestPacket {
            bytes: &bytes,
            ifindex,
            segment_size: 0,
            repeat: 1,
        };
        let outcome = lab.nodes[0].with(|d| d.test_run(program, &packet)).expect("run");
        assert_eq!(outcome.verdict, expected, "{}", case.name);
        (case.out)(&Frame::read(&outcome.bytes));
        let after = lab.nodes[0].with(|d| d.counters()).expect("counters");
        assert_eq!(after.received, before.received + 1, "{}", case.name);
        assert_eq!(
            after.received,
            after.passed + after.redirected + after.dropped,
            "{}",
            case.name
        );
    }
}

#[test]
fn truncated_packets_change_nothing_and_are_counted() {
    let mut lab = lab();
    let ifindex = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    let bytes = container_frame(HERE, VIP_HERE, TCP, 80).bytes();
    // The kernel takes no test packet shorter than its IP header.
    for length in 34..54 {
        let packet = TestPacket {
            bytes: &bytes[..length],
            ifindex,
            segment_size: 0,
            repeat: 1,
        };
        let outcome = lab.nodes[0]
            .with(|d| d.test_run(Program::Container, &packet))
            .expect("run");
        // Fourteen bytes of TCP are enough for the translation, because they do not include the checksum
        // field.
        let refused = matches!(
            outcome.verdict,
            Verdict::Drop(DropReason::Malformed | DropReason::RewriteFailed)
        );
        assert!(refused || length >= 52, "{length}: {:?}", outcome.verdict);
    }
}

#[test]
fn only_the_echo_of_another_node_is_sent_back() {
    let mut lab = lab();
    let echo_request = Frame {
        payload: ECHO_PAYLOAD.to_vec(),
        source: node_address(2),
        ..client_frame(node_address(1), UDP, 7946)
    };
    let mut send = |change: fn(&mut Frame)| {
        let mut frame = echo_request.clone();
        change(&mut frame);
        let packet = TestPacket {
            bytes: &frame.bytes(),
            ifindex: lab.nodes[0].uplink,
            segment_size: 0,
            repeat: 1,
        };
        let outcome = lab.nodes[0].with(|d| d.test_run(Program::Uplink, &packet));
        outcome.expect("run")
    };
    let back = Frame {
        source_mac: echo_request.destination_mac,
        destination_mac: echo_request.source_mac,
        source: echo_request.destination,
        destination: echo_request.source,
        source_port: echo_request.destination_port,
        destination_port: echo_request.source_port,
        ..echo_request.clone()
    };
    let outcome = send(|_| {});
    assert!(matches!(outcome.verdict, Verdict::Redirect { .. }), "{outcome:?}");
    assert_eq!(outcome.bytes, back.bytes());
    assert_eq!(send(|frame| frame.source = CLIENT).verdict, Verdict::Pass);
    assert_eq!(send(|frame| frame.source_port = 7946).verdict, Verdict::Pass);
    assert_eq!(send(|frame| frame.payload[0] = 0).verdict, Verdict::Pass);
}

#[test]
fn the_echo_for_a_task_is_sent_back_until_its_namespace_ends() {
    const KEY: u32 = 0x0102_0304;
    let mut lab = lab();
    let node = &mut lab.nodes[0];
    let task = NetNs::new(format!("{}-task", node.space.name));
    let datapath = node.datapath.as_mut().expect("open");
    task.run(|| datapath.add_task(KEY)).expect("add the task");
    // The next agent of the same build finds the entry.
    drop(node.datapath.take());
    node.open();
    assert!(node.with(|d| d.has_task(KEY)).expect("read the map"));
    let mut is_reflected = |source, key: u32| {
        let frame = Frame {
            payload: [&TASK_ECHO_MAGIC[..], &key.to_be_bytes(), b"anything"].concat(),
            source,
            ..client_frame(node_address(1), UDP, 7946)
        };
        let packet = TestPacket {
            bytes: &frame.bytes(),
            ifindex: node.uplink,
            segment_size: 0,
            repeat: 1,
        };
        let outcome = node.with(|d| d.test_run(Program::Uplink, &packet));
        outcome.expect("run").verdict != Verdict::Pass
    };
    assert!(is_reflected(node_address(2), KEY));
    assert!(!is_reflected(node_address(2), KEY + 1));
    assert!(!is_reflected(CLIENT, KEY));
    drop(task);
    // The kernel removes a namespace in the background.
    let is_removed = (0..3000).any(|_| {
        std::thread::sleep(Duration::from_millis(20));
        !is_reflected(node_address(2), KEY)
    });
    assert!(is_removed, "the entry outlives the namespace");
}

/// Probes between nodes pass. Those that test a foreign source address are also recorded for user space.
#[test]
fn node_traffic_passes_and_foreign_sources_are_recorded() {
    let mut lab = lab();
    let mut recorded = lab.nodes[0].with(|d| d.dsr_probes()).expect("the map");
    let payload = |prefix: &[u8], length: usize| [prefix, &vec![7; length - prefix.len()]].concat();
    let length = DSR_PROBE_LENGTH - 28;
    let foreign = payload(&DSR_PROBE_MAGIC, length);
    for (port, payload, is_noted) in [
        (4789, foreign.clone(), false),
        (7946, payload(b"SKP", length), false),
        (7946, payload(&DSR_PROBE_MAGIC, length + 1), false),
        (7946, foreign.clone(), true),
    ] {
        // In a swarm of two nodes, the sender uses the receiver's own address as the foreign source.
        let frame = Frame {
            payload,
            source: if is_noted { node_address(1) } else { CLIENT },
            ..client_frame(node_address(1), UDP, port)
        };
        let bytes = frame.bytes();
        let packet = TestPacket {
            bytes: &bytes,
            ifindex: lab.nodes[0].uplink,
            segment_size: 0,
            repeat: 1,
        };
        let outcome = lab.nodes[0].with(|d| d.test_run(Program::Uplink, &packet));
        assert_eq!(outcome.expect("run").verdict, Verdict::Pass, "{port}");
        let kept = recorded.take().expect("read");
        let expected = is_noted.then(|| &bytes[14..]);
        assert_eq!(kept.as_ref().map(|packet| &packet[..]), expected, "{port}");
    }
}
