//! The routing mesh: translates packets for published ports, delivers them to a task, and returns the replies to the client. A reply
//! leaves through the node that holds the ingress address, or the node that the client contacted. In mode `dsr`, the reply leaves
//! directly from the task's node. `src/mesh.rs` chooses the task.

use skep_ebpf_common::hash::flow_hash;
use skep_ebpf_common::{
    Address, DropReason, FLOW_DSR, FLOW_INGRESS, FLOW_MESH, GATEWAY_MAC, HOLDER_IS_OLD_S, MESH_DEDICATED,
    MESH_FORWARD, MESH_INGRESS, MESH_MISS, MESH_UNSETTLED, MeshHeader, ORIGIN_HOST, ORIGIN_UPLINK,
    OWN_MULTIHOMED, PublishedKey, published,
};
use skep_ebpf_programs::headers::{TCP, Tuple};
use skep_ebpf_programs::mesh::{Action, decide, enter};

use crate::family::Family;
use crate::global::global;
use crate::headers::translate;
use crate::maps::{
    ENDPOINTS, HOLDERS, NETWORKS, OWN_ADDRESSES, PUBLISHED, host_ifindex, host_mac, is_marked, mesh_vni,
    mesh_vni_forwarded, node,
};
use crate::send::{
    endpoint_key, is_too_big, mesh_remote_of, out_of, route, set_macs, to_local, to_neighbour, to_remote_node,
};
use crate::skb::Skb;
use crate::verdict::{Code, TOO_BIG, UNDECIDED, drop, refuse};
use crate::work::{BACK_MESH, Work, read_clock};
use crate::{flood, flows, link_layer, row};

/// Finds the published port the packet is for, and hashes its flow. `false`: not published.
#[inline(always)]
pub fn look_up<A: Family>(work: &mut Work<A>) -> bool {
    let tuple = work.headers.tuple;
    let key = PublishedKey {
        address: if work.dedicated != 0 {
            tuple.destination_be.address()
        } else {
            Address::default()
        },
        protocol: u16::from(work.headers.protocol) | A::PUBLISHED,
        port_be: tuple.destination_port_be,
    };
    // SAFETY, here and below: plain numbers that user space replaces as a whole.
    let Some(published) = (unsafe { PUBLISHED.get(key) }) else {
        return false;
    };
    work.published = *published;
    work.network = published.network;
    // A node without a task of it does not know the ingress network: then what fits to the task's node is the limit.
    work.mtu = unsafe { NETWORKS.get(work.network | A::SIDE) }.map_or(u32::MAX, |n| n.mtu);
    let client = tuple.source_be.address();
    let hash = flow_hash(
        work.published.seed,
        &client,
        tuple.source_port_be,
        tuple.destination_port_be,
        work.headers.protocol,
    );
    work.hash = hash as u32;
    true
}

/// What a flow of the packet is at a task that sees the client with this port; flags, origin and return node are the caller's.
#[inline(always)]
fn set_value<A: Family>(work: &mut Work<A>, client_port_be: u16, task: Address) {
    let tuple = work.headers.tuple;
    work.value.dialed = tuple.destination_be.address();
    work.value.dialed_port_be = tuple.destination_port_be;
    work.value.task = task;
    work.value.task_port_be = work.published.target_port_be;
    work.value.client_port_be = if client_port_be == tuple.source_port_be {
        0
    } else {
        tuple.source_port_be
    };
}

global! {
    /// Handles a client's packet after [`look_up`]. Requires `entry`, `origin` and `back`, and `mesh` for a packet from another node.
    pub fn forward(skb, work) = decide_and_carry_out
}

#[inline(always)]
fn decide_and_carry_out<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    read_clock(work);
    row::choose(work);
    if work.back != BACK_MESH {
        enter(work);
    }
    decide(work);
    carry_out(skb, work)
}

/// A separate function, so that its stack is not in use while [`decide`] runs.
#[inline(never)]
fn carry_out<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    match work.mesh.action {
        Action::Deliver | Action::Open => deliver(skb, work),
        Action::Forward | Action::Miss => send_on(skb, work),
        Action::Refuse => no_task(work),
        Action::Collision => refuse(DropReason::FlowCollision),
        Action::Throttle | Action::Visit => drop(DropReason::SearchLimit),
    }
}

#[inline(always)]
fn no_task<A: Family>(work: &Work<A>) -> Code {
    if !work.headers.opens() {
        return refuse(DropReason::UnknownFlow);
    }
    if work.back == BACK_MESH && work.headers.protocol == TCP && work.published.tasks != 0 {
        // The nodes' task lists differ for a moment. The client retransmits its SYN.
        return drop(DropReason::NoBackend);
    }
    refuse(DropReason::NoBackend)
}

