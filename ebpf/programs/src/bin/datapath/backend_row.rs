//! Finds the ranked list of tasks (the *row*) for a packet to a published port. A hash of the connection
//! selects the row. With `skep.ingress.affinity`, only the client's address is hashed. The row is read from
//! the port's table, or computed from the port's tasks if there is no table.
//! `ebpf/loader/src/core/slot_allocator.rs` decides which ports have a table.

use core::ops::ControlFlow::Continue;

use skep_ebpf_common::hash::client_hash;
use skep_ebpf_common::{COLUMNS, NO_ROWS, NO_TASK, Row, TaskValue, published};

use crate::bounded_loops::repeat;
use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{ROWS, TASKS};
use crate::scratch::Scratch;

/// Sets `scratch.row`. Requires `scratch.published` and `scratch.hash`.
#[inline(always)]
pub fn choose<A: Family>(scratch: &mut Scratch<A>) {
    if scratch.published.rows_base != NO_ROWS {
        let row = ROWS.get(scratch.published.rows_base.wrapping_add(number(scratch, false)));
        scratch.row = row.copied().unwrap_or(Row {
            tasks: [NO_TASK; COLUMNS],
        });
    } else if scratch.published.tasks == 1 {
        scratch.row.tasks = [0, NO_TASK, NO_TASK, NO_TASK];
    } else {
        rank(scratch, scratch.published.version, 0);
        scratch.row = scratch.ranking.row();
    }
}

/// Returns the number of the packet's row. With `other`, returns the row that the packet would have if the
/// port's affinity setting were reversed.
#[inline(always)]
fn number<A: Family>(scratch: &Scratch<A>, other: bool) -> u32 {
    let hash = if (scratch.published.flags & published::BY_CLIENT != 0) == other {
        scratch.hash
    } else {
        client_hash(scratch.published.seed, &scratch.headers.tuple.source_be.address()) as u32
    };
    hash & scratch.published.rows_mask
}

global! {
    /// Ranks the tasks in one version of the port's task list, and stores the result in `scratch.ranking`. If
    /// `other` is 1, ranks them for the row that the opposite affinity setting would select.
    pub fn rank(scratch, version: u32, other: u32) -> u32 = rank_version
}

#[inline(always)]
fn rank_version<A: Family>(scratch: &mut Scratch<A>, version: u32, other: u32) -> u32 {
    let number = number(scratch, other != 0);
    scratch.ranking.begin(scratch.published.seed, number);
    let records = if version == scratch.published.version {
        scratch.published.tasks
    } else {
        scratch.published.records()
    };
    repeat(records, move |index| {
        if let Some(task) = record(scratch, index).filter(|task| task.is_in(version)) {
            scratch.ranking.offer(index as u16, task.into());
        }
        Continue(())
    });
    0
}

global! {
    /// Returns the latest version of the task list, up to `version`, in which a node may have left the
    /// packet's row (its ranked list of tasks). See `History::last_eviction`.
    pub fn last_eviction(scratch, version: u32) -> u32 = find_last_eviction
}

#[inline(always)]
fn find_last_eviction<A: Family>(scratch: &mut Scratch<A>, version: u32) -> u32 {
    scratch.eviction = 0;
    let shared = &mut *scratch;
    repeat(shared.published.records(), move |index| {
        if let Some(task) = record(shared, index) {
            let eviction = shared.ranking.eviction(index as u16, task, version);
            shared.eviction = shared.eviction.max(eviction);
        }
        Continue(())
    });
    scratch.eviction
}

/// Returns the task at `index` in the current task list of the packet's port.
#[inline(always)]
pub fn task<A: Family>(scratch: &Scratch<A>, index: u32) -> Option<&'static TaskValue> {
    if index >= scratch.published.tasks {
        return None;
    }
    record(scratch, index)
}

#[inline(always)]
fn record<A: Family>(scratch: &Scratch<A>, index: u32) -> Option<&'static TaskValue> {
    TASKS.get(scratch.published.tasks_base.wrapping_add(index))
}
