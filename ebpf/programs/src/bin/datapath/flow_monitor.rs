//! Reports traffic and dropped packets to user space while `skep flows` runs. If a packet passes several
//! nodes, this file decides which node reports it. See `src/flow_sampler.rs` for how many packets are
//! reported.
//!
//! These programs are loaded only while `skep flows` runs. At other times, their tail call slot is empty, and
//! the call costs nothing. Once they are loaded, they see every packet. For a packet that they do not report,
//! they call no kernel helper. A single helper call would cost more than all their other work.

use aya_ebpf::bindings::{BPF_RB_NO_WAKEUP, TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use skep_ebpf_common::{Address, CbSlot, Outcome, Sample};
use skep_ebpf_programs::headers::{FORM_LATER_FRAGMENT, Headers, TCP};

use crate::family::Family;
use crate::maps::{SAMPLE_WINDOW, SAMPLERS, SAMPLES};
use crate::scratch::{ReturnPath, Scratch};
use crate::skb::Skb;

/// Tail-calls the sampling program. Returns if that program is not loaded.
#[inline(always)]
pub fn report<A: Family>(context: &TcContext) {
    // SAFETY: the tail call skips no destructors.
    unsafe { SAMPLERS.tail_call(context, A::SAMPLER) };
}

#[classifier]
pub fn sample_flow(context: TcContext) -> i32 {
    run::<u32>(&context)
}

#[classifier]
pub fn sample_flow_v6(context: TcContext) -> i32 {
    run::<Address>(&context)
}

#[inline(always)]
fn run<A: Family>(context: &TcContext) -> i32 {
    let skb = Skb::new(context.skb.skb);
    let is_dropped = skb.outcome() == Some(Outcome::Dropped);
    // SAFETY: a run begins here, so no reference exists yet.
    if let Some(scratch) = unsafe { A::scratch() } {
        if is_dropped || is_reported_here(scratch) {
            // Rare packets have their own budget, so that bulk traffic does not hide them.
            let is_rare =
                is_dropped || is_rare_for_policy(scratch) || opens_connection(&scratch.packet.headers);
            let weight = scratch.sampler.weight(window(), is_rare);
            if weight != 0 {
                emit_sample(&skb, scratch, weight, is_dropped);
            }
        }
        clear_sampled_fields(scratch);
    }
    action(&skb)
}

/// Returns the tc action for the packet's verdict. The sampling program must return it on behalf of the
/// forwarding program that tail-called it.
#[inline(always)]
pub fn action(skb: &Skb) -> i32 {
    match skb.outcome() {
        Some(Outcome::Dropped) if skb.cb(CbSlot::IS_REPLIED) != 0 => TC_ACT_REDIRECT,
        Some(Outcome::Dropped) => TC_ACT_SHOT,
        Some(Outcome::Redirected) => TC_ACT_REDIRECT,
        _ => TC_ACT_UNSPEC,
    }
}

/// Whether this node should report the packet. Only one node reports each packet: the container's node for a
/// container's packet, and the task's node for a packet to a published port.
#[inline(always)]
fn is_reported_here<A: Family>(scratch: &Scratch<A>) -> bool {
    scratch.reply.return_path == ReturnPath::Peer
        || (scratch.reply.return_path != ReturnPath::Unknown && !scratch.packet.to.destination_be.is_none())
}

/// The drop reason that a rule in audit mode would have caused, or 0. Only packets from containers have one.
#[inline(always)]
fn audited<A: Family>(scratch: &Scratch<A>) -> u8 {
    if scratch.reply.return_path == ReturnPath::Peer {
        scratch.policy.audited
    } else {
        0
    }
}

/// The value of [`Sample::role`]. Only packets from containers have one.
#[inline(always)]
fn role<A: Family>(scratch: &Scratch<A>) -> u8 {
    if scratch.reply.return_path == ReturnPath::Peer {
        scratch.policy.role
    } else {
        0
    }
}

/// Whether the packet creates a flow, or is an audited violation outside of a flow. The later packets of an
/// audited flow may be bulk traffic.
#[inline(always)]
fn is_rare_for_policy<A: Family>(scratch: &Scratch<A>) -> bool {
    let role = role(scratch);
    role == Sample::FIRST_REQUEST || (role != Sample::REQUEST && audited(scratch) != 0)
}

#[inline(always)]
fn opens_connection<A: Family>(headers: &Headers<A>) -> bool {
    let is_ping = headers.protocol == A::ICMP
        && headers.form != FORM_LATER_FRAGMENT
        && headers.icmp_type == A::ECHO_REQUEST;
    headers.l4 != 0 && (is_ping || (headers.protocol == TCP && headers.opens()))
}

/// The current sampling window. User space advances it.
#[inline(always)]
fn window() -> u32 {
    SAMPLE_WINDOW.get(0).copied().unwrap_or(0)
}

#[inline(always)]
fn emit_sample<A: Family>(skb: &Skb, scratch: &Scratch<A>, weight: u32, is_dropped: bool) {
    let headers = &scratch.packet.headers;
    let mut sample = Sample {
        network: scratch.network.vni,
        ifindex: skb.ifindex(),
        packets: weight * skb.segments().max(1),
        dropped: if is_dropped {
            skb.cb(CbSlot::DROP_REASON) as u8
        } else {
            0
        },
        opens: u8::from(opens_connection(&scratch.packet.headers)),
        audited: audited(scratch),
        role: role(scratch),
        ..Sample::default()
    };
    if headers.l4 != 0 {
        sample.source = headers.source_be.address();
        sample.destination = headers.destination_be.address();
        sample.source_port_be = headers.tuple.source_port_be;
        sample.destination_port_be = headers.tuple.destination_port_be;
        sample.protocol = headers.protocol;
        sample.bytes = weight * u32::from(headers.length);
        sample.entry = scratch.mesh.entry;
        sample.refuses = u8::from(!is_dropped && headers.refuses());
    }
    if !scratch.packet.to.destination_be.is_none() {
        sample.task = scratch.packet.to.destination_be.address();
        sample.task_port_be = scratch.packet.to.destination_port_be;
    }
    // User space polls, because a wakeup costs far more than the sample. If the buffer is full, the sample is
    // lost and the counts are too low.
    let _result = SAMPLES.output::<Sample>(&sample, u64::from(BPF_RB_NO_WAKEUP));
}

/// Clears the fields of `scratch` that the next packet may leave unset, so that its sample does not show this
/// packet's values. The loader discards each CPU's first sample, for which nothing has cleared them.
#[inline(always)]
pub fn clear_sampled_fields<A: Family>(scratch: &mut Scratch<A>) {
    scratch.packet.headers.l4 = 0;
    scratch.packet.to.destination_be = A::default();
    scratch.network.vni = 0;
    scratch.mesh.entry = 0;
    scratch.reply.return_path = ReturnPath::Unknown;
}
