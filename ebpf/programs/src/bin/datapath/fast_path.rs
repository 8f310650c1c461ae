//! The fast path adds and removes VXLAN headers directly in eBPF. It bypasses the VXLAN device and the node's
//! network stack, which cause most of the cost of a small packet. It also bypasses the host's IPsec, so the
//! agent turns it off while a policy covers another node.
//!
//! A large incoming TCP packet may be a GSO packet. Before Linux 7.3, its tunnel offload flags survive
//! decapsulation. A socket ignores them, but a NIC would segment the packet wrongly. So on those kernels,
//! large packets take the fast path only to a container that cannot forward them. Other large packets go
//! through the device. To avoid reordering, small packets of the same stream then go through the device too,
//! for `DRAIN_MS`.
//!
//! The kernel also refuses to resize or encapsulate a packet with these flags, and a driver may set them on a
//! packet of any size. A client's packet in the routing mesh may have to be refused or forwarded, which is
//! known only after decapsulation. It then gets its outer headers back, and goes through the device.

use aya_ebpf::helpers::{bpf_get_hash_recalc, bpf_ktime_get_coarse_ns};
use aya_ebpf::programs::TcContext;
use skep_ebpf_common::{
    Address, BULK_SLOTS, DropReason, EndpointFlags, MESH_FORWARD, MESH_REPLY, OVERLAY, OuterFlags,
    OuterHeader, Setting, TUNNEL_GSO_CLEARED, TUNNEL_GSO_KEPT,
};
use skep_ebpf_programs::checksum::finish;
use skep_ebpf_programs::headers::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, TCP, UDP};
use skep_ebpf_programs::packet::{AccessError, L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::header_offsets::{self as offset, INNER_FRAME};
use crate::maps::{
    BULK_STREAMS, ENCAP_BUFFER, ENDPOINTS, OUTER_HEADER, OWN_ADDRESSES, PROGRAMS, ReadMap, data_port_be,
    mesh_vni, mesh_vni_forwarded, setting,
};
use crate::next_hop::Stream;
use crate::scratch::{ENCAP_LEN, EncapBuffer};
use crate::shared::SharedMap;
use crate::skb::Skb;
use crate::transmit::{endpoint_key, out_by_tunnel};
use crate::unaligned;

/// The offset of the inner IP header.
const INNER: usize = L3 + ENCAP_LEN;
/// The ECN bits of the TOS byte. Both are set for "congestion experienced" (RFC 3168).
const ECN_CE: u8 = 3;
/// The max length of a small IP packet, in bytes. Longer packets count as bulk traffic.
const MAX_SMALL_LEN: u16 = 576;
/// How long a large packet may take to pass through the VXLAN device, in ms.
const DRAIN_MS: u32 = 20;
/// `BPF_F_ADJ_ROOM_DECAP_L4_UDP` of Linux 7.3, which clears the tunnel offload flags of a GSO packet.
const DECAP_L4_UDP: u64 = 1 << 10;

/// Direct access to the packet's linear data.
pub struct Frame {
    begin: usize,
    end: usize,
}

impl Frame {
    #[inline(always)]
    pub fn new(context: &TcContext) -> Self {
        Self {
            begin: context.data(),
            end: context.data_end(),
        }
    }

    #[inline(always)]
    pub fn has(&self, length: usize) -> bool {
        self.begin + length <= self.end
    }

    /// Reads the byte at offset `at`. The caller must check the bounds with [`Self::has`].
    #[inline(always)]
    pub fn byte(&self, at: usize) -> u8 {
        // SAFETY: the verifier rejects an access without a bounds check.
        unsafe { *((self.begin + at) as *const u8) }
    }

    #[inline(always)]
    pub fn u16_be(&self, at: usize) -> u16 {
        // SAFETY: as above.
        unsafe { ((self.begin + at) as *const u16).read_unaligned() }
    }

    #[inline(always)]
    pub fn u32_be(&self, at: usize) -> u32 {
        // SAFETY: as above.
        unsafe { unaligned::read_u32((self.begin + at) as *const u8) }
    }
}

/// Whether the packet is VXLAN. Such packets go to the stack, unless [`accepts`] selects the fast path. This
/// check runs for all overlay traffic, so it comes before the normal parsing and reads the packet directly.
/// It does not recognise VXLAN packets with IP options or non-linear headers. Those reach the stack through
/// `uplink.rs`.
#[inline(always)]
pub fn is_vxlan(context: &TcContext) -> bool {
    const PLAIN: u8 = 0x45;
    let frame = Frame::new(context);
    frame.has(offset::VXLAN_FLAGS)
        && frame.u16_be(offset::ETHERTYPE) == ETHERTYPE_IPV4.to_be()
        && frame.byte(offset::VERSION) == PLAIN
        && frame.byte(offset::PROTOCOL) == UDP
        && !is_fragment(&frame, L3)
        && frame.u16_be(offset::DESTINATION_PORT) == data_port_be()
}

/// Whether an IPv4 packet is for one of this node's addresses. This is a separate function to save stack.
#[inline(never)]
pub fn is_for_this_node(context: &TcContext) -> bool {
    let destination = Skb::new(context.skb.skb).load::<4>(offset::DESTINATION);
    destination.is_ok_and(|bytes| {
        OWN_ADDRESSES
            .get_ptr(Address::v4(u32::from_ne_bytes(bytes)))
            .is_some()
    })
}

/// Whether the IPv4 header at offset `at` is that of a fragment.
#[inline(always)]
pub fn is_fragment(frame: &Frame, at: usize) -> bool {
    const MORE_FRAGMENTS_OR_OFFSET_BE: u16 = 0x3fff_u16.to_be();
    frame.u16_be(at + 6) & MORE_FRAGMENTS_OR_OFFSET_BE != 0
}

/// Whether this VXLAN packet may take the fast path.
#[inline(always)]
pub fn accepts(context: &TcContext) -> bool {
    const HAS_VNI_BE: u16 = 0x0800_u16.to_be();
    let skb = Skb::new(context.skb.skb);
    let frame = Frame::new(context);
    // The linear data must reach to the end of the inner packet's ports.
    if !frame.has(INNER_FRAME + offset::PORTS_END) || skb.is_for_another_host() {
        return false;
    }
    let is_plain =
        frame.u16_be(offset::VXLAN_FLAGS) == HAS_VNI_BE && frame.u16_be(offset::VXLAN_RESERVED) == 0;
    let vni = u32::from_be_bytes([
        0,
        frame.byte(offset::VNI),
        frame.byte(offset::VNI + 1),
        frame.byte(offset::VNI + 2),
    ]);
    // Leave packets with an outer ECN congestion mark to the VXLAN device, which copies the mark to the inner
    // header (RFC 6040).
    let is_marked = frame.byte(offset::TOS) & ECN_CE == ECN_CE;
    if !is_plain || is_marked || frame.u16_be(INNER_FRAME + offset::ETHERTYPE) != ETHERTYPE_IPV4.to_be() {
        return false;
    }
    let is_gso = skb.segment_size() != 0;
    let is_tcp = frame.byte(INNER_FRAME + offset::PROTOCOL) == TCP;
    // A packet that returns to its entry node is usually forwarded again, so it takes the device at once.
    // So does a client's fragment. The first one is usually too large for the fast path, and a later one that
    // overtakes it is dropped.
    if is_mesh(vni) && frame.byte(INNER_FRAME + offset::MESH_KIND) != MESH_REPLY {
        return frame.byte(INNER_FRAME + offset::MESH_KIND) == MESH_FORWARD
            && (is_tcp || !is_gso)
            && !is_fragment(&frame, INNER);
    }
    if !is_tcp {
        return !is_gso;
    }
    let mut stream = 0;
    for at in (INNER_FRAME + offset::SOURCE..INNER_FRAME + offset::PORTS_END).step_by(2) {
        stream = stream * 31 + u32::from(frame.u16_be(at));
    }
    let stream = stream % BULK_SLOTS;
    let Some(last_ms) = BULK_STREAMS.shared(stream) else {
        return false;
    };
    // SAFETY: helper without arguments.
    let now_ms = (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000) as u32;
    let is_big = is_gso || u16::from_be(frame.u16_be(INNER_FRAME + offset::LENGTH)) > MAX_SMALL_LEN;
    let before_ms = last_ms.get();
    if !is_big && now_ms.wrapping_sub(before_ms) > DRAIN_MS {
        return true;
    }
    if is_leaf(vni, frame.u32_be(INNER_FRAME + offset::DESTINATION)) || clears_tunnel_gso() {
        return true;
    }
    if is_big && before_ms != now_ms {
        last_ms.set(now_ms);
    }
    false
}

#[inline(always)]
pub fn is_mesh(vni: u32) -> bool {
    vni == mesh_vni() || vni == mesh_vni_forwarded()
}

#[inline(always)]
fn clears_tunnel_gso() -> bool {
    OUTER_HEADER
        .get(0)
        .is_some_and(|buffer| buffer.tunnel_gso == TUNNEL_GSO_CLEARED)
}

/// Whether the endpoint has [`EndpointFlags::LEAF`]. This is a separate function to save stack.
#[inline(never)]
fn is_leaf(vni: u32, address_be: u32) -> bool {
    let endpoint = ENDPOINTS.read(endpoint_key(vni, address_be));
    endpoint.is_some_and(|endpoint| endpoint.flags.contains(EndpointFlags::LEAF))
}

/// This node's outer address, or 0 while the fast path is off.
#[inline(always)]
fn own_underlay_be() -> u32 {
    setting(Setting::OwnUnderlay)
}

/// Removes the outer headers and tail-calls `from_overlay`. Returns only if that is not possible.
#[inline(always)]
pub fn decapsulate(context: &TcContext) -> Verdict {
    let mut skb = Skb::new(context.skb.skb);
    let Some(buffer) = OUTER_HEADER.get_ptr_mut(0) else {
        return Verdict::PASS;
    };
    let frame = Frame::new(context);
    if !frame.has(L3 + ENCAP_LEN) {
        return Verdict::PASS;
    }
    let remote = frame.u32_be(offset::SOURCE).to_be();
    let destination_be = frame.u32_be(offset::DESTINATION);
    let vni = frame.u32_be(offset::VNI).to_be() >> 8;
    let macs: [u8; 12] = core::array::from_fn(|index| frame.byte(INNER_FRAME + index));
    // Drop a packet whose outer source is this node's own address, as the kernel would. `from_overlay` would
    // accept such a packet, because `PEERS` lists this node too.
    if remote.to_be() == destination_be {
        return Verdict::drop(DropReason::UnknownPeer);
    }
    // SAFETY, here and below: the buffer is per CPU, and nothing runs between this program and its tail call.
    let buffer = unsafe { &mut *buffer };
    let is_for_task = is_mesh(vni) && macs[offset::MESH_KIND] == MESH_FORWARD;
    if destination_be == 0
        || destination_be != own_underlay_be()
        || (is_for_task && skb.load_into(0, &mut buffer.headers).is_err())
        || pop_headers(&mut skb, buffer).is_err()
    {
        return Verdict::PASS;
    }
    if skb.store(0, &macs).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    buffer.flags = if !is_for_task {
        OuterFlags::empty()
    } else if buffer.tunnel_gso == TUNNEL_GSO_KEPT {
        OuterFlags::SAVED | OuterFlags::LEAF_ONLY
    } else if skb.segment_size() == 0 {
        OuterFlags::SAVED
    } else {
        OuterFlags::empty()
    };
    buffer.remote = remote;
    buffer.vni = vni;
    buffer.is_set = 1;
    unsafe { PROGRAMS.tail_call(context, OVERLAY) };
    buffer.is_set = 0;
    Verdict::drop(DropReason::MissingConfig)
}

/// Removes the outer headers. The first call on each CPU finds out whether the kernel has [`DECAP_L4_UDP`].
#[inline(always)]
fn pop_headers(skb: &mut Skb, buffer: &mut OuterHeader) -> Result<(), AccessError> {
    if buffer.tunnel_gso != TUNNEL_GSO_KEPT && skb.pop_tunnel_headers(ENCAP_LEN, DECAP_L4_UDP).is_ok() {
        buffer.tunnel_gso = TUNNEL_GSO_CLEARED;
        return Ok(());
    }
    if buffer.tunnel_gso == TUNNEL_GSO_CLEARED {
        return Err(AccessError);
    }
    skb.pop_tunnel_headers(ENCAP_LEN, 0)?;
    buffer.tunnel_gso = TUNNEL_GSO_KEPT;
    Ok(())
}

/// Undoes [`decapsulate`] for a packet with [`OuterFlags::SAVED`], and passes the packet to the VXLAN device.
/// Only its MAC addresses may have changed.
#[inline(never)]
pub fn restore(skb: &mut Skb) -> Verdict {
    match OUTER_HEADER.get(0) {
        Some(buffer) if skb.restore_tunnel_headers(&buffer.headers).is_ok() => Verdict::PASS,
        _ => Verdict::drop(DropReason::RewriteFailed),
    }
}

/// Takes the outer header that [`decapsulate`] saved for the current packet, if any.
#[inline(always)]
pub fn take_outer_header() -> Option<&'static OuterHeader> {
    let buffer = OUTER_HEADER.get_ptr_mut(0)?;
    // SAFETY: as above.
    let buffer = unsafe { &mut *buffer };
    let is_set = buffer.is_set != 0;
    buffer.is_set = 0;
    is_set.then_some(buffer)
}

