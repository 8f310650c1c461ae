//! Reads the headers of the current packet into its [`Scratch`], and rewrites the packet. The byte-level code
//! is in `src/parse.rs` and `src/nat.rs`.

use skep_ebpf_programs::{nat, parse};

use crate::family::Family;
use crate::global_functions::global;
use crate::scratch::{PacketScratch, Scratch};
use crate::skb::Skb;

/// Parses the IP headers into `packet.headers`. Returns 0 if they are malformed. This is a separate function
/// to save stack.
#[inline(never)]
pub fn read_headers<A: Family>(skb: &mut Skb, packet: &mut PacketScratch<A>) -> u32 {
    u32::from(parse::ip_into(skb, &mut packet.headers).is_some())
}

global! {
    /// Rewrites the packet's addresses and ports to `scratch.packet.to`. Returns nonzero on failure, and the
    /// packet must then be dropped.
    pub fn translate(skb, scratch) -> u32 = rewrite
}

#[inline(always)]
fn rewrite<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> u32 {
    u32::from(nat::translate(skb, &scratch.packet.headers, &scratch.packet.to).is_err())
}
