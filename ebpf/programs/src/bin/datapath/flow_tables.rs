//! Stores each flow in the table for its [`Stage`], and moves it between the tables.
//!
//! Callers pass `kind` as a constant where they can, so that the verifier explores fewer paths. Errors of
//! `remove` are ignored: the entry never existed, or another CPU has removed it.

use aya_ebpf::bindings::{BPF_ANY, BPF_NOEXIST};
use aya_ebpf::maps::{HashMap, LruHashMap};
use skep_ebpf_common::flow_state::{FlowClass, Stage, TCP};
use skep_ebpf_common::{
    FLOW_MESH, FlowKey, FlowState, FlowValue, MESH_OVERFLOW_SLOT, Setting, VIP_OVERFLOW_SLOT,
};

use crate::family::Family;
use crate::flow::Flow;
use crate::maps::{
    DROPS, FINISHED_TCP, FINISHED_UDP, FINISHED_VIP, FLOWS, SETTINGS, UDP_OVER_QUOTA, WAITING_MESH,
    WAITING_VIP,
};
use crate::scratch::PacketScratch;
use crate::shared::SharedMap;
use crate::verdict;

/// -EEXIST: the map already has the key (errno.h).
const EXISTS: i32 = -17;
/// -ENOENT: the map does not have the key.
const NOT_FOUND: i32 = -2;

#[inline(always)]
fn waiting(kind: u8) -> &'static HashMap<FlowKey, FlowValue> {
    if kind == FLOW_MESH {
        &WAITING_MESH
    } else {
        &WAITING_VIP
    }
}

#[inline(always)]
fn finished(kind: u8, protocol: u8) -> &'static LruHashMap<FlowKey, FlowValue> {
    match FlowClass::of(kind, protocol) {
        FlowClass::Connections => &FINISHED_TCP,
        FlowClass::Datagrams => &FINISHED_UDP,
        FlowClass::Vip => &FINISHED_VIP,
    }
}

/// Whether flows of this kind count against a per-sender quota. If so, a finished flow may be in
/// `UDP_OVER_QUOTA` instead of its usual table.
#[inline(always)]
pub fn has_quota(kind: u8, protocol: u8) -> bool {
    FlowClass::of(kind, protocol) == FlowClass::Datagrams
}

/// Looks for a flow in the tables of one stage.
#[inline(always)]
pub fn lookup(key: &FlowKey, kind: u8, stage: Stage) -> Option<&'static Flow> {
    match stage {
        Stage::Established => FLOWS.shared(key),
        Stage::Waiting => waiting(kind).shared(key),
        Stage::Finished => match finished(kind, key.protocol).shared(key) {
            None if has_quota(kind, key.protocol) => UDP_OVER_QUOTA.shared(key),
            found => found,
        },
    }
}

/// Stores a new flow in place of any older flow with the same key. Returns `false` if that fails.
#[inline(always)]
pub fn insert_new(key: &FlowKey, kind: u8, flow: &FlowValue) -> bool {
    // User space may remove the old flow between the two calls.
    if FLOWS.get_ptr(key).is_some() && !matches!(FLOWS.remove(key), Ok(()) | Err(NOT_FOUND)) {
        return false;
    }
    remove(key, kind, Stage::Finished);
    if waiting(kind).insert(key, flow, u64::from(BPF_ANY)).is_ok() {
        return true;
    }
    // Unanswered flows have filled the table. An LRU table always has space, so new flows still get through.
    count_overflow(kind);
    remove(key, kind, Stage::Waiting);
    insert_finished(key, kind, flow)
}

#[inline(always)]
fn count_overflow(kind: u8) {
    let slot = if kind == FLOW_MESH {
        MESH_OVERFLOW_SLOT
    } else {
        VIP_OVERFLOW_SLOT
    };
    verdict::add_one(&DROPS, slot);
}

/// Moves the flow under `packet.key`. If the established table is full, the flow stays where it is until user
/// space has evicted other flows. Always returns 0.
#[inline(never)]
pub fn move_flow<A: Family>(packet: &PacketScratch<A>, flow: &Flow, from: Stage, to: Stage) -> u32 {
    if from == to {
        return 0;
    }
    let key = &packet.key;
    // SAFETY: the kernel copies the value. This file reads only `OVER_QUOTA`, which a UDP flow never changes.
    let flow = unsafe { &*flow.pointer() };
    let is_copied = if to == Stage::Established {
        insert_established(key, flow, packet.now_s)
    } else {
        insert_finished(key, key.kind, flow)
    };
    if is_copied {
        remove(key, key.kind, from);
    }
    0
}

#[inline(always)]
fn insert_established(key: &FlowKey, flow: &FlowValue, now_s: u32) -> bool {
    if let Ok(()) | Err(EXISTS) = FLOWS.insert(key, flow, u64::from(BPF_NOEXIST)) {
        return true;
    }
    if let Some(seen_s) = SETTINGS.shared(Setting::FlowPressure as u32) {
        seen_s.ensure(now_s);
    }
    false
}

#[inline(always)]
fn insert_finished(key: &FlowKey, kind: u8, flow: &FlowValue) -> bool {
    let table = if has_quota(kind, key.protocol) && flow.forward.contains(FlowState::OVER_QUOTA) {
        &UDP_OVER_QUOTA
    } else {
        finished(kind, key.protocol)
    };
    // Look up a UDP flow once, to mark it as used. An LRU map prefers to evict entries that were never looked
    // up (kernel/bpf/bpf_lru_list.c), so the flow would be evicted before older ones. TCP needs no lookup,
    // because the peer's kernel responds to a SYN or a FIN immediately.
    table.insert(key, flow, u64::from(BPF_ANY)).is_ok()
        && (key.protocol == TCP || table.get_ptr(key).is_some())
}

#[inline(always)]
fn remove(key: &FlowKey, kind: u8, stage: Stage) {
    match stage {
        Stage::Established => FLOWS.remove(key).unwrap_or(()),
        Stage::Waiting => waiting(kind).remove(key).unwrap_or(()),
        Stage::Finished => {
            if finished(kind, key.protocol).remove(key).is_err() && has_quota(kind, key.protocol) {
                UDP_OVER_QUOTA.remove(key).unwrap_or(());
            }
        }
    }
}
