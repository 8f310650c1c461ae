//! Tests the fast path that unpacks VXLAN without the VXLAN device. The fast path must keep packets in order,
//! and must drop forged packets.

use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;
use skep_ebpf_common::{MESH_FORWARD, MeshHeader};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address, uplink_mac};
use crate::packets::{ACK, Frame, SYN, TCP, UDP};
use crate::single_packets::{FAR, HERE, TASK, client_frame, lab};

const APP: u32 = 4097;
const MESH_VNI: u32 = 1;

fn inner(protocol: u8, payload: usize) -> Frame {
    Frame {
        source_mac: [2; 6],
        destination_mac: [4; 6],
        protocol,
        source: FAR,
        destination: HERE,
        source_port: 40_000,
        destination_port: 80,
        flags: ACK,
        dont_fragment: true,
        payload: vec![5; payload],
    }
}

/// Sends the frame through a tunnel from `sender` to the first node. Returns the verdict and the outgoing
/// frame.
fn arrive(lab: &mut Lab, sender: Ipv4Addr, inner: &Frame) -> (Verdict, Vec<u8>) {
    receive(lab, &encapsulated(APP, sender, &inner.bytes()))
}

pub fn encapsulated(vni: u32, sender: Ipv4Addr, inner: &[u8]) -> Vec<u8> {
    let [_, a, b, c] = vni.to_be_bytes();
    let outer = Frame {
        source_mac: uplink_mac(2),
        destination_mac: uplink_mac(1),
        protocol: UDP,
        source: sender,
        destination: node_address(1),
        source_port: 33_000,
        destination_port: 4789,
        flags: 0,
        dont_fragment: false,
        payload: [&[8, 0, 0, 0, a, b, c, 0][..], inner].concat(),
    };
    outer.bytes()
}

fn receive(lab: &mut Lab, bytes: &[u8]) -> (Verdict, Vec<u8>) {
    let packet = TestPacket {
        bytes,
        ifindex: lab.nodes[0].uplink,
        segment_size: 0,
        repeat: 1,
    };
    let outcome = lab.nodes[0].with(|d| d.test_run(Program::Uplink, &packet));
    let outcome = outcome.expect("run");
    (outcome.verdict, outcome.bytes)
}

fn kernel_clears_tunnel_gso() -> bool {
    let types = std::fs::read("/sys/kernel/btf/vmlinux").unwrap_or_default();
    String::from_utf8_lossy(&types).contains("BPF_F_ADJ_ROOM_DECAP_L4_UDP")
}

#[test]
fn large_packets_use_fast_path_only_to_a_leaf() {
    // Each CPU learns what the kernel supports from its first packet, so all packets must use one CPU.
    let mut cpus = CpuSet::new();
    cpus.set(sched_getcpu().expect("this CPU")).expect("a valid CPU");
    sched_setaffinity(Pid::from_raw(0), &cpus).expect("pin this thread");
    let mut lab = lab();
    let endpoint = lab.containers[0].endpoints[0].local.expect("local");
    let delivered = Verdict::Redirect {
        how: Redirect::Peer,
        ifindex: endpoint.ifindex,
        vni: 0,
        remote: 0,
    };
    let peer = node_address(2);
    let small = inner(TCP, 64);
    let big = inner(TCP, 1000);
    let (verdict, bytes) = arrive(&mut lab, peer, &big);
    assert_eq!(verdict, delivered);
    assert_eq!(Frame::read(&bytes).payload, big.payload);

    lab.containers[0].endpoints[0].local = Some(LocalEndpoint {
        is_leaf: false,
        ..endpoint
    });
    lab.sync();
    let (verdict, bytes) = arrive(&mut lab, peer, &small);
    assert_eq!(verdict, delivered);
    let out = Frame::read(&bytes);
    assert_eq!((out.source, out.destination), (FAR, HERE));
    assert_eq!(out.payload, small.payload);
    if kernel_clears_tunnel_gso() {
        assert_eq!(arrive(&mut lab, peer, &big).0, delivered);
        return;
    }
    let other = Frame {
        source_port: 40_001,
        ..small.clone()
    };
    // A large packet takes the slow path. For 20 ms, the small packets of its stream follow it, and those of
    // other streams do not. A busy machine may pause the test for longer than that, so the test has several
    // attempts.
    let has_followed = (0..100).any(|_| {
        assert_eq!(arrive(&mut lab, peer, &big).0, Verdict::Pass);
        assert_eq!(arrive(&mut lab, peer, &other).0, delivered);
        arrive(&mut lab, peer, &small).0 == Verdict::Pass
    });
    assert!(has_followed, "small packets overtake a big packet");
    sleep(Duration::from_millis(50));
    assert_eq!(arrive(&mut lab, peer, &small).0, delivered);
    // GRO does not merge datagrams, whatever their size.
    assert_eq!(arrive(&mut lab, peer, &inner(UDP, 1000)).0, delivered);
}

#[test]
fn fast_path_has_same_checks_as_slow_path() {
    let mut lab = lab();
    let frame = inner(TCP, 0);
    let unknown_peer = arrive(&mut lab, CLIENT, &frame).0;
    assert_eq!(unknown_peer, Verdict::Drop(DropReason::UnknownPeer));
    let spoofed = Frame {
        source: HERE,
        ..frame.clone()
    };
    let spoofed = arrive(&mut lab, node_address(2), &spoofed).0;
    assert!(matches!(spoofed, Verdict::Drop(_)), "{spoofed:?}");
}

/// A client's packet that the second node has forwarded.
fn forwarded(port: u16, flags: u8) -> Vec<u8> {
    let header = MeshHeader {
        hop: 1,
        ..MeshHeader::new(MESH_FORWARD, 2)
    };
    let (destination_mac, source_mac) = header.macs();
    let frame = Frame {
        destination_mac,
        source_mac,
        flags,
        ..client_frame(node_address(2), TCP, port)
    };
    encapsulated(MESH_VNI, node_address(2), &frame.bytes())
}

#[test]
fn mesh_packets_take_the_device_unchanged_unless_a_task_gets_them() {
    let mut lab = lab();
    let task = lab.containers[1].endpoints[1].local.expect("local");
    // The packets are of an unknown flow, for a port without tasks, and for a task on another node.
    for bytes in [forwarded(8080, ACK), forwarded(8082, SYN), forwarded(8081, SYN)] {
        assert_eq!(receive(&mut lab, &bytes), (Verdict::Pass, bytes));
    }
    // The inner IP header starts at byte 64, and gets the flag "more fragments".
    let mut fragment = forwarded(8080, SYN);
    fragment[64 + 6] = 0x20;
    assert_eq!(receive(&mut lab, &fragment), (Verdict::Pass, fragment));
    let delivered = Verdict::Redirect {
        how: Redirect::Peer,
        ifindex: task.ifindex,
        vni: 0,
        remote: 0,
    };
    for flags in [SYN, ACK] {
        let (verdict, bytes) = receive(&mut lab, &forwarded(8080, flags));
        assert_eq!(verdict, delivered);
        let out = Frame::read(&bytes);
        assert_eq!((out.source, out.destination), (CLIENT, TASK));
    }

    lab.containers[1].endpoints[1].local = Some(LocalEndpoint {
        is_leaf: false,
        ..task
    });
    lab.sync();
    let expected = if kernel_clears_tunnel_gso() {
        delivered
    } else {
        Verdict::Pass
    };
    assert_eq!(receive(&mut lab, &forwarded(8080, ACK)).0, expected);
}
