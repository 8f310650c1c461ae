//! Handles VXLAN packets from other nodes. A packet is dropped if the sending node is unknown, or if the packet's source address does
//! not belong to that node. Packets for a network that is not on this node are dropped too. So are packets of an encrypted network
//! that arrive outside the tunnel. `mesh.rs` handles packets of published ports.

use aya_ebpf::bindings::{BPF_F_TUNINFO_IPV6, bpf_tunnel_key};
use aya_ebpf::helpers::bpf_skb_get_tunnel_key;
use skep_ebpf_common::{
    Address, DropReason, ENDPOINT_ENCRYPTED, ETHERTYPE_ROUTES, ETHERTYPE_TEST, FLOW_INGRESS, MESH_DEDICATED,
    MESH_FORWARD, MESH_INGRESS, MESH_MISS, MESH_REPLY, MESH_UNSETTLED, MeshHeader, NETWORK_ENCRYPTED,
    ORIGIN_HOST, ORIGIN_UPLINK, is_of_tunnel,
};
use skep_ebpf_programs::headers::FORM_ERROR;
use skep_ebpf_programs::mesh::{Action, MAX_HOPS, State};
use skep_ebpf_programs::parse::{self, Ethernet};
use skep_ebpf_programs::suspect::suspicion;

use crate::family::Family;
use crate::headers::{read_headers, translate};
use crate::maps::{ENDPOINTS, NETWORKS, PEERS, mesh_vni, mesh_vni_forwarded, node, tunnel_ifindex};
use crate::send::{endpoint_key, is_mesh_encrypted, to_local};
use crate::skb::Skb;
use crate::verdict::{Code, PASS, drop, refuse};
use crate::work::{BACK_MESH, Work};
use crate::{flow_routes, flows, mesh, routed, shortcut, vip};

#[inline(always)]
pub fn run<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    work.encrypted = u32::from(skb.ifindex() == tunnel_ifindex());
    let encrypted = work.encrypted != 0;
    let Some((peer, vni)) = sender(skb, encrypted) else {
        return drop(DropReason::UnknownPeer);
    };
    let Some(ethernet) = parse::ethernet(skb) else {
        return drop(DropReason::Malformed);
    };
    if ethernet.ethertype != A::ETHERTYPE {
        return match ethernet.ethertype {
            ETHERTYPE_TEST => PASS,
            ETHERTYPE_ROUTES if is_mesh_encrypted(peer) != encrypted => drop(DropReason::WrongWay),
            ETHERTYPE_ROUTES if A::SIDE == 0 && vni == mesh_vni() => flow_routes::receive(skb, work, peer),
            _ => drop(DropReason::UnsupportedProtocol),
        };
    }
    if read_headers(skb, work) == 0 {
        return drop(DropReason::Malformed);
    }
    if let Some(reason) = suspicion(&work.headers) {
        return drop(reason);
    }
    if vni == mesh_vni() || vni == mesh_vni_forwarded() {
        if is_mesh_encrypted(peer) != encrypted {
            return drop(DropReason::WrongWay);
        }
        return from_mesh(skb, work, &ethernet, vni == mesh_vni(), peer);
    }
    work.network = vni;
    let code = from_network(skb, work, peer);
    if A::SIDE == 0 && (code == drop(DropReason::NoSuchEndpoint) || code == drop(DropReason::PeerSpoofed)) {
        return routed::from_peer(skb, work, peer, code);
    }
    code
}

/// Returns the index of the sending node, and the VNI.
#[inline(always)]
fn sender(skb: &Skb, encrypted: bool) -> Option<(u32, u32)> {
    if let Some(unpacked) = shortcut::unpacked() {
        return Some((ipv4_peer(unpacked.remote, encrypted)?, unpacked.vni));
    }
    match sender_by_tunnel_key(skb, encrypted) {
        0 => None,
        sender => Some((sender as u32, (sender >> 32) as u32)),
    }
}

/// `remote` is in host order. An address inside the tunnel counts only there, because anybody can forge it outside.
#[inline(always)]
fn ipv4_peer(remote: u32, encrypted: bool) -> Option<u32> {
    if encrypted != is_of_tunnel(remote) {
        return None;
    }
    // SAFETY, here and below: plain numbers that user space replaces as a whole.
    unsafe { PEERS.get(Address::v4(remote.to_be())) }.copied()
}

