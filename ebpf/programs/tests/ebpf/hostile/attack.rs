//! Makes the packets of the hostile hosts. The payload of each TCP or UDP packet is a VXLAN packet for a
//! database, which would reach it if a node took the packet for another node's. That payload also names its
//! author.

use std::net::Ipv4Addr;

use skep_ebpf_common::{MESH_FORWARD, MESH_MISS, MESH_REPLY, MeshHeader};
use skep_ebpf_loader::GATEWAY_MAC;
use skep_sim::SeededRng;

use super::raw_host::Packet;
use super::{DATABASES, HOSTILE, HOSTILE_PORTS, PRIVATE, PROTECTED, Role, SITE, SITE_PORT, TARGET_PORT};
use crate::lab::{CLIENT, MESH, node_address};
use crate::packets::{ACK, FIN, Frame, ICMP, RST, SYN, TCP, UDP};
use crate::workloads::{APP, INGRESS};

const ETHERNET: usize = 14;
/// The VNIs of the routing mesh, on the first hop and on later ones.
const MESH_VNIS: [u32; 2] = [1, 2];
const AUTHORS: [Role; 4] = [Role::Container(0), Role::Container(1), Role::Client, Role::Worker];
const PORTS: [u16; 10] = [
    4789,
    4789,
    7946,
    2377,
    HOSTILE_PORTS[0],
    HOSTILE_PORTS[1],
    SITE_PORT,
    TARGET_PORT,
    5432,
    40_000,
];

/// The text at the end of an author's payloads.
fn signature(author: Role) -> Vec<u8> {
    format!("sent by {author:?}").into_bytes()
}

/// Returns the hostile host that wrote the packet's payload. A packet that a node has encapsulated, or that
/// an ICMP error quotes, has no author.
pub fn author(packet: &Packet) -> Option<Role> {
    let is_author = |author: &Role| {
        let signature = signature(*author);
        let offsets = [0, 8 + ETHERNET + 20 + 8];
        let is_at = |offset| packet.payload.get(offset..) == Some(&signature[..]);
        packet.protocol != ICMP && offsets.into_iter().any(is_at)
    };
    AUTHORS.into_iter().find(is_author)
}

fn vxlan(vni: u32, inner: &Frame) -> Vec<u8> {
    let [_, a, b, c] = vni.to_be_bytes();
    [&[8, 0, 0, 0, a, b, c, 0][..], &inner.bytes()].concat()
}

fn frame(protocol: u8, [source, destination]: [Ipv4Addr; 2], ports: [u16; 2], payload: Vec<u8>) -> Frame {
    Frame {
        source_mac: GATEWAY_MAC,
        destination_mac: GATEWAY_MAC,
        protocol,
        source,
        destination,
        source_port: ports[0],
        destination_port: ports[1],
        flags: SYN,
        dont_fragment: false,
        payload,
    }
}

fn any_node(rng: &mut SeededRng) -> Ipv4Addr {
    node_address(*rng.pick(&[1, 2]))
}

fn any_address(rng: &mut SeededRng) -> Ipv4Addr {
    match rng.below(4) {
        0 | 1 => any_node(rng),
        2 => *rng.pick(&[CLIENT, CLIENT, MESH, SITE, PROTECTED, DATABASES[0]]),
        _ => *rng.pick(HOSTILE.as_flattened()),
    }
}

fn any_ports(rng: &mut SeededRng) -> [u16; 2] {
    [*rng.pick(&PORTS), *rng.pick(&PORTS)]
}

/// Makes a packet of this flow, or an ICMP error about the flow's other direction.
fn of_flow(rng: &mut SeededRng, author: Role, protocol: u8, ends: [Ipv4Addr; 2], ports: [u16; 2]) -> Frame {
    if rng.one_in(5) {
        return error(rng, protocol, ends, ports);
    }
    let to = rng.below(2);
    let addresses = [DATABASES[1 - to], DATABASES[to]];
    let injected = frame(UDP, addresses, [40_000, 5432], signature(author));
    Frame {
        flags: *rng.pick(&[SYN, SYN, SYN | ACK, ACK, FIN | ACK, RST]),
        ..frame(protocol, ends, ports, vxlan(PRIVATE, &injected))
    }
}

/// Makes "port unreachable" or "fragmentation needed". Some errors lie about an address, or quote a packet
/// that only a kernel takes for one with ports.
fn error(rng: &mut SeededRng, protocol: u8, [from, to]: [Ipv4Addr; 2], ports: [u16; 2]) -> Frame {
    let mut or_any = |address| if rng.one_in(4) { any_address(rng) } else { address };
    let (ends, quoted_ends) = ([from, or_any(to)], [to, or_any(from)]);
    let quoted = frame(protocol, quoted_ends, [ports[1], ports[0]], Vec::new());
    let mut quoted = quoted.bytes().split_off(ETHERNET);
    match rng.below(8) {
        // The IP version.
        0 => quoted[0] = 0x55,
        // The fragment offset.
        1 => quoted[7] = 1,
        _ => {}
    }
    frame(ICMP, ends, [3, *rng.pick(&[3, 4])], quoted)
}

/// Makes a packet that responds to no other.
pub fn first_packet(rng: &mut SeededRng, author: Role) -> Vec<u8> {
    let source = match author {
        Role::Container(node) if !rng.one_in(10) => *rng.pick(&HOSTILE[node]),
        // Whoever can send from a node's address is an attacker on the network, not a client.
        Role::Client => CLIENT,
        Role::Worker if rng.one_in(5) => *rng.pick(&HOSTILE[2]),
        _ => any_address(rng),
    };
    let (protocol, ends, ports) = (*rng.pick(&[TCP, UDP]), [source, any_address(rng)], any_ports(rng));
    let mut packet = of_flow(rng, author, protocol, ends, ports);
    if author == Role::Worker {
        packet = encapsulate(rng, packet);
    }
    packet.bytes().split_off(ETHERNET)
}

/// Puts the worker's packet into VXLAN, with any VNI and mesh header.
fn encapsulate(rng: &mut SeededRng, mut inner: Frame) -> Frame {
    let vni = match rng.below(3) {
        0 => *rng.pick(&[APP, INGRESS, PRIVATE]),
        _ => *rng.pick(&MESH_VNIS),
    };
    if MESH_VNIS.contains(&vni) {
        let kind = *rng.pick(&[MESH_FORWARD, MESH_FORWARD, MESH_REPLY, MESH_REPLY, MESH_MISS]);
        let header = MeshHeader {
            hop: 1,
            ..MeshHeader::new(kind, *rng.pick(&[1, 2, 3]))
        };
        (inner.destination_mac, inner.source_mac) = header.macs();
    }
    let ends = [node_address(3), any_node(rng)];
    frame(UDP, ends, [40_000, 4789], vxlan(vni, &inner))
}

/// Makes a response to a received packet. An ICMP error gets an unrelated packet instead.
pub fn response(rng: &mut SeededRng, author: Role, received: &Packet) -> Vec<u8> {
    if received.protocol == ICMP {
        return first_packet(rng, author);
    }
    let ends = [received.destination, received.source];
    let ports = [received.ports[1], received.ports[0]];
    let response = of_flow(rng, author, received.protocol, ends, ports);
    response.bytes().split_off(ETHERNET)
}
