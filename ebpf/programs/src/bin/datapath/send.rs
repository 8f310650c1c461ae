//! Sends packets into a container, out of an interface, or to another node. Checks that each packet fits the path's MTU. Packets of
//! encrypted networks are sent only through the encrypted tunnel.

use aya_ebpf::bindings::{BPF_FIB_LKUP_RET_NO_NEIGH, BPF_FIB_LKUP_RET_SUCCESS, bpf_fib_lookup as FibLookup};
use aya_ebpf::helpers::{bpf_fib_lookup, bpf_redirect, bpf_redirect_neigh, bpf_redirect_peer};
use skep_ebpf_common::{
    DropReason, EndpointKey, GATEWAY_MAC, MeshHeader, NO_WAY, NodeValue, REDIRECT_NEIGH, REDIRECT_PEER,
    REDIRECT_PLAIN, REDIRECT_TUNNEL,
};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::packet::{L3, Packet, Refused};

use crate::family::Family;
use crate::maps::{INTERFACES, NODES};
use crate::skb::Skb;
use crate::verdict::{AWAY, Code, REDIRECTED, drop};
use crate::work::Work;

/// An outer address has 32 bits. This number plus a node's index stands for its IPv6 address. No node has a multicast address.
pub const IPV6_NODE: u32 = 0xe000_0000;

#[inline(always)]
pub fn set_macs(skb: &mut Skb, destination: [u8; 6], source: [u8; 6]) -> Result<(), Refused> {
    let d = destination;
    let s = source;
    skb.store(
        0,
        &[
            d[0], d[1], d[2], d[3], d[4], d[5], s[0], s[1], s[2], s[3], s[4], s[5],
        ],
    )
}

/// Into the container behind a local endpoint's veth.
#[inline(always)]
pub fn to_local(skb: &mut Skb, mac: [u8; 6], ifindex: u32) -> Code {
    if set_macs(skb, mac, GATEWAY_MAC).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    into_peer(skb, ifindex)
}

#[inline(always)]
pub fn into_peer(skb: &mut Skb, ifindex: u32) -> Code {
    skb.set_for_this_host();
    skb.set_note(1, REDIRECT_PEER);
    skb.set_note(2, ifindex);
    // SAFETY: helper; with flags 0 it cannot fail, and a vanished device only costs the packet.
    unsafe { bpf_redirect_peer(ifindex, 0) };
    REDIRECTED
}

/// Out of an interface, frame as it is.
#[inline(always)]
pub fn out_of(skb: &mut Skb, ifindex: u32) -> Code {
    skb.set_note(1, REDIRECT_PLAIN);
    skb.set_note(2, ifindex);
    // SAFETY: as above.
    unsafe { bpf_redirect(ifindex, 0) };
    REDIRECTED
}

/// Out of an interface, by the route and neighbour of the IP destination.
#[inline(always)]
pub fn to_neighbour(skb: &mut Skb, ifindex: u32) -> Code {
    skb.set_note(1, REDIRECT_NEIGH);
    skb.set_note(2, ifindex);
    // SAFETY: as above; no parameters: the kernel looks up the next hop.
    unsafe { bpf_redirect_neigh(ifindex, core::ptr::null_mut(), 0, 0) };
    REDIRECTED
}

/// Outer address of a node for packets of `work.network`, host order; 0: not in the tables. `work.mtu` becomes what fits through
/// the tunnel to it, if that is less.
#[inline(always)]
pub fn remote_of<A: Family>(work: &mut Work<A>, node: u32) -> u32 {
    // SAFETY, here and below: plain numbers, written by user space as a whole.
    let Some(peer) = (unsafe { NODES.get(node) }) else {
        return 0;
    };
    if work.encrypted == 0 {
        return in_the_clear(work, node, peer);
    }
    narrow(work, peer.encrypted_mtu);
    if peer.tunnel_be == 0 {
        NO_WAY
    } else {
        u32::from_be(peer.tunnel_be)
    }
}

/// The same for packets of published ports.
#[inline(always)]
pub fn mesh_remote_of<A: Family>(work: &mut Work<A>, node: u32) -> u32 {
    let Some(peer) = (unsafe { NODES.get(node) }) else {
        return 0;
    };
    if peer.mesh_be == 0 {
        return in_the_clear(work, node, peer);
    }
    narrow(work, peer.encrypted_mtu);
    u32::from_be(peer.mesh_be)
}

#[inline(always)]
fn in_the_clear<A: Family>(work: &mut Work<A>, node: u32, peer: &NodeValue) -> u32 {
    narrow(work, peer.mtu);
    peer.underlay.to_v4().map_or(IPV6_NODE | node, u32::from_be)
}

