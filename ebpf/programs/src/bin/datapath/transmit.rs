//! Sends packets into a container, out of an interface, or to another node. Checks that each packet fits the
//! path's MTU. Packets of encrypted networks are sent only through the encrypted tunnel.

use aya_ebpf::bindings::{BPF_FIB_LKUP_RET_NO_NEIGH, BPF_FIB_LKUP_RET_SUCCESS, bpf_fib_lookup as FibLookup};
use aya_ebpf::helpers::{bpf_fib_lookup, bpf_redirect, bpf_redirect_neigh, bpf_redirect_peer};
use skep_ebpf_common::{
    CbSlot, DropReason, EndpointKey, GATEWAY_MAC, MeshHeader, NodeValue, Redirect, UNREACHABLE_NODE,
};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::packet::{AccessError, L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::maps::{INTERFACES, NODES, ReadMap};
use crate::scratch::NetworkScratch;
use crate::skb::Skb;

/// Marks a node that has an IPv6 underlay address. Outer addresses are passed as 32 bits, so such a node is
/// encoded as this value plus its index. The value is in the IPv4 multicast range, which no node uses.
pub const IPV6_NODE: u32 = 0xe000_0000;

#[inline(always)]
pub fn set_macs(skb: &mut Skb, destination: [u8; 6], source: [u8; 6]) -> Result<(), AccessError> {
    let d = destination;
    let s = source;
    skb.store(
        0,
        &[
            d[0], d[1], d[2], d[3], d[4], d[5], s[0], s[1], s[2], s[3], s[4], s[5],
        ],
    )
}

/// Delivers the packet to a local container.
#[inline(always)]
pub fn to_local(skb: &mut Skb, mac: [u8; 6], ifindex: u32) -> Verdict {
    if set_macs(skb, mac, GATEWAY_MAC).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    into_peer(skb, ifindex)
}

#[inline(always)]
pub fn into_peer(skb: &mut Skb, ifindex: u32) -> Verdict {
    skb.set_for_this_host();
    skb.record_redirect(Redirect::Peer, ifindex);
    // SAFETY: the helper cannot fail with flags 0. If the device is gone, the kernel drops the packet.
    unsafe { bpf_redirect_peer(ifindex, 0) };
    Verdict::REDIRECTED
}

/// Transmits the frame unchanged on an interface.
#[inline(always)]
pub fn out_of(skb: &mut Skb, ifindex: u32) -> Verdict {
    skb.record_redirect(Redirect::Plain, ifindex);
    // SAFETY: as above.
    unsafe { bpf_redirect(ifindex, 0) };
    Verdict::REDIRECTED
}

/// Transmits the packet on an interface. The kernel resolves the next hop.
#[inline(always)]
pub fn to_neighbour(skb: &mut Skb, ifindex: u32) -> Verdict {
    skb.record_redirect(Redirect::Neighbour, ifindex);
    // SAFETY: as above. With null parameters, the kernel looks up the next hop.
    unsafe { bpf_redirect_neigh(ifindex, core::ptr::null_mut(), 0, 0) };
    Verdict::REDIRECTED
}

/// Returns a node's outer address for packets of `network`, in host order, or 0 if the node is
/// unknown. Lowers `network.mtu` to the path MTU.
#[inline(always)]
pub fn remote_of<A: Family>(network: &mut NetworkScratch<A>, node: u32) -> u32 {
    let Some(peer) = NODES.read(node) else {
        return 0;
    };
    if network.encrypted == 0 {
        return plaintext_remote(network, node, peer);
    }
    clamp_mtu(network, peer.encrypted_mtu);
    if peer.tunnel_be == 0 {
        UNREACHABLE_NODE
    } else {
        u32::from_be(peer.tunnel_be)
    }
}

/// Like [`remote_of`], for routing mesh packets.
#[inline(always)]
pub fn mesh_remote_of<A: Family>(network: &mut NetworkScratch<A>, node: u32) -> u32 {
    let Some(peer) = NODES.read(node) else {
        return 0;
    };
    if peer.mesh_be == 0 {
        return plaintext_remote(network, node, peer);
    }
    clamp_mtu(network, peer.encrypted_mtu);
    u32::from_be(peer.mesh_be)
}

#[inline(always)]
fn plaintext_remote<A: Family>(network: &mut NetworkScratch<A>, node: u32, peer: &NodeValue) -> u32 {
    clamp_mtu(network, peer.mtu);
    peer.underlay.to_v4().map_or(IPV6_NODE | node, u32::from_be)
}

#[inline(always)]
fn clamp_mtu<A: Family>(network: &mut NetworkScratch<A>, mtu: u32) {
    if mtu != 0 && mtu < network.mtu {
        network.mtu = mtu;
    }
}

/// Whether routing mesh packets to and from `node` must be encrypted.
#[inline(always)]
pub fn is_mesh_encrypted(node: u32) -> bool {
    NODES.read(node).is_some_and(|peer| peer.mesh_be != 0)
}

/// Sends a routing mesh packet to another node.
#[inline(always)]
pub fn to_mesh_node<A: Family>(
    skb: &mut Skb,
    network: &mut NetworkScratch<A>,
    vni: u32,
    node: u32,
    header: MeshHeader,
) -> Verdict {
    let remote = mesh_remote_of(network, node);
    if remote == 0 {
        return Verdict::drop(DropReason::DeadNode);
    }
    let (destination, source) = header.macs();
    if set_macs(skb, destination, source).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, vni, remote)
}

