//! Tells the kernel whether to pass, redirect or drop a packet, and counts the packet. Drops are counted by
//! reason. See `ebpf/common/src/drop_reason.rs` for the reasons and their texts.

use aya_ebpf::bindings::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use skep_ebpf_common::{DropReason, VERDICT_DROP, VERDICT_PASS, VERDICT_REDIRECT};

use crate::maps::{COUNTERS, DROPS};
use crate::skb::Skb;

/// The verdict on a packet. It is a plain number, so that one eBPF function can return it to another.
pub type Code = u32;

/// Pass the packet to the interface's other programs and to the node's stack.
pub const PASS: Code = 0;
/// The packet was redirected: the last helper call was a redirect.
pub const REDIRECTED: Code = 1;
/// No verdict yet: processing continues.
pub const UNDECIDED: Code = 2;
/// Send the packet through VXLAN to the node whose address is in `skb->cb`. Sending is deferred to the end of
/// the program, where enough stack is free.
pub const TO_TUNNEL: Code = 3;
const DROP: Code = 0x100;
const REPLIED: Code = 0x200;
const REFUSE: Code = 0x400;

/// The value of `skb->cb[3]` if a refused packet was rewritten into a reply and sent back.
pub const REPLY_SENT: u32 = 1;

/// The mask of the bits in a [`Code`] that hold the drop reason.
const REASON: Code = 0x3f;

#[inline(always)]
pub const fn drop(reason: DropReason) -> Code {
    DROP | reason as u32
}

/// The verdict for a refused packet whose buffer now carries the reply.
#[inline(always)]
pub const fn replied(refusal: Code) -> Code {
    DROP | REPLIED | (refusal & REASON)
}

/// The verdict for a refused packet that gets no reply.
#[inline(always)]
pub const fn unreplied(refusal: Code) -> Code {
    DROP | (refusal & REASON)
}

/// Drops the packet with a reset or "port unreachable". The reply is sent at the end of the program.
#[inline(always)]
pub const fn refuse(reason: DropReason) -> Code {
    REFUSE | reason as u32
}

/// Like [`drop`] or [`refuse`], for a reason that is given as its number.
#[inline(always)]
pub const fn drop_or_refuse(reason: u32, is_refused: bool) -> Code {
    (if is_refused { REFUSE } else { DROP }) | (reason & REASON)
}

/// The verdict that drops the packet and replies with an ICMP "packet too big" error. The error has the
/// source `scratch.icmp_source_be` and reports `scratch.mtu`. It is sent at the end of the program.
pub const TOO_BIG: Code = 0x800 | DropReason::TooBig as u32;

/// Whether `code` came from [`refuse`].
#[inline(always)]
pub const fn is_refusal(code: Code) -> bool {
    code & REFUSE != 0
}

#[inline(always)]
pub fn finish(skb: &mut Skb, code: Code) -> i32 {
    count(0);
    if code & DROP != 0 {
        let reason = code & REASON;
        skb.set_cb(0, VERDICT_DROP);
        skb.set_cb(1, reason);
        count(3);
        if let Some(slot) = DROPS.get_ptr_mut(reason) {
            // SAFETY: this CPU's own slot.
            unsafe { *slot += 1 };
        }
        if code & REPLIED != 0 {
            skb.set_cb(3, REPLY_SENT);
            return TC_ACT_REDIRECT;
        }
        skb.set_cb(3, 0);
        return TC_ACT_SHOT;
    }
    if code == REDIRECTED {
        skb.set_cb(0, VERDICT_REDIRECT);
        count(2);
        return TC_ACT_REDIRECT;
    }
    skb.set_cb(0, VERDICT_PASS);
    count(1);
    TC_ACT_UNSPEC
}

/// Increments a counter. The slots 0 to 3 count received, passed, redirected and dropped packets.
#[inline(always)]
fn count(slot: u32) {
    if let Some(counter) = COUNTERS.get_ptr_mut(slot) {
        // SAFETY: this CPU's own slot.
        unsafe { *counter += 1 };
    }
}
