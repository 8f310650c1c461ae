//! Tests that attack packets are dropped and counted with the right reason. The attacks include forged IP,
//! MAC and ARP senders, and overlapping fragments. Containers also try to reach the nodes' control ports, and
//! unknown hosts send VXLAN packets.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::thread::sleep;
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address, uplink_mac};
use crate::netns::NetNs;
use crate::packets::{ACK, Frame, ICMP, SYN, TCP, UDP};
use crate::workloads::*;

/// A network that only the first node has.
const FIRST_NODE_VNI: u32 = 4098;
const OWN: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 10);
const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
/// The address of the node's bridge for other containers.
const BRIDGE: Ipv4Addr = Ipv4Addr::new(172, 17, 0, 1);
const VXLAN_PORT: u16 = 4789;

/// Containers 0 and 1 on the first node, 2 on the second; the task of port 8080 is container 1.
fn lab() -> Lab {
    let mut lab = Lab::with_passive_peer();
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(FIRST_NODE_VNI, "10.0.2.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.container(0, &[(APP, app(10)), (FIRST_NODE_VNI, OWN)]);
    lab.container(0, &[(APP, app(11)), (INGRESS, ingress(11))]);
    lab.container(1, &[(APP, app(12))]);
    lab.tables.other_addresses = vec![IpAddr::V4(BRIDGE)];
    lab.tables.published.push(published(8080, [(ingress(11), 1)]));
    lab.sync();
    lab
}

fn mac(address: Ipv4Addr) -> [u8; 6] {
    let o = address.octets();
    [2, 0x42, o[0], o[1], o[2], o[3]]
}

/// What container 0 sends.
fn from_container(destination: Ipv4Addr, protocol: u8, port: u16) -> Frame {
    Frame {
        source_mac: mac(app(10)),
        destination_mac: GATEWAY_MAC,
        protocol,
        source: app(10),
        destination,
        source_port: 40_000,
        destination_port: port,
        flags: SYN,
        dont_fragment: false,
        payload: vec![7; 64],
    }
}

fn from_client(source: Ipv4Addr) -> Frame {
    Frame {
        source_mac: [2, 9, 9, 9, 9, 9],
        destination_mac: uplink_mac(1),
        source,
        ..from_container(node_address(1), TCP, 8080)
    }
}

fn run(lab: &mut Lab, program: Program, bytes: &[u8]) -> Verdict {
    let ifindex = match program {
        Program::Uplink => lab.nodes[0].uplink,
        _ => lab.containers[0].endpoints[0].local.expect("local").ifindex,
    };
    let packet = TestPacket {
        bytes,
        ifindex,
        segment_size: 0,
        repeat: 1,
    };
    let outcome = lab.nodes[0].with(|d| d.test_run(program, &packet)).expect("run");
    outcome.verdict
}

/// Asserts that the packet is dropped for `reason`, and that the drop is counted.
fn assert_dropped(lab: &mut Lab, program: Program, bytes: &[u8], reason: DropReason, what: &str) {
    let before = lab.nodes[0].drops(reason);
    assert_eq!(run(lab, program, bytes), Verdict::Drop(reason), "{what}");
    assert_eq!(lab.nodes[0].drops(reason), before + 1, "{what}");
}

#[test]
fn martian_addresses() {
    let mut lab = lab();
    for address in [[127, 0, 0, 1], [0, 0, 0, 0], [0, 1, 2, 3]].map(Ipv4Addr::from) {
        let frame = from_container(address, UDP, 53);
        let what = format!("to {address}");
        assert_dropped(
            &mut lab,
            Program::Container,
            &frame.bytes(),
            DropReason::Martian,
            &what,
        );
    }
    let sources = [[127, 0, 0, 1], [0, 0, 0, 0], [224, 0, 0, 1], [255, 255, 255, 255]];
    for address in sources.map(Ipv4Addr::from) {
        let frame = from_client(address);
        let what = format!("from {address}");
        assert_dropped(
            &mut lab,
            Program::Uplink,
            &frame.bytes(),
            DropReason::Martian,
            &what,
        );
    }
    // Another address that only this node has.
    let loopback = Ipv4Addr::new(192, 0, 2, 77);
    lab.anycast = Some(loopback);
    lab.sync();
    let bytes = from_client(loopback).bytes();
    assert_dropped(
        &mut lab,
        Program::Uplink,
        &bytes,
        DropReason::Martian,
        "from the node itself",
    );
    let other_port = Frame {
        destination_port: 22,
        ..from_client(CLIENT)
    };
    assert_eq!(run(&mut lab, Program::Uplink, &other_port.bytes()), Verdict::Pass);
}

#[test]
fn packets_from_an_address_to_itself() {
    let mut lab = lab();
    let own = Frame {
        source_port: 80,
        ..from_container(app(10), TCP, 80)
    };
    assert_dropped(
        &mut lab,
        Program::Container,
        &own.bytes(),
        DropReason::Land,
        "container",
    );
    let client = from_client(node_address(1));
    assert_dropped(
        &mut lab,
        Program::Uplink,
        &client.bytes(),
        DropReason::Land,
        "client",
    );
}

/// A fragment with this offset in bytes.
fn fragment(frame: &Frame, offset: u16, more: bool) -> Vec<u8> {
    let mut bytes = frame.bytes();
    let field = offset / 8 + if more { 0x2000 } else { 0 };
    bytes[20..22].copy_from_slice(&field.to_be_bytes());
    bytes
}

#[test]
fn overlapping_fragments() {
    let mut lab = lab();
    for (program, frame) in [
        (Program::Container, from_container(app(12), TCP, 80)),
        (Program::Uplink, from_client(CLIENT)),
    ] {
        let first = run(&mut lab, program, &fragment(&frame, 0, true));
        assert!(matches!(first, Verdict::Redirect { .. }), "{first:?}");
        for offset in [8, 16] {
            let bytes = fragment(&frame, offset, true);
            assert_dropped(
                &mut lab,
                program,
                &bytes,
                DropReason::OverlappingFragment,
                &format!("{program:?}, offset {offset}"),
            );
        }
        let later = run(&mut lab, program, &fragment(&frame, 24, false));
        assert!(matches!(later, Verdict::Redirect { .. }), "{later:?}");
    }
    // This fragment ends beyond the max packet size.
    let frame = from_container(app(12), UDP, 80);
    let what = "longer than 64 kB";
    let bytes = fragment(&frame, 65_528, false);
    assert_dropped(&mut lab, Program::Container, &bytes, DropReason::Malformed, what);
}

/// A sender reuses each of its 65,536 IP identification values.
#[test]
fn host_fragments_do_not_follow_earlier_datagram_with_same_id() {
    let mut lab = lab();
    let published = from_client(CLIENT);
    let first = run(&mut lab, Program::Uplink, &fragment(&published, 0, true));
    assert!(matches!(first, Verdict::Redirect { .. }), "{first:?}");
    let for_the_node = Frame {
        destination_port: 2049,
        ..published
    };
    for (offset, more) in [(0, true), (88, false)] {
        let verdict = run(&mut lab, Program::Uplink, &fragment(&for_the_node, offset, more));
        assert_eq!(verdict, Verdict::Pass, "offset {offset}");
    }
}

#[test]
fn spoofed_source_addresses() {
    let mut lab = lab();
    let genuine = from_container(app(12), UDP, 80);
    for (source, source_mac, reason) in [
        (app(11), mac(app(10)), DropReason::SpoofedAddress),
        (OUTSIDE, mac(app(10)), DropReason::SpoofedAddress),
        (app(10), mac(app(11)), DropReason::SpoofedMac),
        (app(10), GATEWAY_MAC, DropReason::SpoofedMac),
    ] {
        let frame = Frame {
            source,
            source_mac,
            ..genuine.clone()
        };
        let what = format!("{source} with {source_mac:x?}");
        assert_dropped(&mut lab, Program::Container, &frame.bytes(), reason, &what);
    }
}

fn arp(request: bool, sender_mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut frame = [[0xff; 6], mac(app(10))].concat();
    frame.extend([8, 6, 0, 1, 8, 0, 6, 4, 0, if request { 1 } else { 2 }]);
    frame.extend(sender_mac);
    frame.extend(sender.octets());
    frame.extend([0; 6]);
    frame.extend(target.octets());
    frame
}

#[test]
fn arp_spoofing() {
    let mut lab = lab();
    let own = mac(app(10));
    let genuine = run(&mut lab, Program::Container, &arp(true, own, app(10), app(12)));
    assert!(matches!(genuine, Verdict::Redirect { .. }), "{genuine:?}");
    for (request, sender_mac, sender) in [
        (true, own, app(11)),
        (false, own, app(11)),
        (false, own, Ipv4Addr::new(10, 0, 1, 1)),
        (true, mac(app(11)), app(10)),
        (true, GATEWAY_MAC, app(10)),
    ] {
        let bytes = arp(request, sender_mac, sender, app(12));
        let what = format!("{sender} is at {sender_mac:x?}");
        assert_dropped(
            &mut lab,
            Program::Container,
            &bytes,
            DropReason::SpoofedArp,
            &what,
        );
    }
    // A container's gratuitous ARP for its own address has no effect on others.
    let bytes = arp(true, own, app(10), app(10));
    assert_dropped(
        &mut lab,
        Program::Container,
        &bytes,
        DropReason::ArpUnknown,
        "announcement",
    );
}

#[test]
fn container_access_to_node_control_ports() {
    let mut lab = lab();
    let nodes = [node_address(1), BRIDGE, node_address(2)];
    let mut cases: Vec<(Ipv4Addr, u8, u16)> = Vec::new();
    for node in nodes {
        cases.extend([(node, TCP, 2377), (node, UDP, 7946), (node, UDP, VXLAN_PORT)]);
    }
    // A VXLAN packet to any other host leaves with the node's address, and a node may have addresses that the
    // swarm does not know.
    cases.push((OUTSIDE, UDP, VXLAN_PORT));
    for (to, protocol, port) in cases {
        let bytes = from_container(to, protocol, port).bytes();
        let what = format!("{to}:{port}");
        assert_dropped(
            &mut lab,
            Program::Container,
            &bytes,
            DropReason::ControlPort,
            &what,
        );
    }
    for (to, protocol, port) in [
        (OUTSIDE, TCP, 2377),
        (OUTSIDE, UDP, 7946),
        (node_address(1), TCP, 22),
        (node_address(1), UDP, 2377),
    ] {
        let bytes = from_container(to, protocol, port).bytes();
        assert_eq!(
            run(&mut lab, Program::Container, &bytes),
            Verdict::Pass,
            "{to}:{port}"
        );
    }
    // Between containers, these are ordinary ports.
    let bytes = from_container(app(11), UDP, VXLAN_PORT).bytes();
    let verdict = run(&mut lab, Program::Container, &bytes);
    assert!(matches!(verdict, Verdict::Redirect { .. }), "{verdict:?}");
}

/// Sends a frame to the first node's VXLAN device as any process may.
fn inject(space: &NetNs, vni: u32, frame: &[u8]) {
    let [_, a, b, c] = vni.to_be_bytes();
    let packet = [&[8, 0, 0, 0, a, b, c, 0], frame].concat();
    space.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("bind");
        socket
            .send_to(&packet, (node_address(1), VXLAN_PORT))
            .expect("send");
    });
}

