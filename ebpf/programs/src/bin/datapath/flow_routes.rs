//! Stores and looks up flow routes (`ebpf/common/src/flow_route.rs`). The agent sends announcements into the node's own veth pair, and they
//! take the same path as the packets of published ports. The receiver stores them without its agent.

use core::ops::ControlFlow::Continue;

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::{Announcement, DropReason, MAX_ANNOUNCEMENTS, MeshHeader, RouteKey, RouteValue};
use skep_ebpf_programs::packet::L3;
use skep_ebpf_programs::parse::Ethernet;

use crate::family::Family;
use crate::global::global;
use crate::loops::repeat;
use crate::maps::{PUBLISHED, ROUTES, mesh_vni, node};
use crate::row;
use crate::send::to_mesh_node;
use crate::skb::Skb;
use crate::verdict::{Code, PASS, drop};
use crate::work::{Work, read_clock};

/// The route of the packet's flow.
#[inline(always)]
pub fn find<A: Family>(work: &mut Work<A>) -> Option<RouteValue> {
    let tuple = &work.headers.tuple;
    work.route.key = RouteKey {
        client: tuple.source_be.address(),
        dialed: tuple.destination_be.address(),
        client_port_be: tuple.source_port_be,
        dialed_port_be: tuple.destination_port_be,
        protocol: work.headers.protocol,
        dedicated: u8::from(work.dedicated != 0),
        pad: 0,
    };
    // SAFETY: the value consists of plain numbers.
    unsafe { ROUTES.get(&work.route.key) }.copied()
}

/// Removes the route that [`find`] returned.
#[inline(always)]
pub fn remove<A: Family>(work: &Work<A>) {
    // Another CPU may have removed the route already.
    ROUTES.remove(&work.route.key).unwrap_or(());
}

/// Handles a frame of announcements from this node's agent.
#[inline(always)]
pub fn from_host(skb: &mut Skb, work: &mut Work<u32>, ethernet: &Ethernet) -> Code {
    match MeshHeader::read(ethernet.destination, ethernet.source) {
        None => drop(DropReason::Malformed),
        Some(header) if header.node == node() => receive(skb, work, node()),
        Some(header) => to_mesh_node(skb, work, mesh_vni(), header.node, header),
    }
}

global! {
    /// Stores a route for each announcement in the frame from the node `sender`.
    pub fn receive(skb, work, sender) = store_all
}

#[inline(always)]
fn store_all<A: Family>(skb: &mut Skb, work: &mut Work<A>, sender: u32) -> Code {
    const SIZE: usize = size_of::<Announcement>();
    read_clock(work);
    let mut failed = 0;
    for index in 0..MAX_ANNOUNCEMENTS {
        // SAFETY: an announcement has no padding, and any bytes are valid.
        let bytes = unsafe { &mut *(&raw mut work.route).cast::<[u8; SIZE]>() };
        if skb.load_into(L3 + index * SIZE, bytes).is_err() {
            break;
        }
        // The remaining announcements may refresh existing routes, which works in a full table.
        failed |= store(work, sender);
    }
    // The stack discards the frame, because its destination MAC address is not local.
    if failed == 0 {
        PASS
    } else {
        drop(DropReason::RouteTableFull)
    }
}

global! {
    /// Stores the announcement in `work.route`. Returns 1 if the table is full.
    fn store(work, sender) = store_one
}

/// Ignores the announcement unless its task serves the port and runs on the sender. So a node cannot attract the flows of other
/// services. If this node's task list is out of date, the sender's next announcement succeeds.
#[inline(always)]
fn store_one<A: Family>(work: &mut Work<A>, sender: u32) -> u32 {
    // SAFETY: the value consists of plain numbers.
    let Some(published) = (unsafe { PUBLISHED.get(work.route.key.port()) }) else {
        return 0;
    };
    work.published = *published;
    let hash = u64::from_be(work.route.task_hash_be);
    bisect(work, hash);
    if !row::task(work, work.task).is_some_and(|task| task.task_hash == hash && task.node == sender) {
        return 0;
    }
    let route = RouteValue {
        node: sender,
        task: work.task,
        announced_s: work.now_s,
    };
    u32::from(
        ROUTES
            .insert(&work.route.key, &route, u64::from(BPF_ANY))
            .is_err(),
    )
}

/// Sets `work.task` to the last task whose hash is at most `hash`, one bit of the index at a time.
#[inline(always)]
fn bisect<A: Family>(work: &mut Work<A>, hash: u64) {
    work.task = 0;
    repeat(u16::BITS, move |bit| {
        let index = work.task | 0x8000_u32.wrapping_shr(bit);
        if row::task(work, index).is_some_and(|task| task.task_hash <= hash) {
            work.task = index;
        }
        Continue(())
    });
}