/// Sends the packet to the chosen node, or back to the entry node. Only the task's node translates the packet.
#[inline(always)]
fn send_on<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let (kind, next) = match work.mesh.action {
        Action::Miss => (MESH_MISS, work.entry),
        _ => (MESH_FORWARD, work.mesh.target),
    };
    // Before the rewrite: the answer may go to the sender's MAC.
    let remote = mesh_remote_of(work, next);
    if remote == 0 {
        return refuse(DropReason::DeadNode);
    }
    if is_too_big(skb, &work.headers, work.mtu) {
        work.teller_be = work.headers.destination_be;
        return TOO_BIG;
    }
    let vni = if kind == MESH_FORWARD && work.mesh.hop == 1 {
        mesh_vni()
    } else {
        mesh_vni_forwarded()
    };
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    let header = MeshHeader {
        kind,
        hop: work.mesh.hop,
        flags: flag(work.flags & u32::from(FLOW_INGRESS) != 0, MESH_INGRESS)
            | flag(work.dedicated != 0, MESH_DEDICATED)
            | flag(work.mesh.unsettled, MESH_UNSETTLED),
        cursor: work.mesh.cursor,
        node: work.entry,
    };
    let (destination, source) = header.macs();
    if set_macs(skb, destination, source).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, vni, remote)
}

#[inline(always)]
fn deliver<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let Some(task) = row::task(work, work.task) else {
        return refuse(DropReason::NoBackend);
    };
    let address = task.address;
    let task_be = A::of(&address);
    let Some(endpoint) = (unsafe { ENDPOINTS.get(endpoint_key(work.network, task_be)) }) else {
        return refuse(DropReason::NoSuchEndpoint);
    };
    let ifindex = endpoint.ifindex;
    let mac = task_be.mac(endpoint.mac_tail);
    if ifindex == 0 {
        return refuse(DropReason::NotLocal);
    }
    let client_port_be = work.task_port as u16;
    flows::set_task_key(work, client_port_be, task_be);
    let mut flags = work.flags as u8;
    if work.published.flags & published::DSR != 0 && work.origin == u32::from(ORIGIN_UPLINK) {
        flags |= FLOW_DSR;
    }
    if work.mesh.action == Action::Open {
        let is_clients = work.origin == u32::from(ORIGIN_UPLINK) && work.headers.protocol == TCP;
        if is_clients && flood::must_come_again(work) != 0 {
            return drop(DropReason::SynFlood);
        }
        set_value(work, client_port_be, address);
        work.value.origin = work.origin as u8;
        work.value.flags = flags;
        work.value.return_node = work.entry;
        if !flows::create(work, FLOW_MESH) {
            return refuse(DropReason::FlowTableFull);
        }
    } else if let Some(found) = flows::find(work, FLOW_MESH) {
        // The client may come in elsewhere now: an address moved, or a router above changed its mind.
        if found.value.return_node != work.entry
            || found.value.origin != work.origin as u8
            || found.value.flags != flags
        {
            found.value.return_node = work.entry;
            found.value.origin = work.origin as u8;
            found.value.flags = flags;
        }
        flows::touch_forward(work, found);
    }
    work.to = Tuple {
        source_be: work.headers.tuple.source_be,
        source_port_be: client_port_be,
        destination_be: task_be,
        destination_port_be: work.published.target_port_be,
    };
    if translate(skb, work) != 0 {
        return drop(DropReason::RewriteFailed);
    }
    to_local(skb, mac, ifindex)
}

