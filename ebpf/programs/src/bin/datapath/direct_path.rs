//! Sends and receives packets on *direct paths*: to and from a node of the same Ethernet segment, without
//! VXLAN. The agent tests each path, and grants permissions that expire (`agent/network/src/direct_paths/`).
//!
//! A packet goes direct only if the receiver can infer its VXLAN headers. The source MAC address names the
//! sending node, and the IP addresses tell the rest:
//!
//! - The destination is the sender's underlay address: a client's packet on its first hop in the mesh.
//! - The source is the receiver's underlay address: a reply to such a client.
//! - The destination is in the subnet of an overlay network: a packet of that network.
//!
//! The receiver then calls `from_overlay`, so both forms of a packet get the same checks.

use aya_ebpf::bindings::BPF_NOEXIST;
use aya_ebpf::helpers::bpf_ktime_get_coarse_ns;
use aya_ebpf::maps::lpm_trie::Key;
use aya_ebpf::programs::TcContext;
use skep_ebpf_common::{
    Address, AllowedKey, DIRECT_TEST_MAGIC, DIRECT_TEST_OFFSET, DIRECT_TEST_TTL, DirectTraffic, DropReason,
    ETHERTYPE_DIRECT_TEST, GATEWAY_MAC, MESH_FORWARD, MESH_REPLY, MeshHeader, OVERLAY, OVERLAY_V6,
    OuterFlags, Setting, mac_key,
};
use skep_ebpf_programs::headers::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, TCP, UDP};
use skep_ebpf_programs::mesh::flow_search::phase;
use skep_ebpf_programs::packet::{L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::fast_path::{self, Frame};
use crate::global_functions::global;
use crate::link_layer::is_secondary;
use crate::maps::{
    DIRECT_PATHS, DIRECT_SENDERS, DIRECT_SUBNETS, ENCAP_BUFFER, OUTER_HEADER, OWN_ADDRESSES, PROGRAMS,
    ReadMap, host_ifindex, mesh_vni, setting,
};
use crate::scratch::Scratch;
use crate::shared::{SharedMap, field};
use crate::skb::Skb;
use crate::transmit::{out_of, set_macs};

/// The offsets of fields in a frame.
const TTL: usize = L3 + 8;
const PROTOCOL: usize = L3 + 9;
const SOURCE: usize = L3 + 12;
const DESTINATION: usize = L3 + 16;
const NEXT_HEADER: usize = L3 + 6;
const HOP_LIMIT: usize = L3 + 7;
const DESTINATION_V6: usize = L3 + 24;
/// The last four bytes of `GATEWAY_MAC`.
const GATEWAY_TAIL_BE: u32 =
    u32::from_ne_bytes([GATEWAY_MAC[2], GATEWAY_MAC[3], GATEWAY_MAC[4], GATEWAY_MAC[5]]);

/// Transmits a packet for the node with the outer address `remote`. [`Verdict::UNDECIDED`] means that the
/// packet is unchanged and needs VXLAN.
#[inline(always)]
pub fn send(skb: &mut Skb, vni: u32, remote: u32) -> Verdict {
    if setting(Setting::DirectPaths) == 0 {
        return Verdict::UNDECIDED;
    }
    let Some(traffic) = traffic(skb, vni, remote) else {
        return Verdict::UNDECIDED;
    };
    let Some(path) = DIRECT_PATHS.shared(remote) else {
        request(remote, traffic);
        return Verdict::UNDECIDED;
    };
    // If an update of `used` is lost, the next packet repeats it.
    field!(path.used).update(|used| *used |= traffic.bit());
    let [ipv4, ipv6, mesh] = field!(path.until_ns).elements();
    let until_ns = match traffic {
        DirectTraffic::Ipv4 => ipv4.get(),
        DirectTraffic::Ipv6 => ipv6.get(),
        DirectTraffic::Mesh => mesh.get(),
    };
    // The caller has checked the segments of a GSO packet. Another packet may be too large if it lacks DF,
    // and only its outer header can then be fragmented.
    let is_too_big = skb.segment_size() == 0 && skb.length() > field!(path.mtu).get() + L3 as u32;
    if is_too_big || is_expired(until_ns) {
        return Verdict::UNDECIDED;
    }
    if skb.store(0, &field!(path.macs).get()).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    out_of(skb, field!(path.ifindex).get())
}

/// Tells user space that there is traffic for a node.
#[inline(always)]
fn request(remote: u32, traffic: DirectTraffic) {
    if let Some(buffer) = ENCAP_BUFFER.get_ptr_mut(0) {
        // SAFETY: the buffer is per CPU, and only one program uses it at a time.
        let path = unsafe { &mut (*buffer).new_path };
        path.used = traffic.bit();
        // The insert fails if another CPU was faster, or if the map is full. The packets then stay in VXLAN.
        DIRECT_PATHS
            .insert(remote, &*path, u64::from(BPF_NOEXIST))
            .unwrap_or(());
    }
}

/// Classifies an outgoing packet. Returns `None` if the receiver could not infer its VXLAN headers.
///
/// Only whole TCP and UDP packets go direct, because the tests say nothing about how a filter treats others.
/// A small fragment could also overtake a first one that needs VXLAN, and would then be dropped.
#[inline(always)]
fn traffic(skb: &Skb, vni: u32, remote: u32) -> Option<DirectTraffic> {
    let context = TcContext::new(skb.raw());
    let frame = Frame::new(&context);
    // The receiver would take a container's own VXLAN packet for one of the swarm.
    if !frame.has(L3 + 28) || fast_path::is_vxlan(&context) {
        return None;
    }
    let ethertype_be = frame.u16_be(L3 - 2);
    let is_ipv4 = ethertype_be == ETHERTYPE_IPV4.to_be()
        && frame.byte(TTL) != DIRECT_TEST_TTL
        && matches!(frame.byte(PROTOCOL), TCP | UDP)
        && !fast_path::is_fragment(&frame, L3);
    if fast_path::is_mesh(vni) {
        let is_direct = is_ipv4 && vni == mesh_vni() && has_implied_header(&frame, remote);
        return is_direct.then_some(DirectTraffic::Mesh);
    }
    // The MAC addresses of a router container's packet name its sender and next hop.
    if frame.u32_be(8) != GATEWAY_TAIL_BE {
        return None;
    }
    if is_ipv4 {
        return Some(DirectTraffic::Ipv4);
    }
    // A link-local address is in no subnet.
    let is_ipv6 = ethertype_be == ETHERTYPE_IPV6.to_be()
        && frame.byte(HOP_LIMIT) != DIRECT_TEST_TTL
        && matches!(frame.byte(NEXT_HEADER), TCP | UDP)
        && frame.byte(DESTINATION_V6) != 0xfe;
    is_ipv6.then_some(DirectTraffic::Ipv6)
}

/// Whether [`infer_headers`] would restore this packet's mesh header, apart from the cursor's version.
#[inline(always)]
fn has_implied_header(frame: &Frame, remote: u32) -> bool {
    let destination = core::array::from_fn(|at| frame.byte(at));
    let source = core::array::from_fn(|at| frame.byte(6 + at));
    let Some(header) = MeshHeader::read(destination, source) else {
        return false;
    };
    let source_be = frame.u32_be(SOURCE);
    let destination_be = frame.u32_be(DESTINATION);
    if header.kind == MESH_REPLY {
        // A client may have this node's address or a floating IP. The receiver would misread a reply to it.
        return source_be == remote.to_be() && OWN_ADDRESSES.get_ptr(Address::v4(destination_be)).is_none();
    }
    header.kind == MESH_FORWARD
        && header.hop == 1
        && header.flags.is_empty()
        && header.cursor.phase == phase::FIRST
        && header.cursor.column == 0
        && destination_be == setting(Setting::OwnUnderlay)
}

/// Handles a packet from an uplink whose destination is not this node. Leaves it undecided unless it came
/// over a direct path or tests one.
#[inline(always)]
pub fn receive<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let verdict = recognize(skb, scratch);
    if verdict != Verdict::TO_OVERLAY {
        return verdict;
    }
    let slot = if A::IS_IPV6 { OVERLAY_V6 } else { OVERLAY };
    // SAFETY: the tail call skips no destructors.
    unsafe { PROGRAMS.tail_call(&TcContext::new(skb.raw()), slot) };
    fast_path::take_outer_header();
    Verdict::drop(DropReason::MissingConfig)
}

