//! Runs the task selection of `src/mesh.rs` on the eBPF maps.

use core::ops::ControlFlow::{Break, Continue};

use skep_ebpf_common::rendezvous_hash::Candidate;
use skep_ebpf_common::{PublishedFlags, RouteValue, Row};
use skep_ebpf_programs::headers::TCP;
use skep_ebpf_programs::mesh::flow_search::{self, History};
use skep_ebpf_programs::mesh::{self, Action, Health, Node, Packet, State};

use crate::bounded_loops::repeat;
use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{NODES, mark, node};
use crate::scratch::{NO_PORT, Scratch};
use crate::{backend_row, flow_lookup, flow_routes};

/// The max number of steps that the search for a flow may take to find the next node to visit. Each version
/// of the task list takes five steps. Versions that do not change the flow's row are skipped.
const MAX_STEPS: u32 = 4096;

impl<A: Family> Node for Scratch<A> {
    #[inline(always)]
    fn index(&self) -> u32 {
        node()
    }

    #[inline(always)]
    fn now_s(&self) -> u32 {
        self.packet.now_s
    }

    #[inline(always)]
    fn packet(&self) -> Packet {
        if !self.packet.headers.opens() {
            Packet::Other
        } else if self.packet.headers.protocol == TCP {
            Packet::Syn
        } else {
            Packet::Datagram
        }
    }

    #[inline(always)]
    fn is_entry(&self) -> bool {
        self.mesh.entry == node()
    }

    #[inline(always)]
    fn state(&mut self) -> &mut State {
        &mut self.mesh.state
    }

    #[inline(always)]
    fn health(&self, node: u32) -> Health {
        Health::of(mark(node), self.packet.now_s)
    }

    #[inline(always)]
    fn version(&self) -> u32 {
        self.port.published.version
    }

    #[inline(always)]
    fn row(&self) -> &Row {
        &self.port.row
    }

    #[inline(always)]
    fn task(&self, index: u32) -> Option<Candidate> {
        backend_row::task(&self.port.published, index).map(Candidate::from)
    }

    #[inline(always)]
    fn has_flow(&mut self, task: u32) -> bool {
        flow_lookup::at_task(self, task)
    }

    #[inline(always)]
    fn scan(&mut self) -> bool {
        flow_lookup::at_all_tasks(self)
    }

    #[inline(always)]
    fn can_open(&self) -> bool {
        self.selection.task_port != NO_PORT
    }

    #[inline(always)]
    fn route(&mut self) -> Option<RouteValue> {
        // Ignore a route to a node that has left the swarm.
        flow_routes::find(&mut self.mesh.route.key, &self.packet.headers, &self.port)
            .filter(|route| route.node == node() || self.is_member(route.node))
    }

    #[inline(always)]
    fn remove_route(&mut self) {
        flow_routes::remove(&self.mesh.route.key);
    }

    #[inline(always)]
    fn visit(&mut self) {
        visit(self);
    }

    #[inline(always)]
    fn search(&mut self) {
        search(self);
    }
}

impl<A: Family> History for Scratch<A> {
    #[inline(always)]
    fn has_affinity_changed(&self) -> bool {
        let flags = self.port.published.flags;
        flags.contains(PublishedFlags::AFFINITY_CHANGED)
    }

    #[inline(always)]
    fn is_member(&self, node: u32) -> bool {
        NODES.get_ptr(node).is_some()
    }

    #[inline(always)]
    fn rank(&mut self, version: u32, other: bool) -> bool {
        if !self
            .mesh
            .budget
            .spend(self.port.published.records(), self.packet.now_s)
        {
            return false;
        }
        backend_row::rank(self, version, u32::from(other));
        true
    }

    #[inline(always)]
    fn ranked_node(&self, column: usize) -> u32 {
        self.port.ranking.node(column)
    }

    #[inline(always)]
    fn last_eviction(&mut self, version: u32) -> u32 {
        backend_row::last_eviction(self, version)
    }
}

global! {
    fn visit(scratch) -> u32 = visit_this_node
}

#[inline(always)]
fn visit_this_node<A: Family>(scratch: &mut Scratch<A>) -> u32 {
    scratch.selection.task_port = NO_PORT;
    mesh::visit(scratch);
    0
}

global! {
    fn search(scratch) -> u32 = step_to_next_node
}

#[inline(always)]
fn step_to_next_node<A: Family>(scratch: &mut Scratch<A>) -> u32 {
    let shared = &mut *scratch;
    repeat(MAX_STEPS, move |_| {
        flow_search::step(shared);
        if shared.mesh.state.action == Action::Miss {
            Continue(())
        } else {
            Break(())
        }
    });
    if scratch.mesh.state.action == Action::Miss {
        scratch.mesh.state.action = Action::Throttle;
    }
    0
}