/// Encapsulates and transmits a packet for another node. [`Verdict::UNDECIDED`] means that the packet is
/// unchanged and must take the VXLAN device.
#[inline(always)]
pub fn encapsulate(skb: &mut Skb, vni: u32, remote: u32) -> Verdict {
    let Ok(inner) = skb.load::<16>(0) else {
        return Verdict::UNDECIDED;
    };
    let total_length = outer_length(skb.length());
    let Some(max_wire_length) = max_wire_length(skb, &inner, total_length) else {
        return Verdict::UNDECIDED;
    };
    let source_be = own_underlay_be();
    if source_be == 0 {
        return Verdict::UNDECIDED;
    }
    let Ok(length) = u16::try_from(total_length) else {
        return Verdict::UNDECIDED;
    };
    let Some(buffer) = ENCAP_BUFFER.get_ptr_mut(0) else {
        return Verdict::UNDECIDED;
    };
    // SAFETY: the buffer is per CPU, and only one program uses it at a time.
    let EncapBuffer {
        head,
        next_hops,
        sent,
        ..
    } = unsafe { &mut *buffer };
    let stream = Stream {
        source_be,
        destination_be: remote.to_be(),
        source_port: source_port(skb),
        destination_port_be: data_port_be(),
    };
    put(head, offset::SOURCE_PORT, stream.source_port.to_be_bytes());
    // Leave neighbour resolution and fragmentation to the stack.
    let Some(hop) = next_hops.find(skb, stream, max_wire_length) else {
        return Verdict::UNDECIDED;
    };
    head[..offset::ETHERTYPE].copy_from_slice(&hop.macs);
    put(head, offset::ETHERTYPE, ETHERTYPE_IPV4.to_be_bytes());
    write_id(head, sent, skb.segments());
    write_ip(head, length, ecn(&inner), source_be, remote);
    put(head, offset::DESTINATION_PORT, data_port_be().to_ne_bytes());
    // The UDP checksum stays zero, as RFC 7348 allows.
    put(head, offset::UDP_LENGTH, (length - 20).to_be_bytes());
    head[offset::VXLAN_FLAGS] = 8;
    let [_, vni @ ..] = vni.to_be_bytes();
    put(head, offset::VNI, vni);
    head[INNER_FRAME..].copy_from_slice(&inner[..L3]);
    if skb.push_tunnel_headers(ENCAP_LEN).is_err() {
        return Verdict::UNDECIDED;
    }
    if skb.store(0, head).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    out_by_tunnel(skb, hop.ifindex)
}

