//! Stores and looks up flow routes, which say on which node a flow is (`ebpf/common/src/flow_route.rs`). An
//! agent announces its flows by sending frames into the node's own veth pair. The frames then take the same
//! path as the packets of published ports. On the receiving node, the eBPF program stores them without help
//! from the agent.

use core::ops::ControlFlow::Continue;

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::{
    Announcement, DropReason, MAX_ANNOUNCEMENTS, MeshHeader, ROUTE_BUCKETS, RouteKey, RouteValue,
};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::packet::L3;
use skep_ebpf_programs::parse::Ethernet;
use skep_ebpf_programs::verdict::Verdict;

use crate::backend_row;
use crate::bounded_loops::repeat;
use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{PUBLISHED, ROUTE_COUNTS, ROUTES, ReadMap, mesh_vni, node, route_quota};
use crate::scratch::{PortScratch, Scratch};
use crate::shared::SharedMap;
use crate::skb::Skb;
use crate::transmit::to_mesh_node;

/// Sets `key` to the packet's flow, and returns its route.
#[inline(always)]
pub fn find<A: Family>(key: &mut RouteKey, headers: &Headers<A>, port: &PortScratch) -> Option<RouteValue> {
    let tuple = &headers.tuple;
    *key = RouteKey {
        client: tuple.source_be.address(),
        dialed: tuple.destination_be.address(),
        client_port_be: tuple.source_port_be,
        dialed_port_be: tuple.destination_port_be,
        protocol: headers.protocol,
        dedicated: u8::from(port.dedicated != 0),
        pad: 0,
    };
    ROUTES.read(&*key).copied()
}

/// Removes the route that [`find`] returned.
#[inline(always)]
pub fn remove(key: &RouteKey) {
    // Another CPU may have removed the route already.
    ROUTES.remove(key).unwrap_or(());
}

/// Handles a frame of announcements from this node's agent.
#[inline(always)]
pub fn from_host(skb: &mut Skb, scratch: &mut Scratch<u32>, ethernet: &Ethernet) -> Verdict {
    match MeshHeader::read(ethernet.destination, ethernet.source) {
        None => Verdict::drop(DropReason::Malformed),
        Some(header) if header.node == node() => receive(skb, scratch, node()),
        Some(header) => to_mesh_node(skb, &mut scratch.network, mesh_vni(), header.node, header),
    }
}

global! {
    /// Stores a route for each announcement in a frame. `sender` is the node that sent the frame.
    pub fn receive(skb, scratch, sender: u32) -> Verdict = store_all
}

#[inline(always)]
fn store_all<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, sender: u32) -> Verdict {
    const SIZE: usize = size_of::<Announcement>();
    scratch.packet.read_clock();
    let mut failed = false;
    for index in 0..MAX_ANNOUNCEMENTS {
        // SAFETY: an announcement has no padding, and any bytes are valid.
        let bytes = unsafe { &mut *(&raw mut scratch.mesh.route).cast::<[u8; SIZE]>() };
        if skb.load_into(L3 + index * SIZE, bytes).is_err() {
            break;
        }
        // Continue even if the table is full. The frame's other announcements may only refresh existing
        // routes, which needs no space.
        failed |= store(scratch, sender);
    }
    // The stack discards the frame, because its destination MAC address is not local.
    if failed {
        Verdict::drop(DropReason::RouteTableFull)
    } else {
        Verdict::PASS
    }
}

global! {
    /// Stores the announcement in `scratch.mesh.route`. Returns whether the table or the sender's quota is full.
    fn store(scratch, sender: u32) -> bool = store_one
}

/// Stores one announcement, but only if its task serves the port and runs on the sending node. This stops a
/// node from attracting the flows of other services. If this node does not know the task yet, the
/// announcement is ignored, and the route is stored when the sender repeats it.
#[inline(always)]
fn store_one<A: Family>(scratch: &mut Scratch<A>, sender: u32) -> bool {
    let Some(published) = PUBLISHED.read(scratch.mesh.route.key.port()) else {
        return false;
    };
    scratch.port.published = *published;
    let hash = u64::from_be(scratch.mesh.route.task_hash_be);
    bisect(scratch, hash);
    if !backend_row::task(&scratch.port.published, scratch.selection.task)
        .is_some_and(|task| task.task_hash == hash && task.node == sender)
    {
        return false;
    }
    let is_known = ROUTES
        .read(&scratch.mesh.route.key)
        .is_some_and(|route| route.node == sender);
    if !is_known && !charge(sender) {
        return true;
    }
    let route = RouteValue {
        node: sender,
        task: scratch.selection.task,
        announced_s: scratch.packet.now_s,
    };
    ROUTES
        .insert(&scratch.mesh.route.key, &route, u64::from(BPF_ANY))
        .is_err()
}

/// Counts a new route against the sender's quota, so that one node cannot fill the table. Returns false if
/// the quota is used up.
#[inline(always)]
fn charge(sender: u32) -> bool {
    let Some(count) = ROUTE_COUNTS.shared(sender % ROUTE_BUCKETS) else {
        return false;
    };
    let routes = count.get();
    if routes >= route_quota() {
        return false;
    }
    // User space corrects a lost update.
    count.set(routes + 1);
    true
}

/// Sets `scratch.selection.task` to the last task whose hash is at most `hash`. This is a binary search that
/// determines one bit of the index per step.
#[inline(always)]
fn bisect<A: Family>(scratch: &mut Scratch<A>, hash: u64) {
    scratch.selection.task = 0;
    repeat(u16::BITS, move |bit| {
        let index = scratch.selection.task | 0x8000_u32.wrapping_shr(bit);
        if backend_row::task(&scratch.port.published, index).is_some_and(|task| task.task_hash <= hash) {
            scratch.selection.task = index;
        }
        Continue(())
    });
}
