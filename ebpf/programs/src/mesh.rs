//! Chooses the task for a packet to a published port. `bin/datapath/task_selection.rs` implements [`Node`]
//! with the eBPF maps.
//!
//! A flow's *row* is its ranked list of tasks. The entry node sends the packet to the node of the first task
//! in the row. That node either has the flow, or knows which node has it ([`skep_ebpf_common::RouteKey`]), or
//! treats the flow as new. So a packet takes one or two hops.
//!
//! When a port's tasks change, the new flow routes arrive a moment later. A port is therefore *unsettled* for
//! a while after each change. During that time, a node that does not know a flow returns the packet to the
//! entry node, which runs the [`flow_search`].

pub mod flow_search;
mod node;

use skep_ebpf_common::{COLUMNS, Cursor, is_recent};

use self::flow_search::phase;
use self::node::task_in;
pub use self::node::{Action, Health, Node, Packet, State};

/// The max number of hops that a packet may take after leaving its entry node. The first hop leads to the
/// first node in the flow's row (its ranked list of tasks). If that node has a newer task list and so
/// computes a different row, a second hop leads to the first node in that row. The last hop follows a flow
/// route.
pub const MAX_HOPS: u8 = 3;
/// How many times the entry node may look for one packet's flow among its own tasks: once in each of the
/// search phases `FIRST`, `ENTRY`, `OPEN` and `DELEGATE`.
const MAX_LOCAL_VISITS: usize = 4;

/// Initializes the state for a packet that comes straight from its client.
#[inline(always)]
pub fn enter<N: Node>(node: &mut N) {
    *node.state() = State {
        target: 0,
        cursor: Cursor {
            version: node.version() as u16,
            phase: phase::FIRST,
            column: 0,
        },
        action: Action::Refuse,
        hop: 1,
        unsettled: is_recent(node.version(), node.now_s()),
    };
    for column in 0..COLUMNS {
        let Some(task) = task_in(node, column) else { return };
        node.state().cursor.column = column as u8;
        if task.node == node.index() {
            node.state().action = Action::Visit;
            return;
        }
        let health = node.health(task.node);
        if health == Health::Gone {
            continue;
        }
        if health != Health::Up {
            node.state().unsettled = true;
        }
        if health == Health::Unreachable {
            // The search returns to this node if the row has no other.
            node.state().action = Action::Miss;
            continue;
        }
        let is_avoided = (task.draining || health == Health::Silent) && node.packet() == Packet::Syn;
        node.state().target = task.node;
        node.state().action = if is_avoided { Action::Miss } else { Action::Forward };
        return;
    }
    // All nodes in the flow's row are dead or unreachable. A search may still find the flow.
    node.state().action = Action::Miss;
}

/// Decides what this node does with the packet, and sets the action. The initial state comes from [`enter`],
/// or from the mesh header if another node has sent the packet.
#[inline(always)]
pub fn decide<N: Node>(node: &mut N) {
    for _ in 0..MAX_LOCAL_VISITS {
        if node.state().action == Action::Miss && node.is_entry() {
            node.search();
        }
        if node.state().action != Action::Visit {
            return;
        }
        node.visit();
    }
}

/// Looks for the flow on this node, and sets the action.
#[inline(always)]
pub fn visit<N: Node>(node: &mut N) {
    if is_recent(node.version(), node.now_s()) {
        node.state().unsettled = true;
    }
    node.state().action = match own_task(node) {
        Some(task) if node.has_flow(task) => Action::Deliver,
        _ => find_displaced(node),
    };
}

