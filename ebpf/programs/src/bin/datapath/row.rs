//! Finds the ranked list of tasks (the *row*) for a packet to a published port. A hash of the connection selects the row. With
//! `skep.ingress.affinity`, only the client's address is hashed. The row is read from the port's table, or computed from the port's
//! tasks if there is no table. `ebpf/loader/src/core/slots.rs` decides which ports have a table.

use core::ops::ControlFlow::Continue;

use skep_ebpf_common::hash::client_hash;
use skep_ebpf_common::{COLUMNS, NO_ROWS, NO_TASK, Row, TaskValue, published};

use crate::family::Family;
use crate::global::global;
use crate::loops::repeat;
use crate::maps::{ROWS, TASKS};
use crate::work::Work;

/// Sets `work.row`. Requires `work.published` and `work.hash`.
#[inline(always)]
pub fn choose<A: Family>(work: &mut Work<A>) {
    if work.published.rows_base != NO_ROWS {
        let row = ROWS.get(work.published.rows_base.wrapping_add(number(work, false)));
        work.row = row.copied().unwrap_or(Row {
            tasks: [NO_TASK; COLUMNS],
        });
    } else if work.published.tasks == 1 {
        work.row.tasks = [0, NO_TASK, NO_TASK, NO_TASK];
    } else {
        rank(work, work.published.version, 0);
        work.row = work.ranking.row();
    }
}

/// The number of the packet's row. The `other` row is the one that the opposite affinity would select.
#[inline(always)]
fn number<A: Family>(work: &Work<A>, other: bool) -> u32 {
    let hash = if (work.published.flags & published::BY_CLIENT != 0) == other {
        work.hash
    } else {
        client_hash(work.published.seed, &work.headers.tuple.source_be.address()) as u32
    };
    hash & work.published.rows_mask
}

global! {
    /// Ranks the tasks of a version into `work.ranking`. `other` is 0 or 1, see [`number`].
    pub fn rank(work, version, other) = rank_version
}

#[inline(always)]
fn rank_version<A: Family>(work: &mut Work<A>, version: u32, other: u32) -> u32 {
    let number = number(work, other != 0);
    work.ranking.begin(work.published.seed, number);
    let records = if version == work.published.version {
        work.published.tasks
    } else {
        work.published.records()
    };
    repeat(records, move |index| {
        if let Some(task) = record(work, index).filter(|task| task.is_in(version)) {
            work.ranking.offer(index as u16, task.into());
        }
        Continue(())
    });
    0
}

global! {
    /// See `History::last_eviction`.
    pub fn last_eviction(work, version) = find_last_eviction
}

#[inline(always)]
fn find_last_eviction<A: Family>(work: &mut Work<A>, version: u32) -> u32 {
    work.eviction = 0;
    let shared = &mut *work;
    repeat(shared.published.records(), move |index| {
        if let Some(task) = record(shared, index) {
            let eviction = shared.ranking.eviction(index as u16, task, version);
            shared.eviction = shared.eviction.max(eviction);
        }
        Continue(())
    });
    work.eviction
}

/// A current task of the packet's port.
#[inline(always)]
pub fn task<A: Family>(work: &Work<A>, index: u32) -> Option<&'static TaskValue> {
    if index >= work.published.tasks {
        return None;
    }
    record(work, index)
}

#[inline(always)]
fn record<A: Family>(work: &Work<A>, index: u32) -> Option<&'static TaskValue> {
    TASKS.get(work.published.tasks_base.wrapping_add(index))
}
