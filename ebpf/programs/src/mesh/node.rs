//! The inputs and the state of the task selection for one packet.

use skep_ebpf_common::rendezvous_hash::{Candidate, column_of};
use skep_ebpf_common::{Cursor, MARK_GONE, MARK_SILENT, MARK_UNREACHABLE, RouteValue, Row};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Packet {
    /// Opens a TCP connection.
    Syn,
    /// May belong to a new or to an existing UDP flow.
    Datagram,
    /// Belongs to an existing flow.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Up,
    /// The node or its agent was down recently, so new flows went to other nodes.
    Recovering,
    /// The node's agent is down, but its kernel still forwards.
    Silent,
    /// The node is probably dead, but a firewall may drop only the probes.
    Unreachable,
    Gone,
}

impl Health {
    /// Converts a node's value in `NODE_LIVENESS` to its status. `mark` is 0 if the node has no entry.
    #[inline(always)]
    pub const fn of(mark: u32, now_s: u32) -> Self {
        match mark {
            MARK_GONE => Self::Gone,
            MARK_SILENT => Self::Silent,
            MARK_UNREACHABLE => Self::Unreachable,
            recovered_s if now_s < recovered_s => Self::Recovering,
            _ => Self::Up,
        }
    }

    /// Whether the node can be expected to return a packet of a flow that it does not have.
    #[inline(always)]
    pub const fn responds(self) -> bool {
        !matches!(self, Self::Unreachable | Self::Gone)
    }
}

/// The next step for a packet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum Action {
    /// Look for the flow on this node. This is an intermediate step: `mesh::decide` never ends with it.
    #[default]
    Visit,
    /// Deliver the packet to the task that [`Node::has_flow`] found.
    Deliver,
    /// Open a new flow, at the first local task that was checked and can accept it. See [`Node::can_open`].
    Open,
    /// Forward the packet to [`State::target`].
    Forward,
    /// Return the packet to the entry node.
    Miss,
    /// No task has the flow or can open it.
    Refuse,
    /// The flow cannot be opened, because every available task already has another flow with the same
    /// addresses and ports.
    Collision,
    /// Drop the packet, because the search has exceeded its rate limit.
    Throttle,
}

/// The state of the task selection for one packet. In the kernel it is stored in a map, so that the verifier
/// does not track its contents.
#[derive(Debug, Clone, Copy, Default)]
#[repr(C)]
pub struct State {
    pub target: u32,
    pub cursor: Cursor,
    pub action: Action,
    pub hop: u8,
    pub unsettled: bool,
}

/// Access to one node's tables while it handles one packet. Tasks are identified by their index in the
/// published port's task list.
pub trait Node {
    fn index(&self) -> u32;
    fn now_s(&self) -> u32;
    fn packet(&self) -> Packet;
    fn is_entry(&self) -> bool;
    fn state(&mut self) -> &mut State;
    fn health(&self, node: u32) -> Health;

    /// The current version of the port's task list.
    fn version(&self) -> u32;
    /// The flow's row in the current version.
    fn row(&self) -> &Row;
    /// Returns the task at `index` in the current task list.
    fn task(&self, index: u32) -> Option<Candidate>;

    /// Whether this local task has the flow.
    fn has_flow(&mut self, task: u32) -> bool;
    /// Calls [`Node::has_flow`] for all local tasks, until one has the flow.
    fn scan(&mut self) -> bool;
    /// Whether one of the tasks that [`Node::has_flow`] has checked so far can accept a new flow and is not
    /// draining. The first such task gets the flow.
    fn can_open(&self) -> bool;

    fn route(&mut self) -> Option<RouteValue>;
    /// Removes the route that [`Node::route`] returned.
    fn remove_route(&mut self);

    /// Calls `mesh::visit`. This is a trait method so that the eBPF program can put the call into a separate
    /// function.
    fn visit(&mut self);
    /// Calls `flow_search::step` while the action is [`Action::Miss`].
    fn search(&mut self);
}

/// Returns the task at one position (column) of the flow's current row.
#[inline(always)]
pub fn task_in<N: Node>(node: &N, column: usize) -> Option<Candidate> {
    node.task(u32::from(*column_of(&node.row().tasks, column)?))
}
