//! Tests the outer headers that the fast path adds to packets for another node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv6Addr;
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use skep_ebpf_loader::*;

use crate::lab::{Lab, node_address};
use crate::packets::{Frame, TCP, UDP};
use crate::single_packets::{self, FAR, HERE, container_frame};
use crate::workloads::APP;

const HERE_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 10);
const FAR_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, 12);

/// The fast path needs IP forwarding, and the next hop's MAC address.
fn lab() -> Lab {
    let mut lab = single_packets::lab();
    lab.network(APP, "fd00:1::/64", false);
    lab.add_ipv6_address(0, 0, HERE_V6);
    lab.add_ipv6_address(2, 0, FAR_V6);
    lab.sync();
    set_sysctl(&lab, "conf/all/forwarding", "1");
    let peer = node_address(2);
    let neighbour = format!("neigh replace {peer} lladdr 02:aa:00:00:00:02 dev eth0");
    lab.nodes[0].space.ip(&neighbour);
    lab
}

fn set_sysctl(lab: &Lab, name: &str, value: &str) {
    let write = || std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value);
    lab.nodes[0].space.run(write).expect(name);
}

/// Like [`send`], for frames that must take the fast path.
fn encapsulate(lab: &mut Lab, frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let sent = send(lab, frames);
    for (inner, outer) in frames.iter().zip(&sent) {
        assert_eq!(outer.len(), inner.len() + 50, "{outer:02x?}");
    }
    sent
}

/// Sends the frames from the first container, always on the same CPU. Returns the resulting frames.
fn send(lab: &mut Lab, frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let ifindex = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    lab.nodes[0].with(|datapath| {
        let this_thread = Pid::from_raw(0);
        let allowed = sched_getaffinity(this_thread).expect("this thread's CPUs");
        let first = (0..CpuSet::count()).find(|cpu| allowed.is_set(*cpu) == Ok(true));
        let mut cpus = CpuSet::new();
        cpus.set(first.expect("a CPU")).expect("a valid CPU");
        sched_setaffinity(this_thread, &cpus).expect("pin this thread");
        let mut sent = Vec::new();
        for bytes in frames {
            let packet = TestPacket {
                bytes,
                ifindex,
                segment_size: 0,
                repeat: 1,
            };
            let outcome = datapath.test_run(Program::Container, &packet).expect("run");
            sent.push(outcome.bytes);
        }
        sent
    })
}

fn datagram_v6() -> Vec<u8> {
    let macs = &container_frame(HERE, FAR, UDP, 80).bytes()[..12];
    let ip = [0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, UDP, 64];
    let udp = [0x9c, 0x40, 0, 80, 0, 8, 1, 1];
    [macs, &ip, &HERE_V6.octets(), &FAR_V6.octets(), &udp].concat()
}

/// The receiver's GRO merges only such packets.
#[test]
fn packets_of_a_burst_have_consecutive_ids() {
    let mut lab = lab();
    for frame in [container_frame(HERE, FAR, TCP, 80).bytes(), datagram_v6()] {
        let sent = encapsulate(&mut lab, &vec![frame; 4]);
        let ids: Vec<u16> = sent
            .iter()
            .map(|outer| u16::from_be_bytes([outer[18], outer[19]]))
            .collect();
        assert_eq!(ids, [0, 1, 2, 3].map(|at| ids[0].wrapping_add(at)));
    }
}

#[test]
fn streams_use_all_paths_of_a_multipath_route() {
    let mut lab = lab();
    set_sysctl(&lab, "fib_multipath_hash_policy", "1");
    let space = &lab.nodes[0].space;
    space.ip("neigh replace 192.0.2.201 lladdr 02:aa:00:00:01:01 dev eth0");
    space.ip("neigh replace 192.0.2.202 lladdr 02:aa:00:00:01:02 dev eth0");
    let peer = node_address(2);
    space.ip(&format!(
        "route add {peer} nexthop via 192.0.2.201 nexthop via 192.0.2.202"
    ));
    let frame = |source_port| Frame {
        source_port,
        ..container_frame(HERE, FAR, UDP, 80)
    };
    let mut next_hops = |ports: &[u16]| -> BTreeMap<u16, Vec<u8>> {
        let frames: Vec<Vec<u8>> = ports.iter().map(|port| frame(*port).bytes()).collect();
        let macs = encapsulate(&mut lab, &frames)
            .into_iter()
            .map(|outer| outer[..6].to_vec());
        ports.iter().copied().zip(macs).collect()
    };
    let mut ports: Vec<u16> = (40_000..40_256).collect();
    let by_port = next_hops(&ports);
    assert_eq!(BTreeSet::from_iter(by_port.values()).len(), 2, "{by_port:02x?}");
    // There are more streams than cached routes. A stream's path must not depend on the streams before it.
    ports.reverse();
    assert_eq!(next_hops(&ports), by_port);
}

#[test]
fn a_stream_follows_a_change_of_its_next_hop() {
    /// The longest tick of the kernel's coarse clock (`CONFIG_HZ=100`).
    const TICK: Duration = Duration::from_millis(10);
    let mut lab = lab();
    let frames = [container_frame(HERE, FAR, UDP, 80).bytes()];
    assert_eq!(encapsulate(&mut lab, &frames)[0][..6], [2, 0xaa, 0, 0, 0, 2]);
    let peer = node_address(2);
    let neighbour = format!("neigh replace {peer} lladdr 02:aa:00:00:00:03 dev eth0");
    lab.nodes[0].space.ip(&neighbour);
    std::thread::sleep(2 * TICK);
    assert_eq!(encapsulate(&mut lab, &frames)[0][..6], [2, 0xaa, 0, 0, 0, 3]);
}

#[test]
fn a_packet_above_the_route_mtu_takes_the_device_after_smaller_ones() {
    let mut lab = lab();
    let peer = node_address(2);
    // For a forwarded packet, `bpf_fib_lookup` ignores a route's MTU unless it is locked.
    let route = format!("route add {peer} dev eth0 mtu lock 1000");
    lab.nodes[0].space.ip(&route);
    let frames = [100, 1200, 800, 1200, 100].map(|length| {
        let frame = Frame {
            payload: vec![0; length],
            ..container_frame(HERE, FAR, UDP, 80)
        };
        frame.bytes()
    });
    let sent = send(&mut lab, &frames);
    let added: Vec<usize> = sent
        .iter()
        .zip(&frames)
        .map(|(outer, inner)| outer.len() - inner.len())
        .collect();
    assert_eq!(added, [50, 0, 50, 0, 50]);
}
