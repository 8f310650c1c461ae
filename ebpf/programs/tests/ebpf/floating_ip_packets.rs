//! Tests single packets to floating IPs. Checks which node answers ARP and ping, and through which node
//! replies leave. Also covers unpublished ports, dedicated addresses, and the modes `local` and `dsr`. See
//! `floating_ip.rs` for real connections.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData};
use skep_ebpf_common::hash::{SNAT_PORTS, snat_port};
use skep_ebpf_common::{ActiveNodeValue, Address, maps};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address, uplink_mac};
use crate::packets::{ACK, Frame, ICMP, RST, SYN, TCP, UDP};
use crate::workloads::{INGRESS, ingress, published};

const SHARED: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
const DEDICATED: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 201);
const CLIENT_MAC: [u8; 6] = [2, 9, 9, 9, 9, 9];
const LEASE: Duration = Duration::from_secs(60);

/// A node that knows two other nodes. It runs the task behind port 8080, and behind one port of each mode.
fn lab() -> Lab {
    let mut lab = Lab::new(1);
    lab.tables.nodes.extend([2, 3].map(|index| NodeEntry {
        index,
        underlay: IpAddr::V4(node_address(index)),
        mtu: 1450,
        encrypted_mtu: 1390,
        tunnel: Vec::new(),
    }));
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.container(0, &[(INGRESS, ingress(10))]);
    lab.add_floating_ip(SHARED, false);
    lab.add_floating_ip(DEDICATED, true);
    let here = [(ingress(10), 1)];
    let there = [(ingress(12), 2)];
    lab.tables.published = vec![
        published(8080, here),
        PublishedEntry {
            flags: PublishedFlags::DSR,
            ..published(8081, here)
        },
        // Published in mode local, with all its tasks on other nodes.
        PublishedEntry {
            tasks: [].into(),
            ..published(8082, there)
        },
        PublishedEntry {
            floating_ip: Some(IpAddr::V4(DEDICATED)),
            ..published(8083, here)
        },
        published(8084, there),
    ];
    lab.sync();
    lab
}

fn arp(request: bool, sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let kind = if request { 1 } else { 2 };
    let mut frame = [[0xff; 6], CLIENT_MAC].concat();
    frame.extend([8, 6, 0, 1, 8, 0, 6, 4, 0, kind]);
    frame.extend(CLIENT_MAC);
    frame.extend(sender.octets());
    frame.extend([0; 6]);
    frame.extend(target.octets());
    frame
}

fn client(destination: Ipv4Addr, protocol: u8, port: u16) -> Frame {
    Frame {
        source_mac: CLIENT_MAC,
        destination_mac: uplink_mac(1),
        protocol,
        source: CLIENT,
        destination,
        source_port: if protocol == ICMP { 8 } else { 40_000 },
        destination_port: if protocol == ICMP { 0 } else { port },
        flags: SYN,
        dont_fragment: true,
        payload: b"hello".to_vec(),
    }
}

fn reply(port: u16) -> Frame {
    let o = ingress(10).octets();
    Frame {
        source_mac: [2, 0x42, o[0], o[1], o[2], o[3]],
        destination_mac: GATEWAY_MAC,
        source: ingress(10),
        destination: CLIENT,
        source_port: 80,
        destination_port: port,
        flags: SYN | ACK,
        ..client(CLIENT, TCP, 0)
    }
}

fn run(lab: &mut Lab, program: Program, bytes: &[u8]) -> TestOutcome {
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
    lab.nodes[0].with(|d| d.test_run(program, &packet)).expect("run")
}

fn uplink(lab: &mut Lab, frame: &Frame) -> TestOutcome {
    run(lab, Program::Uplink, &frame.bytes())
}

fn out(how: Redirect, ifindex: u32) -> Verdict {
    Verdict::Redirect {
        how,
        ifindex,
        vni: 0,
        remote: 0,
    }
}

fn tunnel(lab: &Lab, node: u32) -> Verdict {
    Verdict::Redirect {
        how: Redirect::Tunnel,
        ifindex: lab.nodes[0].config.vxlan_ifindex,
        vni: 1,
        remote: u32::from(node_address(node)),
    }
}

fn set_active_node(lab: &mut Lab, node: Option<u32>, until: Option<Duration>) {
    let now = Datapath::now().expect("a clock").as_nanos() as u64;
    let until = until.map(|lease| now + lease.as_nanos() as u64);
    let mut liveness = lab.nodes[0].liveness();
    liveness
        .set_active_node(IpAddr::V4(SHARED), node, until)
        .expect("hold");
    liveness
        .set_active_node(IpAddr::V4(DEDICATED), node, until)
        .expect("hold");
}

