//! Tells the kernel whether to pass, redirect or drop a packet, and counts the packet. Drops are counted by
//! reason. See `ebpf/common/src/drop_reason.rs` for the reasons and their texts.

use aya_ebpf::bindings::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::maps::PerCpuArray;
use skep_ebpf_common::{CbSlot, Counter, Outcome};
use skep_ebpf_programs::verdict::Verdict;

use crate::maps::{COUNTERS, DROPS};
use crate::shared::SharedMap;
use crate::skb::Skb;

#[inline(always)]
pub fn finish(skb: &mut Skb, verdict: Verdict) -> i32 {
    count(Counter::Received);
    if verdict.is_drop() {
        let reason = verdict.reason_number();
        skb.set_outcome(Outcome::Dropped);
        skb.set_cb(CbSlot::DROP_REASON, reason);
        count_drop(reason);
        if verdict.is_replied() {
            skb.set_cb(CbSlot::IS_REPLIED, 1);
            return TC_ACT_REDIRECT;
        }
        skb.set_cb(CbSlot::IS_REPLIED, 0);
        return TC_ACT_SHOT;
    }
    if verdict == Verdict::REDIRECTED {
        skb.set_outcome(Outcome::Redirected);
        count(Counter::Redirected);
        return TC_ACT_REDIRECT;
    }
    skb.set_outcome(Outcome::Passed);
    count(Counter::Passed);
    TC_ACT_UNSPEC
}

/// Counts a copy of a multicast packet as received and dropped. `reason` is the number of the drop reason.
#[inline(always)]
pub fn count_dropped_copy(reason: u32) {
    count(Counter::Received);
    count_drop(reason);
}

#[inline(always)]
fn count_drop(reason: u32) {
    count(Counter::Dropped);
    add_one(&DROPS, reason);
}

#[inline(always)]
fn count(slot: Counter) {
    add_one(&COUNTERS, slot as u32);
}

#[inline(always)]
pub fn add_one(counters: &PerCpuArray<u64>, slot: u32) {
    if let Some(counter) = counters.shared(slot) {
        counter.set(counter.get() + 1);
    }
}
