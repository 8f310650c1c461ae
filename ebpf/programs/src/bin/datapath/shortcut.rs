//! A shortcut that adds and removes VXLAN headers directly in eBPF. The shortcut bypasses the VXLAN device and the node's network
//! stack, because these two cause most of the cost of a small packet.
//!
//! Incoming packets above a size limit still go through the device. There the kernel merges the segments of a stream (GRO), which
//! saves more than the shortcut does. After a large packet, the small packets of that stream also use the device for a while. This
//! keeps the packets in order.

use aya_ebpf::bindings::{BPF_FIB_LKUP_RET_SUCCESS, bpf_fib_lookup as FibLookup};
use aya_ebpf::helpers::{bpf_fib_lookup, bpf_get_hash_recalc, bpf_get_prandom_u32, bpf_ktime_get_coarse_ns};
use aya_ebpf::macros::map;
use aya_ebpf::maps::PerCpuArray;
use aya_ebpf::programs::TcContext;
use skep_ebpf_common::{BULK_SLOTS, DropReason, MESH_REPLY, OVERLAY};
use skep_ebpf_programs::checksum::finish;
use skep_ebpf_programs::headers::{ETHERTYPE_IPV4, ETHERTYPE_IPV6, TCP, UDP};
use skep_ebpf_programs::packet::{L3, Packet};

use crate::family::Family;
use crate::maps::{BULK, OWN_UNDERLAY, PROGRAMS, data_port_be, mesh_vni, mesh_vni_forwarded};
use crate::send::out_by_tunnel;
use crate::skb::Skb;
use crate::verdict::{Code, PASS, UNDECIDED, drop};

#[map]
static PACKING: PerCpuArray<Packing> = PerCpuArray::with_max_entries(1, 0);
/// Pinned, because the two programs that share it are replaced one after the other.
#[map]
static UNPACKED: PerCpuArray<Unpacked> = PerCpuArray::pinned(1, 0);

/// Outer IP, UDP and VXLAN headers, and the inner Ethernet header.
const WRAPPING: usize = 20 + 8 + 8 + 14;
/// The inner IP header in the frame.
const INNER: usize = L3 + WRAPPING;
/// Of the TOS byte (RFC 3168).
const CONGESTED: u8 = 3;
/// An IP packet of more bytes is bulk.
const SMALL: u16 = 576;
/// What was big has left the long way after this, in ms.
const QUIET_MS: u32 = 20;

/// A packet as it came.
struct Frame {
    begin: usize,
    end: usize,
}

impl Frame {
    #[inline(always)]
    fn new(context: &TcContext) -> Self {
        Self {
            begin: context.data(),
            end: context.data_end(),
        }
    }

    #[inline(always)]
    fn has(&self, length: usize) -> bool {
        self.begin + length <= self.end
    }

    /// Within what [`Self::has`] found.
    #[inline(always)]
    fn byte(&self, at: usize) -> u8 {
        // SAFETY: the verifier sees to it that somebody asked `has`.
        unsafe { *((self.begin + at) as *const u8) }
    }

    #[inline(always)]
    fn word_be(&self, at: usize) -> u16 {
        // SAFETY: as above.
        unsafe { ((self.begin + at) as *const u16).read_unaligned() }
    }

    #[inline(always)]
    fn double_be(&self, at: usize) -> u32 {
        // SAFETY: as above.
        unsafe { ((self.begin + at) as *const u32).read_unaligned() }
    }
}

/// Is it a VXLAN packet? Those are the stack's, but for what [`takes`] takes. All traffic between containers of different nodes
/// comes this way, so it is asked first, and of the packet itself. One that hides it (by IP options, or outside of what can be
/// read at once) takes the longest way to the same end.
#[inline(always)]
pub fn is_of_tunnel(context: &TcContext) -> bool {
    const PLAIN: u8 = 0x45;
    const MORE_FRAGMENTS_OR_OFFSET_BE: u16 = 0x3fff_u16.to_be();
    let frame = Frame::new(context);
    frame.has(L3 + 20 + 8)
        && frame.word_be(L3 - 2) == ETHERTYPE_IPV4.to_be()
        && frame.byte(L3) == PLAIN
        && frame.byte(L3 + 9) == UDP
        && frame.word_be(L3 + 6) & MORE_FRAGMENTS_OR_OFFSET_BE == 0
        && frame.word_be(L3 + 22) == data_port_be()
}

