//! Looks up the facts that `src/mesh.rs` needs to choose a task: which tasks are on live nodes, and which task already has the
//! connection. Also chooses a substitute client port if the client's real port is taken.

use skep_ebpf_common::hash::{STAND_IN_PORTS, fingerprint, stand_in_port};
use skep_ebpf_common::state::{is_over, still_hears};
use skep_ebpf_common::{
    FLOW_ELSEWHERE, FLOW_MESH, FlowValue, MARK_GONE, MARK_SILENT, MESH_ASK, MESH_AVOIDED, MESH_SETTLE,
    TASK_DRAINING, TaskValue,
};
use skep_ebpf_programs::headers::TCP;
use skep_ebpf_programs::mesh::{Choice, Known, Opening, Rank, Ranks, Tally, choose, second_choice};

use crate::family::Family;
use crate::flows;
use crate::global::global;
use crate::maps::{mark, node};
use crate::row::{rows_are_new, task};
use crate::work::{Decision, NO_COLUMN, NO_PORT, Work};

/// The row of the packet in `work`.
pub struct View<'a, A> {
    work: &'a mut Work<A>,
    me: u32,
}

impl<'a, A: Family> View<'a, A> {
    #[inline(always)]
    pub fn of(work: &'a mut Work<A>) -> Self {
        View { work, me: node() }
    }

    #[inline(always)]
    fn task(&self, column: usize) -> Option<&'static TaskValue> {
        task(self.work, column)
    }
}

impl<A: Family> Ranks for View<'_, A> {
    #[inline(always)]
    fn rank(&mut self, column: usize) -> Option<Rank> {
        let task = self.task(column)?;
        Some(Rank {
            local: task.node == self.me,
            draining: task.flags & TASK_DRAINING != 0,
        })
    }

    #[inline(always)]
    fn alive(&mut self, column: usize) -> bool {
        let Some(task) = self.task(column) else {
            return false;
        };
        let mark = mark(task.node);
        let is_avoided = mark != 0 && (mark <= MARK_SILENT || self.work.now_s < mark);
        // The node that is asked last is the one that gets the packet, if any does.
        self.work.next_avoided = if is_avoided { MESH_AVOIDED } else { 0 };
        match mark {
            MARK_GONE => false,
            // A datagram may be of a flow that is not new.
            MARK_SILENT => self.work.headers.protocol != TCP || !self.work.headers.opens(),
            _ => true,
        }
    }

    #[inline(always)]
    fn asked(&mut self, column: usize) -> bool {
        let Some(task) = self.task(column) else {
            return false;
        };
        let fingerprint = fingerprint(task.node, self.work.hash);
        (self.work.entry_asked != 0 && task.node == self.work.entry) || self.work.asked.contains(&fingerprint)
    }

    #[inline(always)]
    fn tally(&mut self) -> &mut Tally {
        &mut self.work.tally
    }

    #[inline(always)]
    fn known(&mut self, column: usize) -> Known {
        match seek(self.work, column as u32) {
            KNOWN_YES => Known::Yes,
            KNOWN_OCCUPIED => Known::Occupied,
            KNOWN_ELSEWHERE => Known::Elsewhere,
            _ => Known::No,
        }
    }
}

/// Results of [`seek`]: see [`Known`].
const KNOWN_NO: u32 = 0;
const KNOWN_YES: u32 = 1;
const KNOWN_OCCUPIED: u32 = 2;
const KNOWN_ELSEWHERE: u32 = 3;

global! {
    /// Looks for the packet's flow at the task in a column, and sets that column of `work.ports`. Returns a `KNOWN_` value.
    fn seek(work, column) = seek_in_column
}

#[inline(always)]
fn seek_in_column<A: Family>(work: &mut Work<A>, column: u32) -> u32 {
    let Some(task) = task(work, column as usize) else {
        return KNOWN_NO;
    };
    let known = seek_at_task(work, A::of(&task.address));
    if let Some(port) = work.ports.get_mut(column as usize) {
        *port = work.port;
    }
    known
}

