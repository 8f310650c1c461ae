//! Finds the next hop of a VXLAN packet on the fast path.
//!
//! A route lookup takes about 5 % of a small packet's CPU time. So each CPU reuses a stream's result until
//! the next tick of the coarse clock. A change of routes or neighbours thus takes effect within 10 ms.

use aya_ebpf::bindings::{BPF_FIB_LKUP_RET_SUCCESS, bpf_fib_lookup as FibLookup};
use aya_ebpf::helpers::{bpf_fib_lookup, bpf_ktime_get_coarse_ns};
use skep_ebpf_programs::headers::UDP;

use crate::skb::Skb;

const AF_INET: u8 = 2;
const SLOTS: usize = 64;

/// The fields of an outer header that may affect its route. The ingress interface may affect it too.
#[derive(Clone, Copy)]
pub struct Stream {
    pub source_be: u32,
    pub destination_be: u32,
    /// A multipath route may hash the ports.
    pub source_port: u16,
    /// The VXLAN port. All streams share it, so the cache does not compare it.
    pub destination_port_be: u16,
}

/// The result of a successful lookup.
#[repr(C)]
pub struct NextHop {
    /// The destination and source MAC addresses.
    pub macs: [u8; 12],
    pub ifindex: u32,
    tick_ns: u64,
    source_be: u32,
    destination_be: u32,
    ingress: u32,
    source_port: u16,
    /// An IP packet of this length fits the route's MTU.
    length: u16,
}

/// A per-CPU cache of next hops, indexed by the outer source port.
#[repr(C)]
pub struct NextHops {
    fib: FibLookup,
    recent: [NextHop; SLOTS],
}

impl NextHops {
    /// Returns `None` if there is no route, if the neighbour is unresolved, or if an IP packet of `length`
    /// bytes would need fragmentation.
    #[inline(always)]
    pub fn find(&mut self, skb: &mut Skb, stream: Stream, length: u16) -> Option<&NextHop> {
        // SAFETY: helper without arguments.
        let tick_ns = unsafe { bpf_ktime_get_coarse_ns() };
        let hop = &mut self.recent[usize::from(stream.source_port) % SLOTS];
        let is_known = hop.tick_ns == tick_ns
            && hop.source_port == stream.source_port
            && hop.destination_be == stream.destination_be
            && hop.source_be == stream.source_be
            && hop.ingress == skb.ifindex()
            && length <= hop.length;
        if is_known {
            return Some(hop);
        }
        if !look_up(skb, &mut self.fib, stream, length) {
            return None;
        }
        hop.macs[..6].copy_from_slice(&self.fib.dmac);
        hop.macs[6..].copy_from_slice(&self.fib.smac);
        hop.ifindex = self.fib.ifindex;
        hop.tick_ns = tick_ns;
        hop.source_be = stream.source_be;
        hop.destination_be = stream.destination_be;
        hop.ingress = skb.ifindex();
        hop.source_port = stream.source_port;
        hop.length = length;
        Some(hop)
    }
}

#[inline(always)]
fn look_up(skb: &mut Skb, fib: &mut FibLookup, stream: Stream, length: u16) -> bool {
    clear(fib);
    fib.family = AF_INET;
    fib.l4_protocol = UDP;
    fib.ifindex = skb.ifindex();
    fib.__bindgen_anon_1.tot_len = length;
    fib.__bindgen_anon_3.ipv4_src = stream.source_be;
    fib.__bindgen_anon_4.ipv4_dst = stream.destination_be;
    fib.sport = stream.source_port.to_be();
    fib.dport = stream.destination_port_be;
    let size = size_of::<FibLookup>() as i32;
    // SAFETY: `size` is the size of `fib`.
    let result = unsafe { bpf_fib_lookup(skb.raw().cast(), fib, size, 0) };
    result == i64::from(BPF_FIB_LKUP_RET_SUCCESS)
}

/// Zeroes the struct word by word. A call to memset would need another stack frame, and the eBPF stack is
/// full.
#[inline(always)]
fn clear(fib: &mut FibLookup) {
    let words: *mut u32 = core::ptr::from_mut(fib).cast();
    for at in 0..size_of::<FibLookup>() / size_of::<u32>() {
        // SAFETY: within the struct, whose fields may all be zero.
        unsafe { words.add(at).write_volatile(0) };
    }
}
