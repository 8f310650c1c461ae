//! Fuzzes VXLAN packets, through the real programs in the kernel. An input is the IP packet that arrives on a
//! node's uplink. A packet may reach a container only if a node of the swarm sent it, in the container's
//! network, from an address that this node has.
//!
//! BPF_PROG_TEST_RUN cannot give a packet the tunnel key of the VXLAN device. So `from_overlay` sees only the
//! packets that `from_uplink` unpacks itself. `malformed.rs` tests the packets that are not in a tunnel.

use std::net::{IpAddr, Ipv4Addr};

use skep_ebpf_loader::*;
use skep_fuzz::{Format, Run, Target, reach};

use crate::lab::{CLIENT, node_address, uplink_mac};
use crate::netns::NetNs;
use crate::packets::{ACK, Frame, ICMP, SYN, TCP, UDP};
use crate::single_packets::{CLOSED, FAR, HERE, NEIGHBOUR, TASK, lab};
use crate::workloads::APP;

const ETHERNET: usize = 14;
/// Where the VXLAN header and the inner IP header begin in an input.
const VXLAN: usize = 20 + 8;
const INNER: usize = VXLAN + 8 + ETHERNET;
/// The VNI of the routing mesh.
const MESH_VNI: u32 = 1;
/// An address of the network `APP` that no container has.
const UNUSED: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 13);

fn target() -> Target {
    Target {
        name: "vxlan",
        format: Format::Bytes,
        samples: samples(),
        words: Vec::new(),
        inputs_per_seed: 2000,
        seeds: 10,
        memory: 1 << 20,
        reaches: &["delivered", "UnknownPeer", "PeerSpoofed", "NoSuchEndpoint"],
        start,
    }
}

#[test]
fn search_fuzz_vxlan() {
    target().search();
}

fn frame(protocol: u8, source: Ipv4Addr, destination: Ipv4Addr) -> Frame {
    Frame {
        source_mac: [2; 6],
        destination_mac: [4; 6],
        protocol,
        source,
        destination,
        source_port: 40_000,
        destination_port: 80,
        flags: SYN,
        dont_fragment: true,
        payload: vec![5; 8],
    }
}

fn wrapped(sender: Ipv4Addr, vni: u32, inner: &Frame) -> Vec<u8> {
    let [_, a, b, c] = vni.to_be_bytes();
    let outer = Frame {
        destination_port: 4789,
        payload: [&[8, 0, 0, 0, a, b, c, 0][..], &inner.bytes()].concat(),
        ..frame(UDP, sender, node_address(1))
    };
    outer.bytes()[ETHERNET..].to_vec()
}

fn samples() -> Vec<Vec<u8>> {
    let peer = node_address(2);
    let error = Frame {
        source_port: 3,
        destination_port: 4,
        payload: frame(TCP, HERE, FAR).bytes()[ETHERNET..].to_vec(),
        ..frame(ICMP, FAR, HERE)
    };
    let (destination_mac, source_mac) = skep_ebpf_common::MeshHeader::reply(2).macs();
    let reply = Frame {
        source_mac,
        destination_mac,
        source_port: 8081,
        flags: ACK,
        ..frame(TCP, node_address(1), CLIENT)
    };
    vec![
        wrapped(peer, APP, &frame(TCP, FAR, HERE)),
        wrapped(peer, APP, &frame(UDP, FAR, NEIGHBOUR)),
        wrapped(peer, APP, &error),
        wrapped(peer, APP, &frame(UDP, NEIGHBOUR, HERE)),
        wrapped(peer, APP, &frame(UDP, UNUSED, HERE)),
        wrapped(peer, APP, &frame(UDP, FAR, CLOSED)),
        wrapped(peer, APP - 1, &frame(UDP, FAR, TASK)),
        wrapped(CLIENT, APP, &frame(UDP, FAR, HERE)),
        wrapped(peer, MESH_VNI, &reply),
    ]
}

fn start() -> Run {
    let mut lab = lab();
    let locals = lab.containers.iter().flat_map(|container| &container.endpoints);
    let locals = Vec::from_iter(locals.filter_map(|one| Some((one.local?.ifindex, one.vni, one.address))));
    NetNs::enter(&lab.nodes[0].space.name);
    Box::new(move |input| {
        // The kernel takes no test packet without a complete IP header, and none that is longer than a page.
        let mut bytes = [&uplink_mac(1)[..], &uplink_mac(2), &[8, 0], input].concat();
        bytes.resize(bytes.len().clamp(ETHERNET + 20, 1514), 0);
        let packet = TestPacket {
            bytes: &bytes,
            ifindex: lab.nodes[0].uplink,
            segment_size: 0,
            repeat: 1,
        };
        // Moves the whole lab into the closure, so that its namespaces stay.
        let lab = &mut lab;
        let datapath = lab.nodes[0].datapath.as_mut().expect("open");
        let outcome = datapath.test_run(Program::Uplink, &packet);
        check(&locals, &bytes[ETHERNET..], &outcome.expect("a verdict"));
    })
}

fn check(locals: &[(u32, u32, IpAddr)], packet: &[u8], outcome: &TestOutcome) {
    let ifindex = match outcome.verdict {
        Verdict::Pass => {
            return assert_eq!(
                &outcome.bytes[ETHERNET..],
                packet,
                "the host gets a changed packet"
            );
        }
        Verdict::Drop(reason) => return reach(&format!("{reason:?}")),
        Verdict::Redirect { ifindex, .. } => ifindex,
    };
    // Other packets are for a published port.
    let is_vxlan =
        packet[0] == 0x45 && packet[9] == UDP && packet.get(22..24) == Some(&4789_u16.to_be_bytes()[..]);
    if !is_vxlan {
        return;
    }
    let address = |at: usize| Ipv4Addr::new(packet[at], packet[at + 1], packet[at + 2], packet[at + 3]);
    assert_eq!(
        (address(12), address(16)),
        (node_address(2), node_address(1)),
        "a packet from an unknown peer was accepted"
    );
    let vni = u32::from(address(VXLAN + 4)) >> 8;
    let Some((_, network, own)) = locals.iter().find(|(veth, ..)| *veth == ifindex) else {
        return assert!(vni < 16, "a packet of an overlay network leaves the node");
    };
    assert_eq!(
        (vni, IpAddr::V4(address(INNER + 16))),
        (*network, *own),
        "another container gets the packet"
    );
    // Any router may send an ICMP error, but the error must be about a packet to the sending node.
    let transport = INNER + 4 * usize::from(packet[INNER] & 15);
    let is_error = packet[INNER + 9] == ICMP && address(INNER + 12) != FAR && packet.len() >= transport + 28;
    let source = address(if is_error { transport + 8 + 16 } else { INNER + 12 });
    assert_eq!((vni, source), (APP, FAR), "the source is forged");
    reach("delivered");
}