/// Length of the outer IP packet around a frame.
#[inline(always)]
fn outer_length(frame: u32) -> u32 {
    frame + (ENCAP_LEN - L3) as u32
}

/// The length of the longest outer IP packet after segmentation. Returns `None` if only the VXLAN device can
/// encapsulate the packet.
#[inline(always)]
fn max_wire_length(skb: &Skb, inner: &[u8; 16], total_length: u32) -> Option<u16> {
    let segment = skb.segment_size();
    if segment == 0 {
        return u16::try_from(total_length).ok();
    }
    let is_plain = inner[offset::ETHERTYPE..offset::TOS] == [0x08, 0x00, 0x45];
    // Read the bytes from the IP header's protocol field up to the TCP header's data offset field.
    let rest = skb.load::<24>(offset::PROTOCOL).ok()?;
    if !is_plain || rest[0] != TCP {
        return None;
    }
    let header = u32::from(rest[offset::TCP_DATA_OFFSET - offset::PROTOCOL] >> 4) * 4;
    u16::try_from(outer_length(L3 as u32 + 20 + header + segment)).ok()
}

/// The inner packet's ECN bits, which are copied to the outer header (RFC 6040).
#[inline(always)]
fn ecn(inner: &[u8; 16]) -> u8 {
    match u16::from_be_bytes([inner[offset::ETHERTYPE], inner[offset::ETHERTYPE + 1]]) {
        ETHERTYPE_IPV4 => inner[offset::TOS] & ECN_CE,
        ETHERTYPE_IPV6 => inner[offset::TOS] >> 4 & ECN_CE,
        _ => 0,
    }
}