/// May this packet of the tunnel go the short way?
#[inline(always)]
pub fn takes(context: &TcContext) -> bool {
    const HAS_VNI_BE: u16 = 0x0800_u16.to_be();
    let skb = Skb::new(context.skb.skb);
    let frame = Frame::new(context);
    // With the first bytes of the transport header, where the ports are.
    if !frame.has(INNER + 24) || skb.is_for_another_host() {
        return false;
    }
    let is_plain = frame.word_be(L3 + 28) == HAS_VNI_BE && frame.word_be(L3 + 30) == 0;
    // Those that may have to be refused or sent on: where a driver notes that they were packed, the note stays, and the kernel
    // neither cuts nor packs them any more.
    let vni = u32::from_be_bytes([0, frame.byte(L3 + 32), frame.byte(L3 + 33), frame.byte(L3 + 34)]);
    let is_mesh = vni == mesh_vni() || vni == mesh_vni_forwarded();
    if is_mesh && frame.byte(L3 + 39) != MESH_REPLY {
        return false;
    }
    // What a router marked as congested, the device passes on to the inner header (RFC 6040).
    let is_marked = frame.byte(L3 + 1) & CONGESTED == CONGESTED;
    if !is_plain || is_marked || frame.word_be(INNER - 2) != ETHERTYPE_IPV4.to_be() {
        return false;
    }
    let is_bundle = skb.segment_size() != 0;
    if frame.byte(INNER + 9) != TCP {
        return !is_bundle;
    }
    let mut stream = 0;
    for at in (INNER + 12..INNER + 24).step_by(2) {
        stream = stream * 31 + u32::from(frame.word_be(at));
    }
    let stream = stream % BULK_SLOTS;
    let Some(last_ms) = BULK.get_ptr_mut(stream) else {
        return false;
    };
    // SAFETY: helper without arguments.
    let now_ms = (unsafe { bpf_ktime_get_coarse_ns() } / 1_000_000) as u32;
    let is_big = is_bundle || u16::from_be(frame.word_be(INNER + 2)) > SMALL;
    // SAFETY, for both: one number that any CPU may write.
    let before_ms = unsafe { *last_ms };
    if is_big && before_ms != now_ms {
        unsafe { *last_ms = now_ms };
    }
    !is_big && now_ms.wrapping_sub(before_ms) > QUIET_MS
}

#[inline(always)]
fn own_underlay_be() -> u32 {
    OWN_UNDERLAY.get(0).copied().unwrap_or(0)
}

/// What `from_overlay` cannot see any more of a packet that was unpacked already.
#[repr(C)]
pub struct Unpacked {
    is_set: u32,
    /// Outer source address, host order.
    pub remote: u32,
    pub vni: u32,
}

/// Unpacks it and goes on in `from_overlay`, as if it had come out of the tunnel's device: returns only if it cannot.
#[inline(always)]
pub fn unpack(context: &TcContext) -> Code {
    let mut skb = Skb::new(context.skb.skb);
    let Some(room) = UNPACKED.get_ptr_mut(0) else {
        return PASS;
    };
    let frame = Frame::new(context);
    if !frame.has(L3 + WRAPPING) {
        return PASS;
    }
    let (remote, destination_be) = (frame.double_be(L3 + 12).to_be(), frame.double_be(L3 + 16));
    let vni = frame.double_be(L3 + 32).to_be() >> 8;
    let macs: [u8; 12] = core::array::from_fn(|at| frame.byte(L3 + 36 + at));
    // The kernel would drop a packet from the node's own address. The node is in its own table of peers, so `from_overlay` would not.
    if remote.to_be() == destination_be {
        return drop(DropReason::UnknownPeer);
    }
    if destination_be != own_underlay_be() || skb.unwrap(WRAPPING).is_err() {
        return PASS;
    }
    if skb.store(0, &macs).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    // SAFETY, here and below: this CPU's own room, and nothing runs between this program and the next.
    let room = unsafe { &mut *room };
    room.remote = remote;
    room.vni = vni;
    room.is_set = 1;
    unsafe { PROGRAMS.tail_call(context, OVERLAY) };
    room.is_set = 0;
    drop(DropReason::MissingConfig)
}

/// What [`unpack`] left for the packet that is being worked on, if it was there.
#[inline(always)]
pub fn unpacked() -> Option<&'static Unpacked> {
    let room = UNPACKED.get_ptr_mut(0)?;
    // SAFETY: as above.
    let room = unsafe { &mut *room };
    let is_set = room.is_set != 0;
    room.is_set = 0;
    is_set.then_some(room)
}

/// Room for the way and the headers that a packet gets; what is always zero in them stays so.
#[repr(C)]
struct Packing {
    way: FibLookup,
    head: [u8; L3 + WRAPPING],
}

