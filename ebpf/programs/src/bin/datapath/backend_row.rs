//! Finds the ranked list of tasks (the *row*) for a packet to a published port. A hash of the connection
//! selects the row. With `skep.ingress.affinity`, only the client's address is hashed. The row is read from
//! the port's table, or computed from the port's tasks if there is no table.
//! `ebpf/loader/src/core/slot_allocator.rs` decides which ports have a table.

use core::ops::ControlFlow::Continue;

use skep_ebpf_common::hash::client_hash;
use skep_ebpf_common::{COLUMNS, NO_ROWS, NO_TASK, PublishedFlags, PublishedValue, Row, TaskValue};
use skep_ebpf_programs::headers::Headers;

use crate::bounded_loops::repeat;
use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{ROWS, TASKS};
use crate::scratch::{PortScratch, Scratch};

/// Sets `scratch.port.row`. Requires `scratch.port.published` and `scratch.port.hash`.
#[inline(always)]
pub fn choose<A: Family>(scratch: &mut Scratch<A>) {
    if scratch.port.published.rows_base != NO_ROWS {
        let row = ROWS.get(scratch.port.published.rows_base.wrapping_add(number(
            &scratch.port,
            &scratch.packet.headers,
            false,
        )));
        scratch.port.row = row.copied().unwrap_or(Row {
            tasks: [NO_TASK; COLUMNS],
        });
    } else if scratch.port.published.tasks == 1 {
        scratch.port.row.tasks = [0, NO_TASK, NO_TASK, NO_TASK];
    } else {
        rank(scratch, scratch.port.published.version, 0);
        scratch.port.row = scratch.port.ranking.row();
    }
}

/// Returns the number of the packet's row. With `other`, returns the row that the packet would have if the
/// port's affinity setting were reversed.
#[inline(always)]
fn number<A: Family>(port: &PortScratch, headers: &Headers<A>, other: bool) -> u32 {
    let hash = if port.published.flags.contains(PublishedFlags::BY_CLIENT) == other {
        port.hash
    } else {
        client_hash(port.published.seed, &headers.tuple.source_be.address()) as u32
    };
    hash & port.published.rows_mask
}

global! {
    /// Ranks the tasks in one version of the port's task list, and stores the result in
    /// `scratch.port.ranking`. If `other` is 1, ranks them for the row that the opposite affinity setting
    /// would select.
    pub fn rank(scratch, version: u32, other: u32) -> u32 = rank_version
}

#[inline(always)]
fn rank_version<A: Family>(scratch: &mut Scratch<A>, version: u32, other: u32) -> u32 {
    let number = number(&scratch.port, &scratch.packet.headers, other != 0);
    scratch.port.ranking.begin(scratch.port.published.seed, number);
    let records = if version == scratch.port.published.version {
        scratch.port.published.tasks
    } else {
        scratch.port.published.records()
    };
    repeat(records, move |index| {
        if let Some(task) = record(&scratch.port.published, index).filter(|task| task.is_in(version)) {
            scratch.port.ranking.offer(index as u16, task.into());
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
    scratch.port.eviction = 0;
    let shared = &mut *scratch;
    repeat(shared.port.published.records(), move |index| {
        if let Some(task) = record(&shared.port.published, index) {
            let eviction = shared.port.ranking.eviction(index as u16, task, version);
            shared.port.eviction = shared.port.eviction.max(eviction);
        }
        Continue(())
    });
    scratch.port.eviction
}

/// Returns the task at `index` in the current task list of the packet's port.
#[inline(always)]
pub fn task(published: &PublishedValue, index: u32) -> Option<&'static TaskValue> {
    if index >= published.tasks {
        return None;
    }
    record(published, index)
}

#[inline(always)]
fn record(published: &PublishedValue, index: u32) -> Option<&'static TaskValue> {
    TASKS.get(published.tasks_base.wrapping_add(index))
}
