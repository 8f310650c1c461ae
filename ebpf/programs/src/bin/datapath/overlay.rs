//! Handles VXLAN packets from other nodes. A packet is dropped if the sending node is unknown, or if the
//! packet's source address does not belong to that node. Packets for a network that is not on this node are
//! dropped too. So are packets of an encrypted network that arrive outside the tunnel. `mesh.rs` handles
//! packets of published ports.

use aya_ebpf::bindings::{BPF_F_TUNINFO_IPV6, bpf_tunnel_key};
use aya_ebpf::helpers::bpf_skb_get_tunnel_key;
use skep_ebpf_common::{
    Address, DropReason, ETHERTYPE_ROUTES, ETHERTYPE_TEST, EndpointFlags, MESH_FORWARD, MESH_MISS,
    MESH_REPLY, MeshFlags, MeshHeader, NetworkFlags, ORIGIN_HOST, ORIGIN_UPLINK, OuterFlags,
    is_tunnel_address,
};
use skep_ebpf_programs::headers::FORM_ERROR;
use skep_ebpf_programs::invalid_packets::invalid_reason;
use skep_ebpf_programs::mesh::flow_search::phase;
use skep_ebpf_programs::mesh::{Action, MAX_HOPS, State};
use skep_ebpf_programs::parse::{self, Ethernet};
use skep_ebpf_programs::policy_decision::LocalEnds;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::headers::{read_headers, translate};
use crate::maps::{ENDPOINTS, NETWORKS, PEERS, ReadMap, mesh_vni, mesh_vni_forwarded, node, tunnel_ifindex};
use crate::scratch::{NetworkScratch, ReturnPath, Scratch};
use crate::skb::Skb;
use crate::transmit::{endpoint_key, is_mesh_encrypted, to_local};
use crate::{fast_path, flow_routes, flows, mesh, mesh_relay, policy, router_containers, vip};

#[inline(always)]
pub fn run<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    scratch.network.encrypted = u32::from(skb.ifindex() == tunnel_ifindex());
    let encrypted = scratch.network.encrypted != 0;
    let Some((peer, vni)) = sender(skb, scratch, encrypted) else {
        return Verdict::drop(DropReason::UnknownPeer);
    };
    let Some(ethernet) = parse::ethernet(skb) else {
        return Verdict::drop(DropReason::Malformed);
    };
    if ethernet.ethertype != A::ETHERTYPE {
        return match ethernet.ethertype {
            ETHERTYPE_TEST => Verdict::PASS,
            ETHERTYPE_ROUTES if is_mesh_encrypted(peer) != encrypted => {
                Verdict::drop(DropReason::EncryptionMismatch)
            }
            ETHERTYPE_ROUTES if !A::IS_IPV6 && vni == mesh_vni() => flow_routes::receive(skb, scratch, peer),
            _ => Verdict::drop(DropReason::UnsupportedProtocol),
        };
    }
    if read_headers(skb, &mut scratch.packet) == 0 {
        return Verdict::drop(DropReason::Malformed);
    }
    if let Some(reason) = invalid_reason(&scratch.packet.headers) {
        return Verdict::drop(reason);
    }
    if vni == mesh_vni() || vni == mesh_vni_forwarded() {
        if is_mesh_encrypted(peer) != encrypted {
            return Verdict::drop(DropReason::EncryptionMismatch);
        }
        let verdict = from_mesh(skb, scratch, &ethernet, vni == mesh_vni(), peer);
        if !A::IS_IPV6
            && scratch.mesh.outer_flags.contains(OuterFlags::SAVED)
            && (verdict == Verdict::TO_DEVICE || verdict == Verdict::TO_TUNNEL || verdict.needs_reply())
        {
            return fast_path::restore(skb);
        }
        return verdict;
    }
    scratch.network.vni = vni;
    let verdict = from_network(skb, scratch, peer);
    if !A::IS_IPV6
        && (verdict == Verdict::drop(DropReason::NoSuchEndpoint)
            || verdict == Verdict::drop(DropReason::PeerSpoofed))
    {
        return router_containers::from_peer(skb, scratch, peer, verdict);
    }
    verdict
}

/// Returns the index of the sending node, and the VNI. Sets `scratch.mesh.outer_flags`.
#[inline(always)]
fn sender<A: Family>(skb: &Skb, scratch: &mut Scratch<A>, encrypted: bool) -> Option<(u32, u32)> {
    let outer = fast_path::take_outer_header();
    if !A::IS_IPV6 {
        scratch.mesh.outer_flags = outer.map_or(OuterFlags::empty(), |outer| outer.flags);
    }
    if let Some(outer) = outer {
        return Some((ipv4_peer(outer.remote, encrypted)?, outer.vni));
    }
    match sender_by_tunnel_key(skb, encrypted) {
        0 => None,
        sender => Some((sender as u32, (sender >> 32) as u32)),
    }
}

/// Looks up the node with the outer address `remote` (host order). A tunnel address is accepted only from the
/// encrypted tunnel, because anybody can forge it outside the tunnel.
#[inline(always)]
fn ipv4_peer(remote: u32, encrypted: bool) -> Option<u32> {
    if encrypted != is_tunnel_address(remote) {
        return None;
    }
    PEERS.read(Address::v4(remote.to_be())).copied()
}

/// Reads the packet's tunnel key. Returns the VNI in the upper 32 bits and the sending node's index in the
/// lower 32 bits, or 0 if the sender is unknown. This is a separate function to save stack.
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
            // Reject an IPv4-mapped source address, which would match the entry of an IPv4 node in `PEERS`.
            PEERS.get(remote).copied().filter(|_| remote.to_v4().is_none())
        } else {
            None
        };
        peer.map_or(0, |peer| u64::from(key.tunnel_id) << 32 | u64::from(peer))
    }
}

