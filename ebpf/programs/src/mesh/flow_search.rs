//! The entry node's search for a flow that has no route yet. The packet visits each node that was in the
//! flow's row during the last [`skep_ebpf_common::SETTLE_TIME_S`] seconds, and returns to the entry node
//! after each miss.
//!
//! With rendezvous hashing, a service's n-th task enters a given row with a probability of `COLUMNS / n`. If
//! a service grows by a factor of k, the number of nodes to visit is therefore only proportional to log(k).

use skep_ebpf_common::{COLUMNS, is_recent};

use super::node::{Action, Health, Node, Packet, task_in};

/// The values of `Cursor::phase`, in the order of the search.
pub mod phase {
    /// The first live node of the row.
    pub const FIRST: u8 = 0;
    /// The entry node itself. The phases `ROW` to `OTHER_HISTORY` then skip the entry node.
    pub const ENTRY: u8 = 1;
    /// The rest of the row.
    pub const ROW: u8 = 2;
    /// The nodes that used to be in the row, starting with the one that left last.
    pub const HISTORY: u8 = 3;
    /// Like `ROW` and `HISTORY`, but for the row that the flow had before the port's affinity changed.
    pub const OTHER_ROW: u8 = 4;
    pub const OTHER_HISTORY: u8 = 5;
    /// The flow is new. The first node of the row that can accept the flow opens it.
    pub const OPEN: u8 = 6;
    /// Like `OPEN`, but tries the nodes that are unreachable or whose agent is down. Their tasks may be
    /// running, but nobody would report it if one of them failed.
    pub const OPEN_SILENT: u8 = 7;
    /// No node of the row accepted the flow. The row's first node now chooses a task from its own task list,
    /// which may be newer than the entry node's.
    pub const DELEGATE: u8 = 8;
}

/// The initial value of a cursor's column. Advancing it wraps around to column 0.
const START: u8 = u8::MAX;

/// Access to earlier versions of a port's task list.
pub trait History: Node {
    fn has_affinity_changed(&self) -> bool;
    /// Whether the node is still a member of the swarm.
    fn is_member(&self, node: u32) -> bool;
    /// Computes the flow's row for one `version` of the task list. With `other`, uses the row that the
    /// opposite affinity setting would select. Returns `false` if the rate limit is exceeded.
    fn rank(&mut self, version: u32, other: bool) -> bool;
    /// Returns the node in this column of the row that `rank` computed last, or 0 if there is none.
    fn ranked_node(&self, column: usize) -> u32;
    /// Returns the latest version, up to `version`, in which a node may have left the row. This is the
    /// maximum of `Ranking::eviction` over all task records. The last call to `rank` must have been for
    /// `version`.
    fn last_eviction(&mut self, version: u32) -> u32;
}

/// Moves the cursor to its next position. Leaves the action at [`Action::Miss`] if there is no node to visit
/// at that position.
#[inline(always)]
pub fn step<N: History>(node: &mut N) {
    node.state().hop = 1;
    node.state().unsettled = true;
    let phase = node.state().cursor.phase;
    match phase {
        phase::FIRST if node.packet() == Packet::Syn => begin(node, phase::OPEN),
        phase::FIRST => {
            node.state().cursor.phase = phase::ENTRY;
            node.state().action = Action::Visit;
        }
        phase::ENTRY => node.state().cursor.phase = phase::ROW,
        phase::ROW..=phase::OTHER_HISTORY => {
            if step_lookup(node).is_none() {
                throttle(node);
            }
        }
        phase::OPEN..=phase::DELEGATE if node.packet() != Packet::Other => step_open(node),
        phase::OPEN => step_unreachable(node),
        _ => node.state().action = Action::Refuse,
    }
}

/// Advances the search for an existing flow by one position. Returns `None` if the rate limit is exceeded.
#[inline(always)]
fn step_lookup<N: History>(node: &mut N) -> Option<()> {
    let column = next_column(node);
    let cursor = node.state().cursor;
    let age = (node.version() as u16).wrapping_sub(cursor.version);
    let version = node.version().saturating_sub(u32::from(age));
    let other = cursor.phase >= phase::OTHER_ROW;
    if column >= COLUMNS {
        return step_back(node, version, other);
    }
    let target = if cursor.phase == phase::ROW && age == 0 {
        task_in(node, column).map_or(0, |task| task.node)
    } else {
        node.rank(version, other).then_some(())?;
        node.ranked_node(column)
    };
    if target == node.index() || !node.is_member(target) || !node.health(target).responds() {
        return Some(());
    }
    if matches!(cursor.phase, phase::HISTORY | phase::OTHER_HISTORY) {
        // The search goes from newer to older versions. If the node is also in the row at `version + 1`, the
        // packet has visited it already.
        node.rank(version + 1, other).then_some(())?;
        if (0..COLUMNS).any(|column| node.ranked_node(column) == target) {
            return Some(());
        }
    }
    node.state().target = target;
    node.state().action = Action::Forward;
    Some(())
}