global! {
    /// Returns [`Verdict::TO_OVERLAY`] if the packet now looks as if the fast path had decapsulated it.
    fn recognize(skb, scratch) -> Verdict = infer_headers
}

#[inline(always)]
fn infer_headers<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    if is_test::<A>(skb) {
        return to_agent(skb);
    }
    let Ok(mac) = skb.load::<6>(6) else {
        return Verdict::UNDECIDED;
    };
    let Some(sender) = DIRECT_SENDERS.read(mac_key(mac)) else {
        return Verdict::UNDECIDED;
    };
    let own_be = setting(Setting::OwnUnderlay);
    if own_be == 0 || is_expired(sender.until_ns) || is_secondary(skb.ifindex()) {
        return Verdict::UNDECIDED;
    }
    let headers = &scratch.packet.headers;
    let is = |address_be: A, v4_be| !A::IS_IPV6 && address_be == A::of(&Address::v4(v4_be));
    let (vni, (destination, source)) = if is(headers.destination_be, sender.underlay_be) {
        let header = MeshHeader {
            hop: 1,
            ..MeshHeader::new(MESH_FORWARD, sender.node)
        };
        (mesh_vni(), header.macs())
    } else if is(headers.source_be, own_be) {
        (mesh_vni(), MeshHeader::reply(sender.node).macs())
    } else {
        let key = AllowedKey {
            set: A::KEY_BIT,
            address: headers.destination_be.address(),
        };
        let Some(vni) = DIRECT_SUBNETS.get(Key::new(AllowedKey::BITS, key)) else {
            return Verdict::UNDECIDED;
        };
        (*vni, (GATEWAY_MAC, GATEWAY_MAC))
    };
    if set_macs(skb, destination, source).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    let Some(outer) = OUTER_HEADER.get_ptr_mut(0) else {
        return Verdict::drop(DropReason::MissingConfig);
    };
    // SAFETY: the buffer is per CPU, and nothing runs between this program and its tail call.
    let outer = unsafe { &mut *outer };
    outer.remote = u32::from_be(sender.underlay_be);
    outer.vni = vni;
    outer.flags = OuterFlags::empty();
    outer.is_set = 1;
    Verdict::TO_OVERLAY
}

#[inline(always)]
fn is_test<A: Family>(skb: &Skb) -> bool {
    let ttl = skb.load::<1>(if A::IS_IPV6 { HOP_LIMIT } else { TTL });
    ttl.is_ok_and(|[ttl]| ttl == DIRECT_TEST_TTL)
        && skb
            .load::<8>(L3 + A::HEADER + DIRECT_TEST_OFFSET)
            .is_ok_and(|magic| u64::from_be_bytes(magic) == DIRECT_TEST_MAGIC)
}

/// Sends a test packet through the node's own veth pair, whose other end reads the new EtherType. A packet
/// socket for IP would slow down all of the node's traffic.
#[inline(always)]
fn to_agent(skb: &mut Skb) -> Verdict {
    if skb.store(L3 - 2, &ETHERTYPE_DIRECT_TEST.to_be_bytes()).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    out_of(skb, host_ifindex())
}

#[inline(always)]
fn is_expired(until_ns: u64) -> bool {
    // SAFETY: helper without arguments.
    until_ns <= unsafe { bpf_ktime_get_coarse_ns() }
}
