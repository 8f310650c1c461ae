//! Records the kinds of traffic in `HISTORY`, for `skep flows --since`. A container's packet is recorded on
//! the container's node, and an outside client's packet on the entry node. `src/flow_history.rs` reduces
//! packets to kinds.
//!
//! The code that has validated a packet selects it with `HistoryScratch::select`. Packets with a forged
//! source are therefore never recorded.

use aya_ebpf::bindings::BPF_NOEXIST;
use skep_ebpf_common::hash::{mix, scale};
use skep_ebpf_common::{HISTORY_INTERFACE_SLOTS, HISTORY_SERVICE_SLOTS, HISTORY_TOTAL_SLOT, Setting};
use skep_ebpf_programs::flow_history::{describe_received, describe_sent, drop_reason};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{HISTORY, HISTORY_QUOTAS, setting};
use crate::scratch::{FROM_OUTSIDE, Scratch};
use crate::shared::SharedMap;

/// Records the packet if it was selected. Returns `verdict`, so that the caller needs no stack to keep it.
#[inline(always)]
pub fn complete<A: Family>(scratch: &mut Scratch<A>, verdict: Verdict) -> Verdict {
    if scratch.history.is_selected == 0 {
        return verdict;
    }
    record(scratch, verdict)
}

global! {
    fn record(scratch, verdict: Verdict) -> Verdict = record_if_new
}

#[inline(always)]
fn record_if_new<A: Family>(scratch: &mut Scratch<A>, verdict: Verdict) -> Verdict {
    scratch.history.is_selected = 0;
    let period = setting(Setting::HistoryPeriod);
    if period != 0
        && describe(scratch, verdict)
        && scratch.history.recent.insert(period, &scratch.history.kind)
    {
        add(scratch, period);
    }
    verdict
}

/// Completes `scratch.history.kind`. Returns `false` if the packet is not recorded.
#[inline(always)]
fn describe<A: Family>(scratch: &mut Scratch<A>, verdict: Verdict) -> bool {
    let kind = &mut scratch.history.kind;
    kind.dropped = drop_reason(verdict);
    if kind.ifindex == FROM_OUTSIDE {
        kind.audited = 0;
        // The firewall may still drop a packet that passes to the stack.
        return verdict != Verdict::PASS && describe_received(&scratch.packet.headers, kind);
    }
    kind.audited = scratch.policy.audited;
    describe_sent(
        &scratch.packet.headers,
        scratch.network.inside != 0,
        scratch.policy.role,
        kind,
    )
}

#[inline(always)]
fn add<A: Family>(scratch: &Scratch<A>, period: u32) {
    let kind = &scratch.history.kind;
    if HISTORY.get_ptr(kind).is_some() {
        return;
    }
    let is_outside = kind.ifindex == FROM_OUTSIDE;
    let slot = if is_outside {
        // The ports of a range share their list of tasks.
        let service = mix(u64::from(scratch.port.published.tasks_base));
        HISTORY_INTERFACE_SLOTS + scale(service, HISTORY_SERVICE_SLOTS)
    } else {
        kind.ifindex % HISTORY_INTERFACE_SLOTS
    };
    let Some(own) = HISTORY_QUOTAS.shared(slot) else {
        return;
    };
    let Some(total) = HISTORY_QUOTAS.shared(HISTORY_TOTAL_SLOT) else {
        return;
    };
    if own.update(|own| total.update(|total| own.charge(total, period, is_outside))) {
        // The insert fails if another CPU has just added the kind, or if the map is full. User space infers
        // a full map from the number of entries.
        HISTORY.insert(kind, &1, u64::from(BPF_NOEXIST)).unwrap_or(());
    }
}
