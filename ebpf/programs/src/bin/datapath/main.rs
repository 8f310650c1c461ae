//! The entry points of the eBPF programs on network interfaces. The logic of `from_container` is in
//! `container.rs`, and likewise for `from_uplink`, `from_overlay` and `from_host`. See `socket_hooks.rs` for
//! the programs on sockets.
#![no_std]
#![no_main]
#![feature(asm_experimental_arch)]

mod allow_list;
mod arp;
mod backend_row;
mod bounded_loops;
mod confined_ports;
mod container;
mod deny_list;
mod direct_path;
mod docker_user;
mod family;
mod fast_path;
mod flood_protection;
mod flow;
mod flow_lookup;
mod flow_monitor;
mod flow_routes;
mod flow_tables;
mod flows;
mod global_functions;
mod gwbridge;
mod header_offsets;
mod headers;
mod history;
mod host;
mod ipsec;
mod link_layer;
mod liveness_echo;
mod maps;
mod mesh;
mod mesh_relay;
mod migration_passthrough;
mod multicast;
mod multicast_replies;
mod neighbour;
mod next_hop;
mod node_ports;
mod overlay;
mod peer_reset;
mod policy;
mod policy_leaving;
mod policy_rules;
mod port_collisions;
mod port_marks;
mod reject;
mod router_containers;
mod scratch;
mod shared;
mod skb;
mod socket_hooks;
mod source_ports;
mod task_selection;
#[cfg(feature = "trace")]
mod trace;
mod transmit;
mod transmit_vxlan;
mod unaligned;
mod uplink;
mod verdict;
mod vip;

use aya_ebpf::bindings::{TC_ACT_REDIRECT, TC_ACT_SHOT, TC_ACT_UNSPEC};
use aya_ebpf::macros::classifier;
use aya_ebpf::programs::TcContext;
use skep_ebpf_common::{
    Address, CONTAINER_V6, DropReason, HOST_V6, OVERLAY_V6, Setting, UPLINK_V6, UplinkFlags,
};
use skep_ebpf_programs::verdict::Verdict;

use family::Family;
use scratch::Scratch;
use skb::Skb;
use verdict::finish;

#[inline(always)]
fn run<A: Family>(context: &TcContext, program: impl Fn(&mut Skb, &mut Scratch<A>) -> Verdict) -> i32 {
    let mut skb = Skb::new(context.skb.skb);
    // SAFETY: a run begins here, so no reference exists yet.
    let verdict = match unsafe { A::scratch() } {
        Some(scratch) => {
            let verdict = program(&mut skb, scratch);
            let verdict = history::complete(scratch, verdict);
            let verdict = reject::complete(&mut skb, scratch, verdict);
            transmit_vxlan::complete(&mut skb, verdict)
        }
        None => Verdict::drop(DropReason::MissingConfig),
    };
    let action = finish(&mut skb, verdict);
    flow_monitor::report::<A>(context);
    action
}

/// Runs `program` for IPv4 and non-IP packets. For an IPv6 packet, tail-calls the program in the slot `v6`
/// instead. If that slot is empty, the packet gets the verdict `otherwise`.
#[inline(always)]
fn enter(
    context: &TcContext,
    program: impl Fn(&mut Skb, &mut Scratch<u32>) -> Verdict,
    v6: u32,
    otherwise: Verdict,
) -> i32 {
    if !is_active() {
        return TC_ACT_UNSPEC;
    }
    let mut skb = Skb::new(context.skb.skb);
    if skb.is_ipv6() {
        // SAFETY: the tail call skips no destructors.
        unsafe { maps::PROGRAMS.tail_call(context, v6) };
        let action = finish(&mut skb, otherwise);
        flow_monitor::report::<u32>(context);
        return action;
    }
    run(context, program)
}

/// Whether these programs handle packets. During an upgrade, they wait until user space opens the gate.
#[inline(always)]
fn is_active() -> bool {
    maps::gated() == 0 || maps::setting(Setting::UpgradeGate) != 0
}

/// Handles packets that a container sends. Runs on ingress of the host side of its veth pair.
#[classifier]
pub fn from_container(context: TcContext) -> i32 {
    let otherwise = Verdict::drop(DropReason::UnsupportedProtocol);
    let program = |skb: &mut _, scratch: &mut _| container::run(skb, scratch, arp::from_container);
    enter(&context, program, CONTAINER_V6, otherwise)
}

#[classifier]
pub fn from_container_v6(context: TcContext) -> i32 {
    run::<Address>(&context, |skb, scratch| {
        container::run(skb, scratch, neighbour::from_container)
    })
}

/// Handles packets from other nodes. Runs on ingress of the VXLAN device.
#[classifier]
pub fn from_overlay(context: TcContext) -> i32 {
    let otherwise = Verdict::drop(DropReason::UnsupportedProtocol);
    enter(&context, overlay::run, OVERLAY_V6, otherwise)
}

#[classifier]
pub fn from_overlay_v6(context: TcContext) -> i32 {
    run::<Address>(&context, overlay::run)
}

/// Handles packets from outside clients. Runs on ingress of an uplink.
#[classifier]
pub fn from_uplink(context: TcContext) -> i32 {
    if !is_active() {
        return TC_ACT_UNSPEC;
    }
    let flags = link_layer::normalize(context.skb.skb);
    if flags == link_layer::IGNORE {
        return finish(&mut Skb::new(context.skb.skb), Verdict::PASS);
    }
    if fast_path::is_vxlan(&context) {
        let mut verdict = Verdict::PASS;
        if flags & u32::from(UplinkFlags::SECONDARY.bits()) == 0 && fast_path::accepts(&context) {
            verdict = fast_path::decapsulate(&context);
        }
        // A packet for another address needs the usual checks, because the stack may route it to a container.
        if verdict != Verdict::PASS || fast_path::is_for_this_node(&context) {
            return finish(&mut Skb::new(context.skb.skb), verdict);
        }
    }
    enter(&context, uplink::run, UPLINK_V6, Verdict::PASS)
}

#[classifier]
pub fn from_uplink_v6(context: TcContext) -> i32 {
    run::<Address>(&context, uplink::run)
}

/// Handles packets from the node's sockets to its published ports. Runs on ingress of the far end of the
/// node's own veth pair.
#[classifier]
pub fn from_host(context: TcContext) -> i32 {
    let otherwise = Verdict::drop(DropReason::UnsupportedProtocol);
    enter(&context, host::run, HOST_V6, otherwise)
}

#[classifier]
pub fn from_host_v6(context: TcContext) -> i32 {
    run::<Address>(&context, host::run_v6)
}

/// Handles packets that the host routes to aliases. Runs on egress of Skep's port on `docker_gwbridge`.
#[classifier]
pub fn to_bridge_port(context: TcContext) -> i32 {
    if !is_active() {
        return TC_ACT_UNSPEC;
    }
    let mut skb = Skb::new(context.skb.skb);
    if !gwbridge::is_for_alias(&skb) {
        // The frame is a flooded copy, so it does not count as a drop.
        return TC_ACT_SHOT;
    }
    match gwbridge::to_port(&mut skb) {
        // `from_host` counts the packet.
        Verdict::REDIRECTED => TC_ACT_REDIRECT,
        verdict => finish(&mut skb, verdict),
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