#[test]
fn active_node_replies_to_arp_while_lease_is_valid() {
    let mut lab = lab();
    let request = arp(true, CLIENT, SHARED);
    let announced = arp(true, SHARED, SHARED);
    let drop = Verdict::Drop(DropReason::FloatingIpArp);
    // The cases: no active node is known, another node is active, this node is active, and this node's lease
    // has expired.
    for (node, until, held) in [
        (None, None, false),
        (Some(2), None, false),
        (Some(1), Some(LEASE), true),
        (Some(1), Some(Duration::ZERO), false),
    ] {
        set_active_node(&mut lab, node, until);
        let outcome = run(&mut lab, Program::Uplink, &request);
        if held {
            assert_eq!(outcome.verdict, out(Redirect::Plain, lab.nodes[0].uplink));
            let bytes = outcome.bytes;
            assert_eq!(
                (&bytes[..6], &bytes[6..12]),
                (&CLIENT_MAC[..], &uplink_mac(1)[..])
            );
            assert_eq!(&bytes[20..22], &[0, 2]);
            assert_eq!(&bytes[22..28], &uplink_mac(1));
            assert_eq!(&bytes[28..32], &SHARED.octets());
        } else {
            assert_eq!(outcome.verdict, drop, "{node:?} {until:?}");
        }
        // Another node's announcement goes to this node's neighbour table, unless this node is active.
        let outcome = run(&mut lab, Program::Uplink, &announced);
        assert_eq!(outcome.verdict, if held { drop } else { Verdict::Pass });
    }
    let others = [
        arp(false, CLIENT, SHARED),
        arp(true, CLIENT, node_address(1)),
        arp(true, SHARED, CLIENT),
    ];
    for frame in others {
        assert_eq!(run(&mut lab, Program::Uplink, &frame).verdict, Verdict::Pass);
    }
    lab.nodes[0]
        .liveness()
        .forget(IpAddr::V4(SHARED))
        .expect("forget");
    assert_eq!(run(&mut lab, Program::Uplink, &request).verdict, drop);
}

#[test]
fn every_node_accepts_packets_to_floating_ip() {
    let mut lab = lab();
    let veth = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    let uplink_ifindex = lab.nodes[0].uplink;
    for (node, until) in [(None, None), (Some(2), None), (Some(1), Some(LEASE))] {
        set_active_node(&mut lab, node, until);
        let outcome = uplink(&mut lab, &client(SHARED, TCP, 8080));
        assert_eq!(outcome.verdict, out(Redirect::Peer, veth));
        let echo = uplink(&mut lab, &client(SHARED, ICMP, 0));
        assert_eq!(echo.verdict, out(Redirect::Plain, uplink_ifindex));
        let echo = Frame::read(&echo.bytes);
        assert_eq!(
            (echo.source, echo.destination, echo.source_port),
            (SHARED, CLIENT, 0)
        );
        assert_eq!(echo.destination_mac, CLIENT_MAC);
    }
    // A packet to a task on another node records that a floating IP was dialed.
    let outcome = uplink(&mut lab, &client(SHARED, TCP, 8084));
    assert_eq!(outcome.verdict, tunnel(&lab, 2));
    assert_eq!(
        Frame::read(&outcome.bytes).destination_mac,
        [2, 0x53, 0x4b, 1, 1, 1]
    );
}

#[test]
fn unpublished_ports_pass_to_stack_of_active_node() {
    let mut lab = lab();
    let frames = [client(SHARED, TCP, 22), client(SHARED, UDP, 53)];
    for (node, until, passes) in [
        (None, None, false),
        (Some(2), None, false),
        (Some(1), Some(LEASE), true),
        // The address stays on the interface for a while.
        (Some(1), Some(Duration::ZERO), true),
    ] {
        set_active_node(&mut lab, node, until);
        for frame in &frames {
            let outcome = uplink(&mut lab, frame);
            if passes {
                assert_eq!(outcome.verdict, Verdict::Pass);
                continue;
            }
            assert_eq!(outcome.verdict, Verdict::Drop(DropReason::FloatingIpInactive));
            let response = Frame::read(&outcome.bytes);
            assert_eq!((response.source, response.destination), (SHARED, CLIENT));
            match frame.protocol {
                TCP => assert_eq!(response.flags, RST | ACK),
                _ => assert_eq!(
                    (response.protocol, response.source_port, response.destination_port),
                    (ICMP, 3, 3)
                ),
            }
        }
    }
    // A node's own addresses always belong to its stack.
    assert_eq!(
        uplink(&mut lab, &client(node_address(1), TCP, 22)).verdict,
        Verdict::Pass
    );
}