#[inline(never)]
fn from_network<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, peer: u32) -> Verdict {
    let destination_be = scratch.packet.headers.destination_be;
    // The sender of an ICMP error may be any router. So for an error, use the quoted packet's destination as
    // the source address to verify.
    let source_be = if scratch.packet.headers.form == FORM_ERROR {
        scratch.packet.headers.tuple.source_be
    } else {
        scratch.packet.headers.source_be
    };
    let Some(destination) = ENDPOINTS.read(endpoint_key(scratch.network.vni, destination_be)) else {
        return Verdict::drop(unknown_endpoint_reason(&scratch.network));
    };
    if destination.flags.contains(EndpointFlags::ENCRYPTED) != (scratch.network.encrypted != 0) {
        return Verdict::drop(DropReason::EncryptionMismatch);
    }
    if destination.flags.contains(EndpointFlags::INGRESS) {
        return Verdict::drop(DropReason::IngressNetwork);
    }
    let ifindex = destination.ifindex;
    let mac = destination_be.mac(destination.mac_tail);
    if ifindex == 0 {
        return Verdict::drop(DropReason::NotLocal);
    }
    let source = ENDPOINTS.read(endpoint_key(scratch.network.vni, source_be));
    let Some(source) = source.filter(|source| source.node == peer) else {
        return Verdict::drop(DropReason::PeerSpoofed);
    };
    scratch.sender.vip_be = A::of(&source.vip);
    let has_policy = (source.flags | destination.flags).contains(EndpointFlags::POLICY);
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    if has_policy {
        let verdict = policy::between(scratch, LocalEnds::RECEIVER, false);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if !scratch.sender.vip_be.is_none()
        && vip::reverse(&mut scratch.packet, &scratch.network, scratch.sender.vip_be)
        && translate(skb, scratch) != 0
    {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_local(skb, mac, ifindex)
}

/// The drop reason for a destination that has no endpoint.
#[inline(always)]
fn unknown_endpoint_reason<A: Family>(network: &NetworkScratch<A>) -> DropReason {
    match NETWORKS.read(network.vni | A::KEY_BIT) {
        None => DropReason::UnknownNetwork,
        Some(settings) if settings.flags.contains(NetworkFlags::ENCRYPTED) != (network.encrypted != 0) => {
            DropReason::EncryptionMismatch
        }
        Some(_) => DropReason::NoSuchEndpoint,
    }
}

/// Handles a routing mesh packet. Its inner MAC addresses hold the mesh header.
#[inline(never)]
fn from_mesh<A: Family>(
    skb: &mut Skb,
    scratch: &mut Scratch<A>,
    ethernet: &Ethernet,
    first_hop: bool,
    peer: u32,
) -> Verdict {
    let Some(header) = MeshHeader::read(ethernet.destination, ethernet.source) else {
        return Verdict::drop(DropReason::Malformed);
    };
    if header.kind == MESH_REPLY {
        return mesh_relay::relay(skb, scratch);
    }
    let action = match header.kind {
        MESH_FORWARD => Action::Visit,
        MESH_MISS if header.node == node() => Action::Miss,
        _ => return Verdict::drop(DropReason::Malformed),
    };
    let entry = header.node;
    let hop = header.hop;
    if (first_hop && (hop != 1 || entry != peer)) || hop == 0 || hop > MAX_HOPS {
        return Verdict::drop(DropReason::MeshLoop);
    }
    scratch.mesh.entry = entry;
    scratch.mesh.state = State {
        target: 0,
        cursor: header.cursor,
        action,
        hop,
        unsettled: header.flags.contains(MeshFlags::UNSETTLED),
    };
    scratch.reply.return_path = ReturnPath::Mesh;
    let is_floating_ip = header.flags.contains(MeshFlags::FLOATING_IP);
    scratch.mesh.set_floating_ip(is_floating_ip);
    scratch.port.dedicated = u32::from((header.flags & MeshFlags::DEDICATED).bits());
    let from_host = scratch.packet.headers.tuple.destination_be.is_host_placeholder();
    scratch.mesh.origin = u32::from(if from_host { ORIGIN_HOST } else { ORIGIN_UPLINK });
    scratch.network.vni = 0;
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    if !mesh::find_port(scratch) {
        return refuse_unpublished(scratch);
    }
    // A direct path does not carry the cursor's version, so a packet that took one returns with 0. The port
    // was settled then, which makes the current version the right one.
    let state = &mut scratch.mesh.state;
    if !A::IS_IPV6
        && state.action == Action::Miss
        && state.cursor.phase == phase::FIRST
        && state.cursor.version == 0
    {
        state.cursor.version = scratch.port.published.version as u16;
    }
    mesh::forward(skb, scratch)
}

/// Refuses a client's packet for a port that this node does not serve. The response must leave through
/// another node, which checks its port (`mesh_relay.rs`). Otherwise the sender could make this node respond
/// from any port.
#[inline(never)]
fn refuse_unpublished<A: Family>(scratch: &mut Scratch<A>) -> Verdict {
    scratch.packet.read_clock();
    let dialed_be = scratch.packet.headers.destination_be;
    let mesh = &scratch.mesh;
    if mesh::exit_node(&scratch.packet, mesh.flow_flags(), dialed_be, mesh.entry) == node() {
        Verdict::drop(DropReason::NoBackend)
    } else {
        Verdict::refuse(DropReason::NoBackend)
    }
}
