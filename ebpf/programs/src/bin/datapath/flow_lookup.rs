//! Checks whether one of this node's tasks has the flow of a packet to a published port. For a new flow, also
//! chooses a substitute client port if the client's real port is taken.

use core::ops::ControlFlow::{Break, Continue};

use skep_ebpf_common::flow_state::belongs_to_closed;
use skep_ebpf_common::hash::SNAT_PORTS;
use skep_ebpf_common::{FLOW_MESH, TaskFlags};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::mesh::State;

use crate::bounded_loops::repeat;
use crate::family::Family;
use crate::flow::Flow;
use crate::global_functions::global;
use crate::maps::node;
use crate::scratch::{NO_PORT, Scratch};
use crate::shared::field;
use crate::{backend_row, flows};

global! {
    /// Whether the local task at `index` has the packet's flow. Also selects that task, by setting
    /// `scratch.selection.task` and `scratch.selection.task_port`. A task without the flow is selected only
    /// if it can accept a new flow and no task has been selected yet.
    pub fn at_task(scratch, index: u32) -> bool = find_and_select
}

#[inline(always)]
fn find_and_select<A: Family>(scratch: &mut Scratch<A>, index: u32) -> bool {
    let Some(task) = backend_row::task(&scratch.port.published, index) else {
        return false;
    };
    let is_found = find_flow(scratch, A::of(&task.address));
    if is_found || (scratch.selection.task_port == NO_PORT && !task.flags.contains(TaskFlags::DRAINING)) {
        scratch.selection.task = index;
        scratch.selection.task_port = scratch.selection.checked_port;
    }
    is_found
}

/// Calls [`at_task`] for each local task. Returns whether a task has the flow.
#[inline(always)]
pub fn at_all_tasks<A: Family>(scratch: &mut Scratch<A>) -> bool {
    scratch.selection.found = 0;
    let shared = &mut *scratch;
    repeat(shared.port.published.tasks, move |index| {
        if backend_row::task(&shared.port.published, index).is_some_and(|task| task.node == node()) {
            shared.selection.found = u32::from(at_task(shared, index));
        }
        if shared.selection.found == 0 {
            Continue(())
        } else {
            Break(())
        }
    });
    scratch.selection.found != 0
}

/// Whether the task has the packet's flow. Tries the client's own port, and then the substitute (SNAT) ports.
///
/// Sets `scratch.selection.checked_port` to the client port of the flow or, if there is no flow, to a port
/// that a new flow can use. An unused port is preferred to the port of a closed flow, whose socket may be in
/// TIME_WAIT.
#[inline(always)]
fn find_flow<A: Family>(scratch: &mut Scratch<A>, task_be: A) -> bool {
    let opens = scratch.packet.headers.opens();
    scratch.selection.checked_port = NO_PORT;
    let mut closed_port = NO_PORT;
    for number in 0..SNAT_PORTS + 1 {
        if scratch.selection.checked_port != NO_PORT && flows::have_own_ports() {
            return false;
        }
        // A copy of the tuple would take too much stack.
        let tuple = &scratch.packet.headers.tuple;
        let port_be = flows::candidate_port_be(tuple, number);
        flows::set_task_key(
            &mut scratch.packet,
            &scratch.network,
            &scratch.port.published,
            port_be,
            task_be,
        );
        let Some(flows::Found { flow, .. }) = flows::find(&scratch.packet.key, FLOW_MESH) else {
            if scratch.selection.checked_port == NO_PORT {
                scratch.selection.checked_port = u32::from(port_be);
            }
            continue;
        };
        let tuple = &scratch.packet.headers.tuple;
        let own_port_be = flow.client_port(port_be);
        let is_same_flow = flow.dialed::<A>() == tuple.destination_be
            && field!(flow.dialed_port_be).get() == tuple.destination_port_be
            && own_port_be == tuple.source_port_be;
        if !is_same_flow {
            if closed_port == NO_PORT && flow.is_closed() {
                closed_port = u32::from(port_be);
            }
            continue;
        }
        scratch.selection.checked_port = u32::from(port_be);
        if !flow.is_closed() || !opens && belongs_to_flow(&scratch.mesh.state, &scratch.packet.headers, flow)
        {
            return true;
        }
        if !opens {
            // The packet belongs to a newer connection with the same tuple, so remove the closed flow.
            // `belongs_to_flow` tells the two connections apart only for a while after a change of the task
            // list. After that, the closed flow would capture the newer connection's packets.
            flows::remove_closed(&scratch.packet.key);
        }
        return false;
    }
    if scratch.selection.checked_port == NO_PORT {
        scratch.selection.checked_port = closed_port;
    }
    false
}

/// Whether the packet belongs to this closed flow. Normally it does. Shortly after a change of the task list,
/// however, the client may have reused its port for a newer connection to another task. The packet's
/// sequence and acknowledgement numbers then decide.
#[inline(always)]
fn belongs_to_flow<A: Family>(state: &State, headers: &Headers<A>, flow: &Flow) -> bool {
    !state.unsettled || belongs_to_closed(&flow.state(), headers.sequence, headers.acknowledged)
}