/// Continues the lookup when this node's task in the row does not have the flow.
#[inline(always)]
fn find_displaced<N: Node>(node: &mut N) -> Action {
    if let Some(route) = node.route() {
        if route.node == node.index() {
            let is_local = node.task(route.task).is_some_and(|task| task.node == route.node);
            if (is_local && node.has_flow(route.task)) || node.scan() {
                return Action::Deliver;
            }
        } else if node.state().cursor.phase >= phase::OPEN && node.packet() != Packet::Other {
            // The search has ended without finding the flow on any node, so the route is stale. For a packet
            // that cannot open a flow, the search continues on the unreachable nodes in this phase.
            node.remove_route();
        } else if redirect(node, route.node) {
            return Action::Forward;
        }
    }
    if node.state().hop > 1 || !is_expected(node) {
        node.state().unsettled = true;
    }
    let is_syn = node.packet() == Packet::Syn;
    let needs_scan = if is_syn {
        !node.can_open()
    } else {
        node.state().unsettled
    };
    if needs_scan && node.scan() {
        return Action::Deliver;
    }
    handle_unknown(node)
}

/// Handles a flow that is not on this node, and for which this node has no route.
///
/// A new flow is opened only on the node that the entry node chose, except in the search phase `DELEGATE`.
/// The entry node's search therefore covers every node on which the flow may be, even while the nodes have
/// different versions of the task list.
#[inline(always)]
fn handle_unknown<N: Node>(node: &mut N) -> Action {
    let phase = node.state().cursor.phase;
    let is_first = phase == phase::FIRST && node.state().hop == 1;
    let is_conclusive = is_first && !node.state().unsettled;
    let is_new = match node.packet() {
        Packet::Syn => is_first || phase >= phase::OPEN,
        Packet::Datagram => is_conclusive || phase >= phase::OPEN,
        // A node other than the entry node can refuse the packet without a search. The entry node would have
        // set `unsettled` if its task list had changed recently, or if it had seen this node down and sent
        // new flows elsewhere. The entry node does not check its own health in this way, so it always
        // searches.
        Packet::Other if is_conclusive && !node.is_entry() => return Action::Refuse,
        Packet::Other => false,
    };
    if is_new && node.can_open() {
        return Action::Open;
    }
    // The entry node's task list may be out of date, so redirect the packet to the node that is first in the
    // row according to this node's list. The phase `DELEGATE` opens new flows on that node, so the later
    // packets of those flows must be sent there too. The rows also differ if the entry node ranks the nodes
    // that it cannot reach last. It may then be first itself, so the phase `ROW` redirects as well.
    let tries_own_row = phase == phase::DELEGATE
        || (is_first && !is_new)
        || (phase == phase::ROW && node.packet() == Packet::Other);
    if tries_own_row && node.state().hop == 1 && !is_expected(node) && redirect_to_first(node) {
        return Action::Forward;
    }
    if phase != phase::DELEGATE {
        return Action::Miss;
    }
    match own_task(node).and_then(|task| node.task(task)) {
        Some(task) if !task.draining => Action::Collision,
        _ => Action::Refuse,
    }
}

/// Whether this node has the same position (column) in the flow's row as the entry node computed for it.
#[inline(always)]
fn is_expected<N: Node>(node: &mut N) -> bool {
    let column = usize::from(node.state().cursor.column);
    task_in(node, column).is_some_and(|task| task.node == node.index())
}

/// Redirects the packet to the first live node of the row, unless that is this node.
#[inline(always)]
fn redirect_to_first<N: Node>(node: &mut N) -> bool {
    for column in 0..COLUMNS {
        match task_in(node, column) {
            Some(task) if task.node != node.index() => {
                if node.health(task.node).responds() && redirect(node, task.node) {
                    return true;
                }
            }
            _ => break,
        }
    }
    false
}

#[inline(always)]
fn redirect<N: Node>(node: &mut N, target: u32) -> bool {
    if node.state().hop >= MAX_HOPS || node.health(target) == Health::Gone {
        return false;
    }
    node.state().hop += 1;
    node.state().target = target;
    true
}

/// Returns the index of the task in the flow's row that runs on this node, if any.
#[inline(always)]
fn own_task<N: Node>(node: &N) -> Option<u32> {
    for index in &node.row().tasks {
        let index = u32::from(*index);
        if node.task(index)?.node == node.index() {
            return Some(index);
        }
    }
    None
}
