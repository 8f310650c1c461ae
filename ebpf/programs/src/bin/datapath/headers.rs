//! Reads the headers of the current packet into its [`Work`], and rewrites the packet. The byte-level code is in `src/parse.rs` and
//! `src/translate.rs`.

use skep_ebpf_programs::{parse, translate};

use crate::family::Family;
use crate::global::global;
use crate::skb::Skb;
use crate::work::Work;

/// Reads the IP headers into `work.headers`; 0: malformed. A function of its own, so that its stack is free again when
/// the rest runs.
#[inline(never)]
pub fn read_headers<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> u32 {
    u32::from(parse::ip_into(skb, &mut work.headers).is_some())
}

global! {
    /// Gives the packet the addresses and ports of `work.to`. Not 0: that failed, and the packet must be dropped.
    pub fn translate(skb, work) = rewrite
}

#[inline(always)]
fn rewrite<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> u32 {
    u32::from(translate::translate(skb, &work.headers, &work.to).is_err())
}