/// Writes the outer IP id. Without DF, the receiver's GRO merges only packets with consecutive ids
/// (`inet_gro_flush` in Linux), so the id is a counter. The source port in `head` offsets it for each stream.
///
/// The inner id is not copied, because IPv6 has none. A container could also choose it, and so mix its
/// fragments into the packets of others.
#[inline(always)]
fn write_id(head: &mut [u8; L3 + ENCAP_LEN], sent: &mut u16, segments: u32) {
    let id = sent.wrapping_add(u16::from_be_bytes([
        head[offset::SOURCE_PORT],
        head[offset::SOURCE_PORT + 1],
    ]));
    put(head, offset::ID, id.to_be_bytes());
    // Each segment of a GSO packet gets its own id.
    *sent = sent.wrapping_add(segments.max(1) as u16);
}

#[inline(always)]
fn write_ip(head: &mut [u8; L3 + ENCAP_LEN], length: u16, ecn: u8, source_be: u32, remote: u32) {
    head[offset::VERSION] = 0x45;
    head[offset::TOS] = ecn;
    put(head, offset::LENGTH, length.to_be_bytes());
    head[offset::TTL] = 64;
    head[offset::PROTOCOL] = UDP;
    put(head, offset::CHECKSUM, [0, 0]);
    put(head, offset::SOURCE, source_be.to_ne_bytes());
    put(head, offset::DESTINATION, remote.to_be_bytes());
    let mut total = 0;
    for at in (offset::VERSION..offset::SOURCE_PORT).step_by(2) {
        total += u32::from(u16::from_be_bytes([head[at], head[at + 1]]));
    }
    put(head, offset::CHECKSUM, finish(total).to_be_bytes());
}

/// Writes a header field. `at` is a constant, so no bounds check remains.
#[inline(always)]
fn put<const N: usize>(head: &mut [u8; L3 + ENCAP_LEN], at: usize, field: [u8; N]) {
    head[at..at + N].copy_from_slice(&field);
}

/// Chooses the source port like the VXLAN device (`udp_flow_src_port` in Linux), from the default range. All
/// packets of a stream thus take the same path through the network.
#[inline(always)]
fn source_port(skb: &Skb) -> u16 {
    const FIRST: u64 = 32_768;
    const LAST: u64 = 60_999;
    // SAFETY: helper on the program's own packet.
    let hash = unsafe { bpf_get_hash_recalc(skb.raw()) } as u32;
    let hash = hash ^ hash << 16;
    ((u64::from(hash) * (LAST - FIRST) >> 32) + FIRST) as u16
}
