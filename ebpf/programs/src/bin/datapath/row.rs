//! Finds the ranked list of tasks (the *row*) for a packet to a published port. A hash of the connection selects the row. With
//! `skep.ingress.affinity`, only the client's address is hashed. The row is read from the port's table, or computed from the port's
//! tasks if there is no table. `ebpf/loader/src/core/slots.rs` decides which ports have a table.

use core::ffi::c_void;

use aya_ebpf::helpers::bpf_loop;
use skep_ebpf_common::hash::client_hash;
use skep_ebpf_common::ranking::Ranking;
use skep_ebpf_common::{COLUMNS, NO_ROWS, NO_TASK, RANKS, ROWS_ARE_NEW_S, TaskValue, published};
use skep_ebpf_programs::headers::TCP;

use crate::family::Family;
use crate::maps::{ROWS, TASKS};
use crate::work::Work;

/// Sets `work.row`; `work.published` and `work.hash` are set.
///
/// A TCP connection that is older than a change of the affinity is at a task of the other row. The last two columns are free unless
/// several tasks drain. They get the best tasks of that row, so the packet is passed on to them in the end. UDP does without: a new flow
/// asks all columns, and a packet has no room to note so many nodes.
#[inline(never)]
pub fn choose<A: Family>(work: &mut Work<A>) -> u32 {
    if work.published.flags & published::BOTH_ROWS == 0 {
        return read(work, work.hash);
    }
    let of_client = client_hash(work.published.seed, &work.headers.tuple.source_be.address()) as u32;
    let (own, other) = if work.published.flags & published::BY_CLIENT != 0 {
        (of_client, work.hash)
    } else {
        (work.hash, of_client)
    };
    if work.headers.protocol != TCP {
        return read(work, own);
    }
    read(work, other);
    work.other_row = [work.row[0], work.row[1]];
    read(work, own);
    let [.., fifth, sixth] = &mut work.row;
    if *fifth == NO_TASK {
        [*fifth, *sixth] = work.other_row;
    } else if *sixth == NO_TASK {
        *sixth = work.other_row[0];
    }
    0
}

#[inline(never)]
fn read<A: Family>(work: &mut Work<A>, hash: u32) -> u32 {
    let (base, number) = (work.published.rows_base, hash & work.published.rows_mask);
    if base == NO_ROWS {
        compute(work, number);
        return 0;
    }
    match ROWS.get(base.wrapping_add(number)) {
        Some(row) => work.row = row.tasks,
        None => work.row = [NO_TASK; COLUMNS],
    }
    0
}

/// What the steps of a loop share. The kernel wants it on the stack.
#[repr(C)]
struct Walk {
    ranking: *mut Ranking,
    tasks_base: u32,
}

/// The verifier checks the step of a `bpf_loop` once, however many tasks there are.
#[inline(always)]
fn compute<A: Family>(work: &mut Work<A>, number: u32) {
    let tasks = work.published.tasks;
    work.ranking.begin(work.published.seed, number);
    let mut walk = Walk {
        ranking: &raw mut work.ranking,
        tasks_base: work.published.tasks_base,
    };
    let walk = (&raw mut walk).cast::<c_void>();
    // SAFETY: the steps have the signature that the helper calls, and `walk` outlives them. The helper fails only for more than
    // 2^23 steps, and a list has fewer than 2^16 tasks.
    unsafe {
        bpf_loop(tasks, offer as *mut c_void, walk, 0);
        if tasks > RANKS as u32 {
            bpf_loop(tasks, offer_elsewhere as *mut c_void, walk, 0);
        }
    }
    work.row = work.ranking.row().tasks;
}

extern "C" fn offer(index: u64, walk: &Walk) -> i64 {
    if let Some(task) = TASKS.get(walk.tasks_base.wrapping_add(index as u32)) {
        // SAFETY: this CPU's room, which nothing else uses during the loop.
        unsafe { &mut *walk.ranking }.offer(index as u16, task.into());
    }
    0
}

extern "C" fn offer_elsewhere(index: u64, walk: &Walk) -> i64 {
    if let Some(task) = TASKS.get(walk.tasks_base.wrapping_add(index as u32)) {
        // SAFETY: as in `offer`.
        unsafe { &mut *walk.ranking }.offer_elsewhere(index as u16, task.into());
    }
    0
}

/// The task in a column of the packet's row.
#[inline(always)]
pub fn task<A: Family>(work: &Work<A>, column: usize) -> Option<&'static TaskValue> {
    let index = *work.row.get(column)?;
    if index == NO_TASK || work.published.tasks == 0 {
        return None;
    }
    TASKS.get(work.published.tasks_base.wrapping_add(u32::from(index)))
}

/// Flows may be older than the table.
#[inline(always)]
pub fn rows_are_new<A: Family>(work: &Work<A>) -> bool {
    let changed_s = work.published.changed_s;
    // The clock of packets may be some milliseconds behind user space's.
    changed_s != 0 && work.now_s <= changed_s + ROWS_ARE_NEW_S
}
