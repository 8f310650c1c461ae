//! Finds a TCP connection whose task is no longer in the connection's row. New tasks push a task out of a row: when a service grows a
//! lot, or when a connection began at a low rank because the nodes' tables differed for a moment.
//!
//! Only packets that the row does not explain come here. The node looks at all of its own tasks. If the row names no further node, the
//! packet goes to another node with a task, as long as the packet has room to note the nodes that it has visited.

use core::ffi::c_void;

use aya_ebpf::helpers::bpf_loop;
use skep_ebpf_common::{ASKED, NO_TASK, RANKS};
use skep_ebpf_programs::headers::TCP;
use skep_ebpf_programs::mesh::{Known, MAX_HOPS, Ranks};

use crate::family::Family;
use crate::ranks::{DELIVER, NOBODY, PASS_ON, View};
use crate::work::Work;

/// The most tasks that are searched. Anybody can send packets of unknown connections, so their cost needs a limit.
const MOST_TASKS: u32 = 256;
/// The column of the row that holds the task that the search looks at, and its result.
const COLUMN: usize = 0;

/// The context of `bpf_loop`. The kernel wants this struct on the stack.
#[repr(C)]
struct Walk<A> {
    work: *mut Work<A>,
}

/// Whether [`search`] may find a better decision than `work.decision`.
#[inline(always)]
pub fn is_due<A: Family>(work: &Work<A>) -> bool {
    matches!(work.decision.kind, PASS_ON | NOBODY)
        && work.headers.protocol == TCP
        && !work.headers.opens()
        && (RANKS as u32 + 1..=MOST_TASKS).contains(&work.published.tasks)
}

/// Changes `work.decision`, and the row that the decision refers to.
#[inline(never)]
pub fn search<A: Family>(work: &mut Work<A>) -> u32 {
    work.onward = work
        .row
        .get(work.decision.column as usize)
        .map_or(NO_TASK, |task| *task);
    let tasks = work.published.tasks;
    let mut walk = Walk { work };
    // SAFETY: the step has the signature that the helper calls, and `walk` outlives the loop. The helper fails only for more than 2^23
    // steps.
    unsafe { bpf_loop(tasks, look_at::<A> as *mut c_void, (&raw mut walk).cast(), 0) };
    if work.decision.kind == PASS_ON {
        work.row[COLUMN] = work.onward;
    }
    work.decision.column = COLUMN as u32;
    0
}

/// Looks at the task with this index. Returns 1 to end the loop.
extern "C" fn look_at<A: Family>(index: u64, walk: &Walk<A>) -> i64 {
    // SAFETY: this CPU's room, which nothing else uses during the loop.
    let work = unsafe { &mut *walk.work };
    work.row[COLUMN] = index as u16;
    let may_go_on =
        work.decision.kind == NOBODY && work.hop < u32::from(MAX_HOPS) && work.asked[ASKED - 1] == 0;
    let mut view = View::of(work);
    let Some(rank) = view.rank(COLUMN) else { return 0 };
    if rank.local {
        if view.known(COLUMN) != Known::Yes {
            return 0;
        }
        work.decision.kind = DELIVER;
        return 1;
    }
    if may_go_on && view.alive(COLUMN) && !view.asked(COLUMN) {
        work.decision.kind = PASS_ON;
        work.onward = work.row[COLUMN];
    }
    0
}