/// Injects the frame, and asserts that it is dropped for `reason`.
fn assert_injection_dropped(lab: &mut Lab, peer: bool, vni: u32, frame: &Frame, reason: DropReason) {
    let before = lab.nodes[0].with(|d| d.counters()).expect("counters");
    let drops = lab.nodes[0].drops(reason);
    let from = if peer { &lab.nodes[1].space } else { &lab.client };
    inject(from, vni, &frame.bytes());
    for _ in 0..100 {
        if lab.nodes[0].drops(reason) > drops {
            break;
        }
        sleep(Duration::from_millis(10));
    }
    let after = lab.nodes[0].with(|d| d.counters()).expect("counters");
    assert_eq!(
        lab.nodes[0].drops(reason),
        drops + 1,
        "{reason:?}: {before:?} {after:?}"
    );
    assert_eq!(after.redirected, before.redirected, "{reason:?}");
}

#[test]
fn frame_injection_by_non_members() {
    let mut lab = lab();
    let inner = |source: Ipv4Addr, destination: Ipv4Addr| Frame {
        source_mac: GATEWAY_MAC,
        destination_mac: mac(destination),
        source,
        ..from_container(destination, UDP, 80)
    };
    // A frame that a peer may send, but from an address that belongs to no node.
    let good = inner(app(12), app(10));
    assert_injection_dropped(&mut lab, false, APP, &good, DropReason::UnknownPeer);
    let before = lab.nodes[0].with(|d| d.counters()).expect("counters").redirected;
    inject(&lab.nodes[1].space, APP, &good.bytes());
    for _ in 0..100 {
        if lab.nodes[0].with(|d| d.counters()).expect("counters").redirected > before {
            break;
        }
        sleep(Duration::from_millis(10));
    }
    let after = lab.nodes[0].with(|d| d.counters()).expect("counters").redirected;
    assert!(after > before, "a genuine peer");
    // A swarm node that is not on the network sends with its own container's address, and with an unassigned
    // address.
    for source in [app(12), Ipv4Addr::new(10, 0, 2, 77)] {
        assert_injection_dropped(
            &mut lab,
            true,
            FIRST_NODE_VNI,
            &inner(source, OWN),
            DropReason::PeerSpoofed,
        );
    }
    assert_injection_dropped(&mut lab, true, 5000, &good, DropReason::UnknownNetwork);
    // ICMP errors come from routers with unknown addresses, so the embedded packet decides.
    let about = Frame {
        source_port: 80,
        destination_port: 40_000,
        ..inner(OWN, Ipv4Addr::new(10, 0, 2, 77))
    };
    let error = Frame {
        protocol: ICMP,
        source_port: 3,
        destination_port: 1,
        payload: about.bytes()[14..].to_vec(),
        ..inner(OUTSIDE, OWN)
    };
    assert_injection_dropped(&mut lab, true, FIRST_NODE_VNI, &error, DropReason::PeerSpoofed);
}

