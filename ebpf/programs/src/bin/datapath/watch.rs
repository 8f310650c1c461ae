//! Reports traffic and dropped packets to user space while `skep flows` runs. If a packet passes several nodes, this file decides
//! which node reports it. See `src/pace.rs` for how many packets are reported.
//!
//! These programs are loaded only while `skep flows` runs. At other times, the tail call to them leads nowhere and costs nothing. Once
//! they are loaded, they see every packet. For a packet that they do not report, they call no kernel helper. A single helper call
//! would cost more than all their other work.

use aya_ebpf::bindings::{BPF_RB_NO_WAKEUP, TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use skep_ebpf_common::{Address, Sample, VERDICT_DROP, VERDICT_REDIRECT};

use crate::family::Family;
use crate::maps::{PIECE, SAMPLES, WATCH};
use crate::skb::Skb;
use crate::verdict::ANSWER_LEFT;
use crate::work::{BACK_PEER, Work};

/// Goes on there if somebody watches; else it returns.
#[inline(always)]
pub fn tell<A: Family>(context: &TcContext) {
    // SAFETY: nothing here has anything to drop.
    unsafe { WATCH.tail_call(context, A::WATCH) };
}

#[classifier]
pub fn watch(context: TcContext) -> i32 {
    run::<u32>(&context)
}

#[classifier]
pub fn watch_v6(context: TcContext) -> i32 {
    run::<Address>(&context)
}

#[inline(always)]
fn run<A: Family>(context: &TcContext) -> i32 {
    let skb = Skb::new(context.skb.skb);
    let is_dropped = skb.note(0) == VERDICT_DROP;
    if let Some(work) = A::work() {
        if is_dropped || is_ours(work) {
            let weight = work.pace.weight(piece(), is_dropped);
            if weight != 0 {
                tell_of(&skb, work, weight, is_dropped);
            }
        }
        forget(work);
    }
    action(&skb)
}

/// What the program before would have answered.
#[inline(always)]
pub fn action(skb: &Skb) -> i32 {
    match skb.note(0) {
        VERDICT_DROP if skb.note(3) == ANSWER_LEFT => TC_ACT_REDIRECT,
        VERDICT_DROP => TC_ACT_SHOT,
        VERDICT_REDIRECT => TC_ACT_REDIRECT,
        _ => TC_ACT_UNSPEC,
    }
}

/// Every packet that is sent on is told of once: one from a container by the container's node, one from a client of a published port
/// by the node that chose the task.
#[inline(always)]
fn is_ours<A: Family>(work: &Work<A>) -> bool {
    work.back == BACK_PEER || (work.back != 0 && !work.to.destination_be.is_none())
}

/// The piece of time, which the reader counts.
#[inline(always)]
fn piece() -> u32 {
    PIECE.get(0).copied().unwrap_or(0)
}

#[inline(always)]
fn tell_of<A: Family>(skb: &Skb, work: &Work<A>, weight: u32, is_dropped: bool) {
    let headers = &work.headers;
    let mut sample = Sample {
        network: work.network,
        ifindex: skb.ifindex(),
        packets: weight * skb.segments().max(1),
        dropped: if is_dropped { skb.note(1) as u8 } else { 0 },
        ..Sample::default()
    };
    if headers.l4 != 0 {
        sample.source = headers.source_be.address();
        sample.destination = headers.destination_be.address();
        sample.source_port_be = headers.tuple.source_port_be;
        sample.destination_port_be = headers.tuple.destination_port_be;
        sample.protocol = headers.protocol;
        sample.bytes = weight * u32::from(headers.length);
        sample.entry = work.entry;
        sample.refuses = u8::from(!is_dropped && headers.refuses());
    }
    if !work.to.destination_be.is_none() {
        sample.task = work.to.destination_be.address();
        sample.task_port_be = work.to.destination_port_be;
    }
    // The reader comes by itself: to wake it costs many times as much as all of this. What there is no room for is lost, and the
    // numbers are too low then.
    let _told = SAMPLES.output::<Sample>(&sample, u64::from(BPF_RB_NO_WAKEUP));
}

/// What the next packet does not set must not be taken for its own. Only the first packets after somebody began to watch can carry
/// such leftovers.
#[inline(always)]
pub fn forget<A: Family>(work: &mut Work<A>) {
    work.headers.l4 = 0;
    work.to.destination_be = A::default();
    work.network = 0;
    work.entry = 0;
    work.back = 0;
}