/// Packs a packet for another node and sends it out. [`UNDECIDED`]: it is as it was, and has to go the long way.
#[inline(always)]
pub fn leave(skb: &mut Skb, vni: u32, remote: u32) -> Code {
    let Ok(inner) = skb.load::<16>(0) else {
        return UNDECIDED;
    };
    let whole = wrapped(skb.length());
    let Some(longest) = longest(skb, &inner, whole) else {
        return UNDECIDED;
    };
    let source_be = own_underlay_be();
    if source_be == 0 {
        return UNDECIDED;
    }
    let Ok(length) = u16::try_from(whole) else {
        return UNDECIDED;
    };
    let Some(room) = PACKING.get_ptr_mut(0) else {
        return UNDECIDED;
    };
    // SAFETY: this CPU's own room, used by one program run at a time.
    let Packing { way, head } = unsafe { &mut *room };
    clear(way);
    way.family = <u32 as Family>::NUMBER;
    way.l4_protocol = UDP;
    way.ifindex = skb.ifindex();
    way.__bindgen_anon_1.tot_len = longest;
    way.__bindgen_anon_3.ipv4_src = source_be;
    way.__bindgen_anon_4.ipv4_dst = remote.to_be();
    let size = size_of::<FibLookup>() as i32;
    // SAFETY: helper; the question has the size that it is told.
    let answer = unsafe { bpf_fib_lookup(skb.raw().cast(), way, size, 0) };
    // Without a neighbour, or where it would not fit, the stack does what has to be done.
    if answer != i64::from(BPF_FIB_LKUP_RET_SUCCESS) {
        return UNDECIDED;
    }
    head[..6].copy_from_slice(&way.dmac);
    head[6..12].copy_from_slice(&way.smac);
    [head[12], head[13]] = ETHERTYPE_IPV4.to_be_bytes();
    write_ip(head, length, congestion(&inner), source_be, remote);
    [head[34], head[35]] = source_port(skb).to_be_bytes();
    [head[36], head[37]] = data_port_be().to_ne_bytes();
    // Its checksum stays zero, as RFC 7348 allows.
    [head[38], head[39]] = (length - 20).to_be_bytes();
    head[42] = 8;
    [_, head[46], head[47], head[48]] = vni.to_be_bytes();
    head[50..64].copy_from_slice(&inner[..14]);
    if skb.wrap(WRAPPING).is_err() {
        return UNDECIDED;
    }
    if skb.store(0, head).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    out_by_tunnel(skb, way.ifindex)
}

/// Length of the outer IP packet around a frame.
#[inline(always)]
fn wrapped(frame: u32) -> u32 {
    frame + (WRAPPING - L3) as u32
}

/// Length of the longest IP packet on the wire: a bundle is cut there. None: a bundle that only the device can pack.
#[inline(always)]
fn longest(skb: &Skb, inner: &[u8; 16], whole: u32) -> Option<u16> {
    let segment = skb.segment_size();
    if segment == 0 {
        return u16::try_from(whole).ok();
    }
    let is_plain = inner[12..15] == [0x08, 0x00, 0x45];
    // From the protocol on, to the length of the TCP header.
    let rest = skb.load::<24>(L3 + 9).ok()?;
    if !is_plain || rest[0] != TCP {
        return None;
    }
    let header = u32::from(rest[23] >> 4) * 4;
    u16::try_from(wrapped(L3 as u32 + 20 + header + segment)).ok()
}

/// All zero, word by word: a call of memset would take a frame of its own where the stack ends.
#[inline(always)]
fn clear(way: &mut FibLookup) {
    let words: *mut u32 = core::ptr::from_mut(way).cast();
    for at in 0..size_of::<FibLookup>() / size_of::<u32>() {
        // SAFETY: within the struct, whose fields may all be zero.
        unsafe { words.add(at).write_volatile(0) };
    }
}

/// The inner packet's word on it, which the outer header repeats (RFC 6040). IPv6 has it four bits further.
#[inline(always)]
fn congestion(inner: &[u8; 16]) -> u8 {
    match u16::from_be_bytes([inner[12], inner[13]]) {
        ETHERTYPE_IPV4 => inner[15] & CONGESTED,
        ETHERTYPE_IPV6 => inner[15] >> 4 & CONGESTED,
        _ => 0,
    }
}

#[inline(always)]
fn write_ip(head: &mut [u8; L3 + WRAPPING], length: u16, congestion: u8, source_be: u32, remote: u32) {
    head[14] = 0x45;
    head[15] = congestion;
    [head[16], head[17]] = length.to_be_bytes();
    // SAFETY: helper without arguments.
    let datagram = unsafe { bpf_get_prandom_u32() } as u16;
    [head[18], head[19]] = datagram.to_be_bytes();
    head[22] = 64;
    head[23] = UDP;
    [head[24], head[25]] = [0, 0];
    [head[26], head[27], head[28], head[29]] = source_be.to_ne_bytes();
    [head[30], head[31], head[32], head[33]] = remote.to_be_bytes();
    let mut total = 0;
    for at in (14..34).step_by(2) {
        total += u32::from(u16::from_be_bytes([head[at], head[at + 1]]));
    }
    [head[24], head[25]] = finish(total).to_be_bytes();
}

/// As the tunnel's device chooses it (Linux include/net/udp.h `udp_flow_src_port`), from the range that is usual, so that all
/// of a stream takes one way through the network.
#[inline(always)]
fn source_port(skb: &Skb) -> u16 {
    const FIRST: u64 = 32_768;
    const LAST: u64 = 60_999;
    // SAFETY: helper on the program's own packet.
    let hash = unsafe { bpf_get_hash_recalc(skb.raw()) } as u32;
    let hash = hash ^ hash << 16;
    ((u64::from(hash) * (LAST - FIRST) >> 32) + FIRST) as u16
}