#[test]
fn dedicated_address_serves_only_its_ports() {
    let mut lab = lab();
    let veth = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    assert_eq!(
        uplink(&mut lab, &client(DEDICATED, TCP, 8083)).verdict,
        out(Redirect::Peer, veth)
    );
    for (address, port) in [(DEDICATED, 8080), (SHARED, 8083)] {
        let outcome = uplink(&mut lab, &client(address, TCP, port));
        assert_eq!(
            outcome.verdict,
            Verdict::Drop(DropReason::FloatingIpInactive),
            "{address}"
        );
    }
    assert_eq!(
        uplink(&mut lab, &client(node_address(1), TCP, 8083)).verdict,
        Verdict::Pass
    );
    // The same port of two services, one of each kind.
    let at_dedicated = lab.tables.published.iter_mut().find(|p| p.published_port == 8083);
    at_dedicated.expect("8083").published_port = 8084;
    lab.sync();
    let other_client = Frame {
        source_port: 40_001,
        ..client(DEDICATED, TCP, 8084)
    };
    assert_eq!(uplink(&mut lab, &other_client).verdict, out(Redirect::Peer, veth));
    let elsewhere = uplink(&mut lab, &client(SHARED, TCP, 8084)).verdict;
    assert_eq!(elsewhere, tunnel(&lab, 2));
}

#[test]
fn replies_leave_through_current_active_node() {
    let mut lab = lab();
    uplink(&mut lab, &client(SHARED, TCP, 8080));
    let response = reply(40_000).bytes();
    let uplink_ifindex = lab.nodes[0].uplink;
    let here = out(Redirect::Neighbour, uplink_ifindex);
    let mut seen = |node, until| {
        set_active_node(&mut lab, node, until);
        let outcome = run(&mut lab, Program::Container, &response);
        assert_eq!(Frame::read(&outcome.bytes).source, SHARED);
        outcome.verdict
    };
    assert_eq!(seen(None, None), here, "no active node is known");
    assert_eq!(seen(Some(1), Some(LEASE)), here, "this node");
    assert_eq!(seen(Some(1), None), here, "this node's lease is over");
    let verdicts = [seen(Some(2), None), seen(Some(3), None)];
    assert_eq!(verdicts, [tunnel(&lab, 2), tunnel(&lab, 3)]);
    // The active node is gone and none has taken over yet, so any node may send from the address.
    lab.nodes[0].liveness().mark(3, false).expect("mark");
    assert_eq!(run(&mut lab, Program::Container, &response).verdict, here);
    lab.nodes[0].liveness().mark(3, true).expect("mark");
    assert_eq!(
        run(&mut lab, Program::Container, &response).verdict,
        tunnel(&lab, 3)
    );
    // The active node is in no table.
    set_active_node(&mut lab, Some(9), None);
    assert_eq!(run(&mut lab, Program::Container, &response).verdict, here);
}

#[test]
fn replies_use_entry_node_if_active_node_is_unknown() {
    let mut lab = lab();
    uplink(&mut lab, &client(SHARED, TCP, 8080));
    set_active_node(&mut lab, Some(2), None);
    let response = reply(40_000).bytes();
    assert_eq!(
        run(&mut lab, Program::Container, &response).verdict,
        tunnel(&lab, 2)
    );
    // The agent has been down since the kernel's clock began.
    let pin = lab.nodes[0].pin(maps::ACTIVE_NODES);
    let map = Map::HashMap(MapData::from_pin(pin).expect("pinned"));
    let mut map: HashMap<_, Address, ActiveNodeValue> = map.try_into().expect("typed");
    for (address, value) in map.iter().collect::<Result<Vec<_>, _>>().expect("read") {
        map.insert(
            &address,
            &ActiveNodeValue {
                updated_s: 0,
                ..value
            },
            0,
        )
        .expect("write");
    }
    let outcome = run(&mut lab, Program::Container, &response);
    assert_eq!(outcome.verdict, out(Redirect::Neighbour, lab.nodes[0].uplink));
}

#[test]
fn replies_from_other_addresses_use_entry_node() {
    let mut lab = lab();
    set_active_node(&mut lab, Some(2), None);
    uplink(&mut lab, &client(node_address(1), TCP, 8080));
    let outcome = run(&mut lab, Program::Container, &reply(40_000).bytes());
    assert_eq!(outcome.verdict, out(Redirect::Neighbour, lab.nodes[0].uplink));
}

#[test]
fn direct_replies_leave_by_the_route() {
    let mut lab = lab();
    set_active_node(&mut lab, Some(2), None);
    lab.nodes[0]
        .space
        .run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .expect("forwarding");
    uplink(&mut lab, &client(SHARED, TCP, 8081));
    let outcome = run(&mut lab, Program::Container, &reply(40_000).bytes());
    assert_eq!(outcome.verdict, out(Redirect::Neighbour, lab.nodes[0].uplink));
    let left = Frame::read(&outcome.bytes);
    assert_eq!((left.source, left.source_port), (SHARED, 8081));
    // Without a route, the reply takes the usual path.
    lab.nodes[0].space.ip("route add blackhole 192.0.2.100/32");
    let outcome = run(&mut lab, Program::Container, &reply(40_000).bytes());
    assert_eq!(outcome.verdict, tunnel(&lab, 2));
}

