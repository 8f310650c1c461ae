//! An eBPF program for benchmarks only (`xtask/src/bench/net/nic.rs`). It runs on the ports of the test
//! switch, and hands plain TCP packets to their receiver without segmenting them.
//!
//! `tc` loads it, and does not support the map definitions of aya. So the program has no maps, and relies on
//! the MAC addresses and interface indexes that `plug_in` in `tests/src/network.rs` assigns.
#![no_std]
#![no_main]

use aya_ebpf::bindings::TC_ACT_UNSPEC;
use aya_ebpf::helpers::{bpf_redirect_peer, bpf_skb_change_type};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;

const PORT_INDEX_BASE: u32 = 1000;
const PACKET_HOST: u32 = 0;
const TCP: u8 = 6;

#[classifier]
pub fn switch_port(context: TcContext) -> i32 {
    // The bytes up to the IPv4 header's protocol field.
    let Ok(head) = context.load::<[u8; 24]>(0) else {
        return TC_ACT_UNSPEC;
    };
    let ([0x52, 0x54, 0, 0, 0x32, member, ..], [.., 8, 0, _, _, _, _, _, _, _, _, _, TCP]) = (head, head)
    else {
        return TC_ACT_UNSPEC;
    };
    // SAFETY: helpers on the program's own packet.
    unsafe {
        // The port has classified the packet as one for another host, which the receiver would drop.
        bpf_skb_change_type(context.skb.skb, PACKET_HOST);
        bpf_redirect_peer(PORT_INDEX_BASE + u32::from(member), 0) as i32
    }
}

#[cfg(not(test))]
#[panic_handler]
fn panic(_info: &core::panic::PanicInfo) -> ! {
    loop {}
}

#[unsafe(link_section = "license")]
#[unsafe(no_mangle)]
static LICENSE: [u8; 13] = *b"Dual MIT/GPL\0";