/// Moves the cursor back in the history of the task list. Finds the latest change that may have removed a
/// node from the flow's row, and selects the version just before that change. If there is no such recent
/// change, begins the next phase of the search.
#[inline(always)]
fn step_back<N: History>(node: &mut N, version: u32, other: bool) -> Option<()> {
    if !is_recent(node.version(), node.now_s()) {
        begin(node, phase::OPEN);
        return Some(());
    }
    node.rank(version, other).then_some(())?;
    let eviction = node.last_eviction(version);
    if is_recent(eviction, node.now_s()) {
        begin(
            node,
            if other {
                phase::OTHER_HISTORY
            } else {
                phase::HISTORY
            },
        );
        node.state().cursor.version = (eviction - 1) as u16;
    } else if !other && node.has_affinity_changed() {
        begin(node, phase::OTHER_ROW);
        node.state().cursor.version = node.version() as u16;
    } else {
        begin(node, phase::OPEN);
    }
    Some(())
}

#[inline(always)]
fn step_open<N: History>(node: &mut N) {
    let column = next_column(node);
    let phase = node.state().cursor.phase;
    let Some(task) = task_in(node, column).filter(|task| !task.draining) else {
        return begin(node, phase + 1);
    };
    if task.node == node.index() {
        if phase != phase::OPEN_SILENT {
            node.state().action = Action::Visit;
        }
        return;
    }
    let is_eligible = match node.health(task.node) {
        Health::Up | Health::Recovering => phase != phase::OPEN_SILENT,
        Health::Silent | Health::Unreachable => phase != phase::OPEN,
        Health::Gone => false,
    };
    if is_eligible {
        node.state().target = task.node;
        node.state().action = Action::Forward;
    }
}

/// Looks for an existing flow on the row's unreachable nodes. They come last, because the packet may not
/// return from them.
#[inline(always)]
fn step_unreachable<N: History>(node: &mut N) {
    let column = next_column(node);
    let Some(task) = task_in(node, column) else {
        node.state().action = Action::Refuse;
        return;
    };
    if node.health(task.node) == Health::Unreachable {
        node.state().target = task.node;
        node.state().action = Action::Forward;
    }
}

/// Handles a packet whose search exceeded the rate limit. A TCP packet is dropped, because its flow will have
/// a route by the time the client retransmits it. A UDP datagram opens a new flow, because otherwise a flood
/// would block all new UDP flows.
#[inline(always)]
fn throttle<N: History>(node: &mut N) {
    if node.packet() == Packet::Datagram {
        begin(node, phase::OPEN);
    } else {
        node.state().action = Action::Throttle;
    }
}

#[inline(always)]
fn begin<N: History>(node: &mut N, phase: u8) {
    node.state().cursor.phase = phase;
    node.state().cursor.column = START;
}

#[inline(always)]
fn next_column<N: History>(node: &mut N) -> usize {
    let cursor = &mut node.state().cursor;
    cursor.column = cursor.column.wrapping_add(1);
    usize::from(cursor.column)
}

/// A per-CPU rate limit for the ranking of tasks during searches. It is needed because anybody can trigger a
/// search by sending packets of unknown flows.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub struct Budget {
    second: u32,
    spent: u32,
}

impl Budget {
    /// How many task records may be ranked per second. This takes about a fifth of a CPU.
    const RATE: u32 = 20_000_000;

    /// Deducts `records` from the budget for the second `now_s`. Returns `false` if that budget is exhausted.
    #[inline(always)]
    pub fn spend(&mut self, records: u32, now_s: u32) -> bool {
        if self.second != now_s {
            self.second = now_s;
            self.spent = 0;
        }
        if self.spent >= Self::RATE {
            return false;
        }
        self.spent += records;
        true
    }
}