/// Returns the VNI in the upper half and the node in the lower half, or 0. This is a separate function to save stack.
#[inline(never)]
fn sender_by_tunnel_key(skb: &Skb, encrypted: bool) -> u64 {
    // SAFETY: all zero is a valid key. The helper fills 28 bytes, with the address of the requested family.
    unsafe {
        let mut key: bpf_tunnel_key = core::mem::zeroed();
        let peer = if bpf_skb_get_tunnel_key(skb.raw(), &mut key, 28, 0) == 0 {
            ipv4_peer(key.__bindgen_anon_1.remote_ipv4, encrypted)
        } else if !encrypted
            && bpf_skb_get_tunnel_key(skb.raw(), &mut key, 28, u64::from(BPF_F_TUNINFO_IPV6)) == 0
        {
            let remote = Address {
                words_be: key.__bindgen_anon_1.remote_ipv6,
            };
            // An IPv4-mapped source would pose as an IPv4 node.
            PEERS.get(remote).copied().filter(|_| remote.to_v4().is_none())
        } else {
            None
        };
        peer.map_or(0, |peer| u64::from(key.tunnel_id) << 32 | u64::from(peer))
    }
}

#[inline(never)]
fn from_network<A: Family>(skb: &mut Skb, work: &mut Work<A>, peer: u32) -> Code {
    let destination_be = work.headers.destination_be;
    // An error may be of a router on the way: what it is about has to be the peer's.
    let source_be = if work.headers.form == FORM_ERROR {
        work.headers.tuple.source_be
    } else {
        work.headers.source_be
    };
    let Some(destination) = (unsafe { ENDPOINTS.get(endpoint_key(work.network, destination_be)) }) else {
        return drop(why_nobody(work));
    };
    if (destination.flags & ENDPOINT_ENCRYPTED != 0) != (work.encrypted != 0) {
        return drop(DropReason::WrongWay);
    }
    let ifindex = destination.ifindex;
    let mac = destination_be.mac(destination.mac_tail);
    if ifindex == 0 {
        return drop(DropReason::NotLocal);
    }
    match unsafe { ENDPOINTS.get(endpoint_key(work.network, source_be)) } {
        Some(source) if source.node == peer => work.source_vip_be = A::of(&source.vip),
        _ => return drop(DropReason::PeerSpoofed),
    }
    if !flows::fragment_ports(work) {
        return drop(DropReason::FragmentUnknown);
    }
    if !work.source_vip_be.is_none() && vip::reverse(work) && translate(skb, work) != 0 {
        return drop(DropReason::RewriteFailed);
    }
    to_local(skb, mac, ifindex)
}

/// What is wrong with a packet to an address that nobody has.
#[inline(always)]
fn why_nobody<A: Family>(work: &Work<A>) -> DropReason {
    match unsafe { NETWORKS.get(work.network | A::SIDE) } {
        None => DropReason::UnknownNetwork,
        Some(network) if (network.flags & NETWORK_ENCRYPTED != 0) != (work.encrypted != 0) => {
            DropReason::WrongWay
        }
        Some(_) => DropReason::NoSuchEndpoint,
    }
}

/// The inner MACs say where the packet is on its way.
#[inline(never)]
fn from_mesh<A: Family>(
    skb: &mut Skb,
    work: &mut Work<A>,
    ethernet: &Ethernet,
    first_hop: bool,
    peer: u32,
) -> Code {
    let Some(header) = MeshHeader::read(ethernet.destination, ethernet.source) else {
        return drop(DropReason::Malformed);
    };
    if header.kind == MESH_REPLY {
        let (source_be, client_be) = (work.headers.source_be, work.headers.destination_be);
        return mesh::leave(skb, source_be, client_be);
    }
    let action = match header.kind {
        MESH_FORWARD => Action::Visit,
        MESH_MISS if header.node == node() => Action::Miss,
        _ => return drop(DropReason::Malformed),
    };
    let (entry, hop) = (header.node, header.hop);
    if (first_hop && (hop != 1 || entry != peer)) || hop == 0 || hop > MAX_HOPS {
        return drop(DropReason::MeshLoop);
    }
    work.entry = entry;
    work.mesh = State {
        target: 0,
        cursor: header.cursor,
        action,
        hop,
        unsettled: header.flags & MESH_UNSETTLED != 0,
    };
    work.back = BACK_MESH;
    let ingress = header.flags & MESH_INGRESS != 0;
    work.flags = if ingress { u32::from(FLOW_INGRESS) } else { 0 };
    work.dedicated = u32::from(header.flags & MESH_DEDICATED);
    let from_host = work.headers.tuple.destination_be.is_of_host();
    work.origin = u32::from(if from_host { ORIGIN_HOST } else { ORIGIN_UPLINK });
    work.network = 0;
    if !flows::fragment_ports(work) {
        return drop(DropReason::FragmentUnknown);
    }
    if !mesh::look_up(work) {
        return refuse(DropReason::NoBackend);
    }
    mesh::forward(skb, work)
}
