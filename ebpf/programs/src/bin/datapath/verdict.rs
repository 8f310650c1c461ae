//! Tells the kernel whether to pass, redirect or drop a packet, and counts the packet. Drops are counted by
//! reason. See `ebpf/common/src/drop_reason.rs` for the reasons and their texts.

use aya_ebpf::bindings::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use skep_ebpf_common::Outcome;
use skep_ebpf_programs::verdict::Verdict;

use crate::maps::{COUNTERS, DROPS};
use crate::skb::Skb;

/// The value of `skb->cb[3]` if a refused packet was rewritten into a reply and sent back.
pub const REPLY_SENT: u32 = 1;

#[inline(always)]
pub fn finish(skb: &mut Skb, verdict: Verdict) -> i32 {
    count(0);
    if verdict.is_drop() {
        let reason = verdict.reason_number();
        skb.set_outcome(Outcome::Dropped);
        skb.set_cb(1, reason);
        count_drop(reason);
        if verdict.is_replied() {
            skb.set_cb(3, REPLY_SENT);
            return TC_ACT_REDIRECT;
        }
        skb.set_cb(3, 0);
        return TC_ACT_SHOT;
    }
    if verdict == Verdict::REDIRECTED {
        skb.set_outcome(Outcome::Redirected);
        count(2);
        return TC_ACT_REDIRECT;
    }
    skb.set_outcome(Outcome::Passed);
    count(1);
    TC_ACT_UNSPEC
}

/// Counts a copy of a multicast packet as received and dropped. `reason` is the number of the drop reason.
#[inline(always)]
pub fn count_dropped_copy(reason: u32) {
    count(0);
    count_drop(reason);
}

#[inline(always)]
fn count_drop(reason: u32) {
    count(3);
    if let Some(slot) = DROPS.get_ptr_mut(reason) {
        // SAFETY: this CPU's own slot.
        unsafe { *slot += 1 };
    }
}

/// Increments a counter. The slots 0 to 3 count received, passed, redirected and dropped packets.
#[inline(always)]
fn count(slot: u32) {
    if let Some(counter) = COUNTERS.get_ptr_mut(slot) {
        // SAFETY: this CPU's own slot.
        unsafe { *counter += 1 };
    }
}
