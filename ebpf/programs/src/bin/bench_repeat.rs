//! An eBPF program for benchmarks only (`cargo xtask bench net`). It gives the measured program a different
//! packet on each run.
//!
//! BPF_PROG_TEST_RUN alone would reuse the packet that the previous run rewrote. That packet's flow would
//! always be in the CPU cache.
#![no_std]
#![no_main]

use aya_ebpf::bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC, bpf_tunnel_key};
use aya_ebpf::helpers::{bpf_skb_set_tunnel_key, bpf_skb_store_bytes};
use aya_ebpf::macros::{classifier, map};
use aya_ebpf::maps::{Array, ProgramArray};
use aya_ebpf::programs::TcContext;

/// The total length of the Ethernet, IPv4 and TCP headers without options.
const HEADERS_LENGTH: u32 = 54;

/// The headers that every test packet begins with. The rest of the packet is never read.
#[map]
static HEADERS: Array<[u8; 64]> = Array::with_max_entries(1, 0);
/// The state for cycling through a range of ports: the next, the first and the last port, and the offset of
/// the port in the packet.
#[map]
static WALK: Array<[u32; 4]> = Array::with_max_entries(1, 0);
/// The VNI and peer (host order) for packets from another node. Both are 0 for other packets.
#[map]
static TUNNEL: Array<[u32; 2]> = Array::with_max_entries(1, 0);
#[map]
static PROGRAM: ProgramArray = ProgramArray::with_max_entries(1, 0);

#[classifier]
pub fn repeat(context: TcContext) -> i32 {
    if prepare(&context).is_some() {
        // SAFETY: the tail call skips no destructors.
        unsafe { PROGRAM.tail_call(&context, 0) };
    }
    // This is reached only on failure. The benchmark notices, because it counts the forwarded packets.
    TC_ACT_SHOT
}

#[inline(always)]
fn prepare(context: &TcContext) -> Option<()> {
    let headers = HEADERS.get(0)?;
    let walk = WALK.get_ptr_mut(0)?;
    let tunnel = TUNNEL.get(0)?;
    // SAFETY: one test runs at a time.
    let walk = unsafe { &mut *walk };
    let [next, first, last, offset] = *walk;
    walk[0] = if next == last { first } else { next + 1 };
    let port = (next as u16).to_be_bytes();
    let skb = context.skb.skb;
    // SAFETY, here and below: the helpers check the packet's length, and each source buffer has at least the
    // given length.
    unsafe {
        bpf_skb_store_bytes(skb, 0, headers.as_ptr().cast(), HEADERS_LENGTH, 0);
        bpf_skb_store_bytes(skb, offset & 63, port.as_ptr().cast(), 2, 0);
    }
    let [vni, peer] = *tunnel;
    if vni != 0 {
        // SAFETY: all zero is a valid key.
        let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
        key.tunnel_id = vni;
        // `bpf_skb_get_tunnel_key` returns this local address as the remote address.
        key.__bindgen_anon_3.local_ipv4 = peer;
        unsafe { bpf_skb_set_tunnel_key(skb, &mut key, size_of::<bpf_tunnel_key>() as u32, 0) };
    }
    Some(())
}

/// An empty program. Running it measures the overhead of `repeat` itself.
#[classifier]
pub fn nothing(_: TcContext) -> i32 {
    TC_ACT_UNSPEC
}

#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