#[test]
fn local_port_uses_only_local_tasks() {
    let mut lab = lab();
    let outcome = uplink(&mut lab, &client(SHARED, TCP, 8082));
    assert_eq!(outcome.verdict, Verdict::Drop(DropReason::NoBackend));
    let local = lab.tables.published.iter_mut().find(|p| p.published_port == 8082);
    local.expect("8082").tasks = published(8082, [(ingress(10), 1)]).tasks;
    lab.sync();
    let veth = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    for source_port in 0..32 {
        let frame = Frame {
            source_port: 50_000 + source_port,
            ..client(SHARED, TCP, 8082)
        };
        assert_eq!(uplink(&mut lab, &frame).verdict, out(Redirect::Peer, veth));
    }
}

#[test]
fn unknown_flow_is_reset() {
    let mut lab = lab();
    let unknown = Frame {
        flags: ACK,
        source_port: 41_000,
        ..client(SHARED, TCP, 8080)
    };
    let outcome = uplink(&mut lab, &unknown);
    assert_eq!(outcome.verdict, Verdict::Drop(DropReason::UnknownFlow));
    assert_eq!(Frame::read(&outcome.bytes).flags, RST);
    // Its task's node is gone, and there is no other.
    lab.nodes[0].liveness().mark(2, false).expect("mark");
    for (flags, reason) in [
        (ACK, DropReason::UnknownFlow),
        (SYN, DropReason::NoBackend),
        (ACK | 1, DropReason::UnknownFlow),
    ] {
        let frame = Frame {
            flags,
            ..client(SHARED, TCP, 8084)
        };
        let outcome = uplink(&mut lab, &frame);
        assert_eq!(outcome.verdict, Verdict::Drop(reason));
        assert_eq!(Frame::read(&outcome.bytes).flags & RST, RST);
    }
    // A node that leaves the tables loses its dead mark. A node that is not in the tables yet keeps its mark.
    lab.nodes[0].liveness().mark(9, false).expect("mark");
    lab.tables.nodes.retain(|node| node.index != 2);
    lab.sync();
    let marked = lab.nodes[0].liveness().marked().expect("marks");
    assert_eq!(marked.into_iter().collect::<Vec<_>>(), [9]);
    // A task of a node that is in no table.
    let outcome = uplink(&mut lab, &client(SHARED, TCP, 8084));
    assert_eq!(outcome.verdict, Verdict::Drop(DropReason::DeadNode));
    assert_eq!(Frame::read(&outcome.bytes).destination_mac, CLIENT_MAC);
}

/// Both ports lead to the same port of the same task.
#[test]
fn colliding_flows_get_substitute_client_port() {
    let mut lab = lab();
    let veth = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    uplink(&mut lab, &client(SHARED, TCP, 8080));
    let outcome = uplink(&mut lab, &client(SHARED, TCP, 8081));
    assert_eq!(outcome.verdict, out(Redirect::Peer, veth));
    let seen = Frame::read(&outcome.bytes);
    let substitute_port = |number| {
        let dialed_be = u32::from_ne_bytes(SHARED.octets());
        u16::from_be(snat_port(40_000_u16.to_be(), dialed_be, 8081_u16.to_be(), number))
    };
    assert_eq!((seen.source, seen.source_port), (CLIENT, substitute_port(0)));
    // Each reply goes to the client's real port, from the port that the client dialed.
    for (port, dialed) in [(40_000, 8080), (substitute_port(0), 8081)] {
        let left = Frame::read(&run(&mut lab, Program::Container, &reply(port).bytes()).bytes);
        assert_eq!(
            (
                left.source,
                left.source_port,
                left.destination,
                left.destination_port
            ),
            (SHARED, dialed, CLIENT, 40_000)
        );
    }
}

#[test]
fn a_flow_for_which_no_port_is_left_is_reset() {
    let mut lab = lab();
    let dialed_be = u32::from_ne_bytes(SHARED.octets());
    let placeholders = (0..SNAT_PORTS)
        .map(|number| u16::from_be(snat_port(40_000_u16.to_be(), dialed_be, 8081_u16.to_be(), number)));
    for source_port in placeholders.chain([40_000]) {
        let frame = Frame {
            source_port,
            ..client(SHARED, TCP, 8080)
        };
        assert!(matches!(
            uplink(&mut lab, &frame).verdict,
            Verdict::Redirect { .. }
        ));
    }
    let outcome = uplink(&mut lab, &client(SHARED, TCP, 8081));
    assert_eq!(outcome.verdict, Verdict::Drop(DropReason::FlowCollision));
    assert_eq!(Frame::read(&outcome.bytes).flags, RST | ACK);
}