/// Looks for the packet's flow at a task, under the client's own port and then under those that may stand for it. Without
/// it, notes the first of them that no other flow has, or at least none that goes on: while one that is over is remembered
/// the task may wait for its last packets, and would take the first of another flow for one of them.
#[inline(always)]
fn seek_at_task<A: Family>(work: &mut Work<A>, task_be: A) -> u32 {
    let opens = work.headers.opens();
    let tuple = work.headers.tuple;
    work.port = NO_PORT;
    let mut over = NO_PORT;
    for number in 0..STAND_IN_PORTS + 1 {
        if work.port != NO_PORT && flows::have_own_ports() != 0 {
            return KNOWN_NO;
        }
        let port_be = if number == 0 {
            tuple.source_port_be
        } else {
            stand_in_port(
                tuple.source_port_be,
                tuple.destination_be.digest_be(),
                tuple.destination_port_be,
                number - 1,
            )
        };
        flows::set_task_key(work, port_be, task_be);
        let Some(found) = flows::find(work, FLOW_MESH) else {
            if work.port == NO_PORT {
                work.port = u32::from(port_be);
            }
            continue;
        };
        let own_port_be = flows::client_port(found.value, port_be);
        let same = A::of(&found.value.dialed) == tuple.destination_be
            && found.value.dialed_port_be == tuple.destination_port_be
            && own_port_be == tuple.source_port_be;
        if !same {
            if over == NO_PORT && is_over(found.value) {
                over = u32::from(port_be);
            }
            continue;
        }
        work.port = u32::from(port_be);
        if found.value.flags & FLOW_ELSEWHERE != 0 {
            if work.quest != MESH_SETTLE {
                return KNOWN_ELSEWHERE;
            }
        } else if !is_over(found.value) || !opens && is_its_own(work, found.value) {
            return KNOWN_YES;
        } else if !opens {
            // The new connection goes on elsewhere, also when this node is avoided no more.
            flows::forget(&work.key);
        }
        return KNOWN_NO;
    }
    if work.port == NO_PORT {
        work.port = over;
        if over == NO_PORT && opens {
            return KNOWN_OCCUPIED;
        }
    }
    KNOWN_NO
}

/// Whether a packet that opens nothing belongs to a flow that is over here. The task waits for the last acknowledgement.
#[inline(always)]
fn is_its_own<A: Family>(work: &Work<A>, flow: &FlowValue) -> bool {
    work.avoided == 0 || still_hears(flow, work.headers.acknowledged)
}

/// Writes `work.decision`. A function of its own whose result passes through memory: the verifier forgets there which of many
/// ways led to it, and walks through what follows once instead of once for each.
#[inline(never)]
pub fn decide<A: Family>(work: &mut Work<A>) -> u32 {
    let opens = work.headers.opens();
    let tcp = work.headers.protocol == TCP;
    let opening = if !opens {
        Opening::No
    } else if !tcp && work.quest != MESH_SETTLE && (work.quest == MESH_ASK || rows_are_new(work)) {
        Opening::Asking
    } else {
        Opening::Yes
    };
    let hop = work.hop as u8;
    let choice = choose(&mut View::of(work), hop, opening);
    let (kind, column, here) = match choice {
        Choice::Deliver(column) => (DELIVER, column, None),
        Choice::Open(column) => (OPEN, column, None),
        Choice::Forward(column) => (FORWARD, column, None),
        Choice::PassOn(column) => (PASS_ON, column, None),
        Choice::Ask(column, here) => (ASK, column, here),
        Choice::Settle(column) => (SETTLE, column, None),
        Choice::Nobody => (NOBODY, 0, None),
        Choice::Collision => (COLLISION, 0, None),
    };
    work.decision = Decision {
        kind,
        column: column as u32,
        here: here.map_or(NO_COLUMN, |here| here as u32),
    };
    0
}

/// Changes `work.decision` if a task on a node whose agent is away can take the connection that nobody else can. A function of its
/// own: the stack of [`decide`] is full.
#[inline(never)]
pub fn decide_again<A: Family>(work: &mut Work<A>) -> u32 {
    let (hop, opens) = (work.hop as u8, work.headers.opens());
    if !opens {
        return 0;
    }
    let is_silent = |view: &View<'_, A>, column| {
        view.task(column)
            .is_some_and(|task| mark(task.node) == MARK_SILENT)
    };
    if let Some(column) = second_choice(&mut View::of(work), hop, is_silent) {
        work.decision.kind = PASS_ON;
        work.decision.column = column as u32;
    }
    0
}

/// `Decision::kind`: see [`Choice`].
pub const DELIVER: u32 = 0;
pub const OPEN: u32 = 1;
pub const FORWARD: u32 = 2;
pub const PASS_ON: u32 = 3;
pub const ASK: u32 = 4;
pub const SETTLE: u32 = 5;
pub const NOBODY: u32 = 6;
pub const COLLISION: u32 = 7;