/// Sends the packet to an endpoint on the node with the outer address `remote`.
#[inline(always)]
pub fn through_tunnel<A: Family>(
    skb: &mut Skb,
    network: &NetworkScratch<A>,
    address_be: A,
    remote: u32,
) -> Verdict {
    // The receiving node sets the container's real MAC address.
    if set_macs(skb, address_be.mac(0), GATEWAY_MAC).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, network.vni, remote)
}

/// Looks up the egress interface. Returns 0 if there is no route, or if the destination is local.
#[inline(never)]
pub fn route<A: Family>(skb: &mut Skb, source_be: A, destination_be: A) -> u32 {
    // SAFETY: all zero is valid.
    let mut params: FibLookup = unsafe { core::mem::zeroed() };
    params.family = A::NUMBER;
    params.ifindex = skb.ifindex();
    // Pass a small length. Without one, the kernel checks the real packet's length, and the lookup fails if
    // that exceeds the interface's MTU.
    params.__bindgen_anon_1.tot_len = A::HEADER as u16;
    A::set_route(&mut params, source_be, destination_be);
    let size = size_of::<FibLookup>() as i32;
    // SAFETY: `size` is the size of `params`.
    let result = unsafe { bpf_fib_lookup(skb.raw().cast(), &mut params, size, 0) };
    // An unresolved neighbour counts as success, because the later redirect resolves it.
    if result == i64::from(BPF_FIB_LKUP_RET_SUCCESS) || result == i64::from(BPF_FIB_LKUP_RET_NO_NEIGH) {
        params.ifindex
    } else {
        0
    }
}

/// Whether the node's stack would route the packet to a local container. The programs check this themselves,
/// because other programs may flush the firewall.
#[inline(always)]
pub fn leads_to_container<A: Family>(skb: &mut Skb, headers: &Headers<A>) -> bool {
    is_container(route(skb, headers.source_be, headers.destination_be))
}

/// Whether the interface leads to a local container.
#[inline(always)]
pub fn is_container(ifindex: u32) -> bool {
    ifindex != 0 && INTERFACES.read(ifindex).is_some()
}

/// Marks the packet for encapsulation to the outer address `remote`. The inner MAC addresses must be set.
#[inline(always)]
pub fn to_remote_node(skb: &mut Skb, vni: u32, remote: u32) -> Verdict {
    if remote == UNREACHABLE_NODE {
        // The node's tunnel has no key yet. The key will arrive soon, so drop silently and let the sender
        // retry.
        return Verdict::drop(DropReason::NoTunnel);
    }
    skb.set_cb(CbSlot::VNI, vni);
    skb.set_cb(CbSlot::REMOTE, remote);
    Verdict::TO_TUNNEL
}

/// Transmits a packet for another node, on a VXLAN device or an uplink.
#[inline(always)]
pub fn out_by_tunnel(skb: &mut Skb, ifindex: u32) -> Verdict {
    skb.record_redirect(Redirect::Tunnel, ifindex);
    // SAFETY: as above.
    unsafe { bpf_redirect(ifindex, 0) };
    Verdict::REDIRECTED
}

/// Whether the sender must get a "packet too big" error. That applies to oversized packets with DF, and to
/// oversized GSO segments, which are very costly to fragment. Other packets may be fragmented.
#[inline(always)]
pub fn is_too_big<A: Family>(skb: &Skb, headers: &Headers<A>, mtu: u32) -> bool {
    let mtu = mtu.max(A::MIN_MTU);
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