#[inline(always)]
fn narrow<A: Family>(work: &mut Work<A>, mtu: u32) {
    if mtu != 0 && mtu < work.mtu {
        work.mtu = mtu;
    }
}

/// Do packets of published ports between this node and the other have to be encrypted?
#[inline(always)]
pub fn is_mesh_encrypted(node: u32) -> bool {
    unsafe { NODES.get(node) }.is_some_and(|peer| peer.mesh_be != 0)
}

/// A packet of the mesh through the VXLAN device to a node.
#[inline(always)]
pub fn to_mesh_node<A: Family>(
    skb: &mut Skb,
    work: &mut Work<A>,
    vni: u32,
    node: u32,
    header: MeshHeader,
) -> Code {
    let remote = mesh_remote_of(work, node);
    if remote == 0 {
        return drop(DropReason::DeadNode);
    }
    let (destination, source) = header.macs();
    if set_macs(skb, destination, source).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, vni, remote)
}

/// To an endpoint behind an outer address, in its network.
#[inline(always)]
pub fn through_tunnel<A: Family>(skb: &mut Skb, work: &Work<A>, address_be: A, remote: u32) -> Code {
    // The other node puts the container's own there.
    if set_macs(skb, address_be.mac(0), GATEWAY_MAC).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, work.network, remote)
}

/// Interface by which the route to `destination_be` leaves for a packet from `source_be`; 0: none, or the node itself.
#[inline(never)]
pub fn route<A: Family>(skb: &mut Skb, source_be: A, destination_be: A) -> u32 {
    // SAFETY: all zero is valid.
    let mut question: FibLookup = unsafe { core::mem::zeroed() };
    question.family = A::NUMBER;
    question.ifindex = skb.ifindex();
    // Without a length, the lookup fails for a packet that exceeds the interface's MTU.
    question.__bindgen_anon_1.tot_len = A::HEADER as u16;
    A::set_route(&mut question, source_be, destination_be);
    let size = size_of::<FibLookup>() as i32;
    // SAFETY: helper; the question has the size that it is told.
    let answer = unsafe { bpf_fib_lookup(skb.raw().cast(), &mut question, size, 0) };
    // A neighbour that is not known yet is found by the redirect.
    if answer == i64::from(BPF_FIB_LKUP_RET_SUCCESS) || answer == i64::from(BPF_FIB_LKUP_RET_NO_NEIGH) {
        question.ifindex
    } else {
        0
    }
}

/// Would the node's stack bring the packet to a container? It has routes to all that are here; that nobody uses them to get
/// into a network is not left to the node's firewall, which anybody may flush.
#[inline(always)]
pub fn leads_to_container<A: Family>(skb: &mut Skb, headers: &Headers<A>) -> bool {
    let ifindex = route(skb, headers.source_be, headers.destination_be);
    // SAFETY: only its presence matters.
    ifindex != 0 && unsafe { INTERFACES.get(ifindex) }.is_some()
}

/// To a node's outer address. The inner MACs are set already.
#[inline(always)]
pub fn to_remote_node(skb: &mut Skb, vni: u32, remote: u32) -> Code {
    if remote == NO_WAY {
        // The key is on its way, as the node's containers are: no reason to refuse.
        return drop(DropReason::NoTunnel);
    }
    skb.set_note(3, vni);
    skb.set_note(4, remote);
    AWAY
}

/// Out of the interface that leads to another node's outer address.
#[inline(always)]
pub fn out_by_tunnel(skb: &mut Skb, ifindex: u32) -> Code {
    skb.set_note(1, REDIRECT_TUNNEL);
    skb.set_note(2, ifindex);
    // SAFETY: as above.
    unsafe { bpf_redirect(ifindex, 0) };
    REDIRECTED
}

/// Would a node refuse this packet, or cut it to pieces at a ruinous price? Without the sender's leave to fragment, or
/// with segments that are too big, it must be told; a single datagram that may be fragmented may go.
#[inline(always)]
pub fn is_too_big<A: Family>(skb: &Skb, headers: &Headers<A>, mtu: u32) -> bool {
    let mtu = mtu.max(A::SMALLEST_MTU);
    let segment = skb.segment_size();
    if segment != 0 {
        return segment + u32::from(headers.l4) - L3 as u32 + u32::from(headers.l4_header) > mtu;
    }
    headers.dont_fragment != 0 && u32::from(headers.length) > mtu
}

#[inline(always)]
pub fn endpoint_key<A: Family>(network: u32, address_be: A) -> EndpointKey {
    EndpointKey {
        network,
        address: address_be.address(),
    }
}
