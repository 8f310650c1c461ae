//! An eBPF program for benchmarks only (`cargo xtask bench net`). It gives the measured program a different packet on each run.
//!
//! BPF_PROG_TEST_RUN alone would reuse the packet that the previous run rewrote. That packet's flow would always be in the CPU cache.
#![no_std]
#![no_main]

use aya_ebpf::bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC, bpf_tunnel_key};
use aya_ebpf::helpers::{bpf_skb_set_tunnel_key, bpf_skb_store_bytes};
use aya_ebpf::macros::{classifier, map};
use aya_ebpf::maps::{Array, ProgramArray};
use aya_ebpf::programs::TcContext;

/// Ethernet, IPv4 and TCP without options.
const HEADERS_LENGTH: u32 = 54;

/// The headers that every packet begins with; the rest is never read.
#[map]
static HEADERS: Array<[u8; 64]> = Array::with_max_entries(1, 0);
/// The port that the next packet gets, the first and the last of all, and where in the packet it stands.
#[map]
static WALK: Array<[u32; 4]> = Array::with_max_entries(1, 0);
/// VNI and peer (host order) of packets that come from another node; 0 and 0: they do not.
#[map]
static TUNNEL: Array<[u32; 2]> = Array::with_max_entries(1, 0);
#[map]
static PROGRAM: ProgramArray = ProgramArray::with_max_entries(1, 0);

#[classifier]
pub fn repeat(context: TcContext) -> i32 {
    if prepare(&context).is_some() {
        // SAFETY: nothing here has to be dropped.
        unsafe { PROGRAM.tail_call(&context, 0) };
    }
    // A tail call does not return. Who measures counts the packets that were sent on, and this one was not.
    TC_ACT_SHOT
}

#[inline(always)]
fn prepare(context: &TcContext) -> Option<()> {
    let (headers, walk, tunnel) = (HEADERS.get(0)?, WALK.get_ptr_mut(0)?, TUNNEL.get(0)?);
    // SAFETY: one test runs at a time.
    let walk = unsafe { &mut *walk };
    let [next, first, last, offset] = *walk;
    walk[0] = if next == last { first } else { next + 1 };
    let port = (next as u16).to_be_bytes();
    let skb = context.skb.skb;
    // SAFETY, here and below: the helpers check that the packet is long enough, and sources are as long as they are said to be.
    unsafe {
        bpf_skb_store_bytes(skb, 0, headers.as_ptr().cast(), HEADERS_LENGTH, 0);
        bpf_skb_store_bytes(skb, offset & 63, port.as_ptr().cast(), 2, 0);
    }
    let [vni, peer] = *tunnel;
    if vni != 0 {
        // SAFETY: all zero is a valid key.
        let mut key: bpf_tunnel_key = unsafe { core::mem::zeroed() };
        key.tunnel_id = vni;
        // What is sent from an address reads as if it had come from there.
        key.__bindgen_anon_3.local_ipv4 = peer;
        unsafe { bpf_skb_set_tunnel_key(skb, &mut key, size_of::<bpf_tunnel_key>() as u32, 0) };
    }
    Some(())
}

/// What the repetition itself costs.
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