#[test]
fn forged_mesh_packets() {
    let mut lab = lab();
    let inner = |source: Ipv4Addr, kind: u8, hop: u8, entry: u8| Frame {
        destination_mac: [2, 0x53, 0x4b, kind, hop, 0],
        source_mac: [2, 0x53, 0, 0, 0, entry],
        source,
        flags: ACK,
        ..from_container(node_address(2), TCP, 8080)
    };
    let loopback = Ipv4Addr::LOCALHOST;
    assert_injection_dropped(&mut lab, true, 1, &inner(loopback, 1, 1, 2), DropReason::Martian);
    // Mesh packets with another node's identity, with more hops than there are ranks, and with an invalid
    // kind.
    assert_injection_dropped(&mut lab, true, 1, &inner(CLIENT, 1, 1, 1), DropReason::MeshLoop);
    assert_injection_dropped(&mut lab, true, 2, &inner(CLIENT, 1, 9, 2), DropReason::MeshLoop);
    assert_injection_dropped(&mut lab, true, 1, &inner(CLIENT, 7, 1, 2), DropReason::Malformed);
    // A reply from an address that is not this node's.
    let reply = Frame {
        source_port: 8080,
        ..inner(OUTSIDE, 2, 0, 2)
    };
    assert_injection_dropped(&mut lab, true, 1, &reply, DropReason::MeshReturnUnknown);
}

/// A node has a route to each of its containers, and no firewall protects those routes here.
#[test]
fn host_routes_give_no_access_to_overlay() {
    let mut lab = lab();
    let veth = format!(
        "v{}x1",
        lab.containers[0].endpoints[1].local.expect("local").container
    );
    let node = &lab.nodes[0].space;
    node.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .expect("forwarding");
    node.ip(&format!("route add {OWN} dev {veth}"));
    let own_mac = mac(OWN).map(|byte| format!("{byte:02x}")).join(":");
    node.ip(&format!("neigh replace {OWN} lladdr {own_mac} dev {veth}"));
    serve(&lab.containers[0].space, 80, "secret");
    assert!(fetch(node, OWN, 80).is_ok(), "the node itself gets there");
    assert_refused(&lab.containers[1].space, OWN, 80);
    lab.client.ip(&format!("route add {OWN} via {}", node_address(1)));
    assert!(fetch(&lab.client, OWN, 80).is_err(), "a neighbour of the node");
    assert!(lab.nodes[0].drops(DropReason::OtherNetwork) > 1);
}