/// A task's packet: if it is of a mesh flow of the task's address `task_be` in `work.network`, from the dialed address, back by
/// the node that [`exit`] names, or from here if the port says so.
#[inline(never)]
pub fn reply<A: Family>(skb: &mut Skb, work: &mut Work<A>, task_be: A) -> Code {
    let tuple = work.headers.tuple;
    let client = (tuple.destination_be, tuple.destination_port_be);
    flows::set_mesh_key(work, client.0, client.1, task_be, tuple.source_port_be);
    let Some(found) = flows::find(work, FLOW_MESH) else {
        return UNDECIDED;
    };
    read_clock(work);
    let dialed_be = A::of(&found.value.dialed);
    let return_node = found.value.return_node;
    let origin = found.value.origin;
    let flags = u32::from(found.value.flags);
    work.to = Tuple {
        source_be: dialed_be,
        source_port_be: found.value.dialed_port_be,
        destination_be: client.0,
        destination_port_be: flows::client_port(found.value, client.1),
    };
    flows::touch_reverse(work, found);
    let client_be = client.0;
    // A client that is this node itself has no route out: it came by way of its entry node, and so does the reply.
    let direct = if flags & u32::from(FLOW_DSR) != 0 {
        route(skb, dialed_be, client_be)
    } else {
        0
    };
    let to_host_of = origin == ORIGIN_HOST;
    let exit = if direct != 0 {
        node()
    } else if to_host_of {
        return_node
    } else {
        exit(work, flags, dialed_be, return_node)
    };
    let remote = if exit == node() {
        0
    } else {
        mesh_remote_of(work, exit)
    };
    // A node that left the swarm is no way out; this one may be.
    let here = exit == node() || (remote == 0 && !to_host_of && is_own(dialed_be));
    if !here && remote == 0 {
        return drop(DropReason::DeadNode);
    }
    if !here && is_too_big(skb, &work.headers, work.mtu) {
        work.teller_be = gateway_of(work);
        return TOO_BIG;
    }
    if translate(skb, work) != 0 {
        return drop(DropReason::RewriteFailed);
    }
    if direct != 0 {
        to_neighbour(skb, direct)
    } else if !here {
        let (destination, source) = MeshHeader::reply(node()).macs();
        if set_macs(skb, destination, source).is_err() {
            return drop(DropReason::RewriteFailed);
        }
        to_remote_node(skb, mesh_vni(), remote)
    } else if to_host_of {
        to_host(skb)
    } else {
        leave(skb, dialed_be, client_be)
    }
}

/// The node by which a packet leaves that has the dialed address as source. An ingress address: whoever holds it now, so
/// that a take-over moves all flows at once, those of silent clients too. Another address: the node that the client came
/// in through, and this one if that is gone and the address is here as well (several nodes may have it, behind a router).
#[inline(always)]
pub fn exit<A: Family>(work: &Work<A>, flags: u32, dialed_be: A, remembered: u32) -> u32 {
    let here = node();
    let address = dialed_be.address();
    if flags & u32::from(FLOW_INGRESS) != 0 {
        let holder = match unsafe { HOLDERS.get(address) } {
            Some(said) if work.now_s > said.told_s + HOLDER_IS_OLD_S => return remembered,
            Some(said) => said.node,
            None => 0,
        };
        if holder != 0 && holder != here && !is_marked(holder) {
            return holder;
        }
        let leaves_here = unsafe { OWN_ADDRESSES.get(address) }.is_some_and(|own| own.ifindex != 0);
        return if leaves_here { here } else { remembered };
    }
    if remembered != here && is_marked(remembered) && is_own(dialed_be) {
        return here;
    }
    remembered
}

/// Has this node the address, or could it send with it?
#[inline(always)]
fn is_own<A: Family>(address_be: A) -> bool {
    unsafe { OWN_ADDRESSES.get(address_be.address()) }.is_some()
}

/// A translated reply at the node by which it leaves. Any node may do that for an ingress address, whoever holds it.
#[inline(always)]
pub fn leave<A: Family>(skb: &mut Skb, source_be: A, client_be: A) -> Code {
    if source_be.is_of_host() {
        return to_host(skb);
    }
    let Some(own) = (unsafe { OWN_ADDRESSES.get(source_be.address()) }) else {
        return drop(DropReason::MeshReturnUnknown);
    };
    let mut ifindex = own.ifindex;
    if ifindex == 0 {
        ifindex = route(skb, source_be, client_be);
        if ifindex == 0 {
            return drop(DropReason::NoRoute);
        }
    } else if own.flags & OWN_MULTIHOMED != 0 {
        ifindex = link_layer::reply_interface(ifindex, route(skb, source_be, client_be));
    }
    to_neighbour(skb, ifindex)
}

/// To the node's own sockets.
#[inline(always)]
fn to_host(skb: &mut Skb) -> Code {
    if set_macs(skb, host_mac(), GATEWAY_MAC).is_err() {
        return drop(DropReason::RewriteFailed);
    }
    out_of(skb, host_ifindex())
}

/// Who tells a container about a packet that is too big.
#[inline(always)]
fn gateway_of<A: Family>(work: &Work<A>) -> A {
    // SAFETY: plain numbers that user space replaces as a whole.
    match unsafe { NETWORKS.get(work.network | A::SIDE) } {
        Some(network) => A::of(&network.gateway),
        None => work.headers.destination_be,
    }
}
