//! Logs what the eBPF programs decided about each packet, for debugging (`cargo xtask demo --trace`). This
//! code is built only with the feature `trace`, never for an agent. The tracing programs are loaded in place
//! of the programs for `skep flows`.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use aya_log_ebpf::info;
use skep_ebpf_common::{Address, CbSlot, Outcome};

use crate::family::Family;
use crate::flow_monitor::{action, clear_sampled_fields};
use crate::scratch::Scratch;
use crate::skb::Skb;

#[classifier]
pub fn trace(context: TcContext) -> i32 {
    run::<u32>(&context)
}

#[classifier]
pub fn trace_v6(context: TcContext) -> i32 {
    run::<Address>(&context)
}

#[inline(always)]
fn run<A: Family>(context: &TcContext) -> i32 {
    let skb = Skb::new(context.skb.skb);
    // SAFETY: a run begins here, so no reference exists yet.
    if let Some(scratch) = unsafe { A::scratch() } {
        log_packet(context, &skb, scratch);
        log_verdict(context, &skb, scratch);
        clear_sampled_fields(scratch);
    }
    action(&skb)
}

#[inline(always)]
fn log_packet<A: Family>(context: &TcContext, skb: &Skb, scratch: &Scratch<A>) {
    let headers = &scratch.packet.headers;
    if headers.l4 == 0 {
        info!(
            context,
            "interface {}: headers not read, network {}",
            skb.ifindex(),
            scratch.network.vni
        );
        return;
    }
    info!(
        context,
        "interface {}: {:i} {} to {:i} {}, protocol {}, TCP flags {}, {} bytes, network {}",
        skb.ifindex(),
        headers.source_be.address().to_bytes(),
        u16::from_be(headers.tuple.source_port_be),
        headers.destination_be.address().to_bytes(),
        u16::from_be(headers.tuple.destination_port_be),
        headers.protocol,
        headers.tcp_flags,
        headers.length,
        scratch.network.vni
    );
}

#[inline(always)]
fn log_verdict<A: Family>(context: &TcContext, skb: &Skb, scratch: &Scratch<A>) {
    if !scratch.packet.to.destination_be.is_none() {
        info!(
            context,
            "  becomes {:i} {} to {:i} {}",
            scratch.packet.to.source_be.address().to_bytes(),
            u16::from_be(scratch.packet.to.source_port_be),
            scratch.packet.to.destination_be.address().to_bytes(),
            u16::from_be(scratch.packet.to.destination_port_be)
        );
    }
    match skb.outcome() {
        Some(Outcome::Dropped) => info!(
            context,
            "  dropped, reason {}, answered {}",
            skb.cb(CbSlot::DROP_REASON),
            skb.cb(CbSlot::IS_REPLIED)
        ),
        // The numbers are in `ebpf/common/src/verdict.rs`.
        Some(Outcome::Redirected) => info!(
            context,
            "  redirected, way {}, interface {}, VNI {}, node {:i}",
            skb.cb(CbSlot::REDIRECT),
            skb.cb(CbSlot::IFINDEX),
            skb.cb(CbSlot::VNI),
            skb.cb(CbSlot::REMOTE)
        ),
        _ => info!(context, "  left to the node's stack"),
    }
}
