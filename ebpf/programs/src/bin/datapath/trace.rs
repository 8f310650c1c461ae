//! Logs what the eBPF programs decided about each packet, for debugging (`cargo xtask demo --trace`). This code is built only with the
//! feature `trace`, never for an agent. The tracing programs are loaded in place of the programs for `skep flows`.

use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use aya_log_ebpf::info;
use skep_ebpf_common::{Address, VERDICT_DROP, VERDICT_REDIRECT};

use crate::family::Family;
use crate::skb::Skb;
use crate::watch::{action, forget};
use crate::work::Work;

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
    if let Some(work) = A::work() {
        arrived(context, &skb, work);
        decided(context, &skb, work);
        forget(work);
    }
    action(&skb)
}

#[inline(always)]
fn arrived<A: Family>(context: &TcContext, skb: &Skb, work: &Work<A>) {
    let headers = &work.headers;
    if headers.l4 == 0 {
        info!(
            context,
            "interface {}: headers not read, network {}",
            skb.ifindex(),
            work.network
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
        work.network
    );
}

#[inline(always)]
fn decided<A: Family>(context: &TcContext, skb: &Skb, work: &Work<A>) {
    if !work.to.destination_be.is_none() {
        info!(
            context,
            "  becomes {:i} {} to {:i} {}",
            work.to.source_be.address().to_bytes(),
            u16::from_be(work.to.source_port_be),
            work.to.destination_be.address().to_bytes(),
            u16::from_be(work.to.destination_port_be)
        );
    }
    match skb.note(0) {
        VERDICT_DROP => info!(
            context,
            "  dropped, reason {}, answered {}",
            skb.note(1),
            skb.note(3)
        ),
        // The numbers are in `common/src/verdict.rs`.
        VERDICT_REDIRECT => info!(
            context,
            "  redirected, way {}, interface {}, VNI {}, node {:i}",
            skb.note(1),
            skb.note(2),
            skb.note(3),
            skb.note(4)
        ),
        _ => info!(context, "  left to the node's stack"),
    }
}
