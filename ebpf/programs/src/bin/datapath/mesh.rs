//! The routing mesh: translates packets for published ports, delivers them to a task, and returns the replies
//! to the client. A reply leaves through the node that holds the floating IP, or the node that the client
//! contacted. In mode `dsr`, the reply leaves directly from the task's node. `src/mesh.rs` chooses the task.

use skep_ebpf_common::hash::flow_hash;
use skep_ebpf_common::{
    Address, DropReason, EndpointFlags, FLOW_MESH, FlowFlags, FlowValue, GATEWAY_MAC, HOLDER_TTL_S,
    MESH_FORWARD, MESH_MISS, MeshFlags, MeshHeader, ORIGIN_HOST, ORIGIN_UPLINK, OuterFlags, OwnAddressFlags,
    PublishedFlags, PublishedKey, PublishedValue,
};
use skep_ebpf_programs::headers::{Headers, TCP, Tuple};
use skep_ebpf_programs::mesh::{Action, decide, enter};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::headers::translate;
use crate::maps::{
    ACTIVE_NODES, ENDPOINTS, NETWORKS, OWN_ADDRESSES, PUBLISHED, ReadMap, host_ifindex, host_mac, is_marked,
    mesh_vni, mesh_vni_forwarded, node,
};
use crate::scratch::{NetworkScratch, PacketScratch, ReplyScratch, ReturnPath, Scratch};
use crate::shared::field;
use crate::skb::Skb;
use crate::transmit::{
    endpoint_key, is_container, is_too_big, mesh_remote_of, out_of, route, set_macs, to_local, to_neighbour,
    to_remote_node,
};
use crate::{backend_row, flood_protection, flows, link_layer, node_ports};

/// Looks up the packet's published port, and hashes its flow. Returns `false` if the port is not published.
#[inline(always)]
pub fn find_port<A: Family>(scratch: &mut Scratch<A>) -> bool {
    let tuple = scratch.packet.headers.tuple;
    let key = PublishedKey {
        address: if scratch.port.dedicated != 0 {
            tuple.destination_be.address()
        } else {
            Address::default()
        },
        protocol: u16::from(scratch.packet.headers.protocol) | A::PUBLISHED,
        port_be: tuple.destination_port_be,
    };
    let Some(published) = PUBLISHED.read(key) else {
        return false;
    };
    scratch.port.published = *published;
    scratch.network.vni = published.network;
    // A node without tasks may not know the ingress network. In that case, only the path MTU to the task's
    // node limits the packet's size.
    scratch.network.mtu = NETWORKS
        .read(scratch.network.vni | A::KEY_BIT)
        .map_or(u32::MAX, |n| n.mtu);
    let client = tuple.source_be.address();
    let hash = flow_hash(
        scratch.port.published.seed,
        &client,
        tuple.source_port_be,
        tuple.destination_port_be,
        scratch.packet.headers.protocol,
    );
    scratch.port.hash = hash as u32;
    true
}

/// Fills the value of a new flow. `client_port_be` is the port after SNAT. The caller sets the flags,
/// origin and return node.
#[inline(always)]
fn set_value<A: Family>(
    value: &mut FlowValue,
    headers: &Headers<A>,
    published: &PublishedValue,
    client_port_be: u16,
    task: Address,
) {
    let tuple = headers.tuple;
    value.dialed = tuple.destination_be.address();
    value.dialed_port_be = tuple.destination_port_be;
    value.task = task;
    value.task_port_be = published.target_port_be;
    value.client_port_be = if client_port_be == tuple.source_port_be {
        0
    } else {
        tuple.source_port_be
    };
}

global! {
    /// Handles a client's packet after [`find_port`]. The caller must set `mesh.entry`, `mesh.origin` and
    /// `reply.return_path` in `scratch`. For a packet from another node, it must also set `mesh.state`.
    pub fn forward(skb, scratch) -> Verdict = decide_and_execute
}

#[inline(always)]
fn decide_and_execute<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    // A task chooses the content of its replies, and they leave with a node's address.
    if node_ports::is_client(scratch) {
        return Verdict::drop(DropReason::ControlPort);
    }
    scratch.packet.read_clock();
    backend_row::choose(scratch);
    if scratch.reply.return_path != ReturnPath::Mesh {
        enter(scratch);
    }
    decide(scratch);
    execute(skb, scratch)
}

/// Executes the chosen action. This is a separate function, so that it uses no stack while [`decide`] runs.
#[inline(never)]
fn execute<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    match scratch.mesh.state.action {
        Action::Deliver | Action::Open => deliver(skb, scratch),
        Action::Forward | Action::Miss => forward_to_node(skb, scratch),
        Action::Refuse => no_task(&scratch.packet.headers, &scratch.port.published, &scratch.reply),
        Action::Collision => Verdict::refuse(DropReason::FlowCollision),
        Action::Throttle | Action::Visit => Verdict::drop(DropReason::FlowSearchLimit),
    }
}

#[inline(always)]
fn no_task<A: Family>(headers: &Headers<A>, published: &PublishedValue, reply: &ReplyScratch<A>) -> Verdict {
    if !headers.opens() {
        return Verdict::refuse(DropReason::UnknownFlow);
    }
    if reply.return_path == ReturnPath::Mesh && headers.protocol == TCP && published.tasks != 0 {
        // The port has tasks, but none could take the connection here. The nodes' task lists can differ
        // briefly, so drop the SYN without a reset. The client then retransmits it.
        return Verdict::drop(DropReason::NoBackend);
    }
    Verdict::refuse(DropReason::NoBackend)
}

/// Sends the packet to the chosen node, or back to the entry node. Only the task's node translates the
/// packet.
#[inline(always)]
fn forward_to_node<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let (kind, next) = match scratch.mesh.state.action {
        Action::Miss => (MESH_MISS, scratch.mesh.entry),
        _ => (MESH_FORWARD, scratch.mesh.state.target),
    };
    // Check that the packet can be sent before rewriting it, because an error reply may need the original
    // source MAC.
    let remote = mesh_remote_of(&mut scratch.network, next);
    if remote == 0 {
        return Verdict::refuse(DropReason::DeadNode);
    }
    if is_too_big(skb, &scratch.packet.headers, scratch.network.mtu) {
        scratch.reply.icmp_source_be = scratch.packet.headers.destination_be;
        return Verdict::TOO_BIG;
    }
    let vni = if kind == MESH_FORWARD && scratch.mesh.state.hop == 1 {
        mesh_vni()
    } else {
        mesh_vni_forwarded()
    };
    let flag = |set: bool, flag| if set { flag } else { MeshFlags::empty() };
    let is_floating_ip = scratch.mesh.flow_flags().contains(FlowFlags::FLOATING_IP);
    let header = MeshHeader {
        kind,
        hop: scratch.mesh.state.hop,
        flags: flag(is_floating_ip, MeshFlags::FLOATING_IP)
            | flag(scratch.port.dedicated != 0, MeshFlags::DEDICATED)
            | flag(scratch.mesh.state.unsettled, MeshFlags::UNSETTLED),
        cursor: scratch.mesh.state.cursor,
        node: scratch.mesh.entry,
    };
    let (destination, source) = header.macs();
    if set_macs(skb, destination, source).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, vni, remote)
}

#[inline(always)]
fn deliver<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let Some(task) = backend_row::task(&scratch.port.published, scratch.selection.task) else {
        return Verdict::refuse(DropReason::NoBackend);
    };
    let address = task.address;
    let task_be = A::of(&address);
    let Some(endpoint) = ENDPOINTS.read(endpoint_key(scratch.network.vni, task_be)) else {
        return Verdict::refuse(DropReason::NoSuchEndpoint);
    };
    let ifindex = endpoint.ifindex;
    let mac = task_be.mac(endpoint.mac_tail);
    if ifindex == 0 {
        return Verdict::refuse(DropReason::NotLocal);
    }
    // Small packets take the device too, so that they do not overtake large ones.
    if !A::IS_IPV6
        && !endpoint.flags.contains(EndpointFlags::LEAF)
        && scratch.reply.return_path == ReturnPath::Mesh
        && scratch.mesh.outer_flags.contains(OuterFlags::LEAF_ONLY)
    {
        return Verdict::TO_DEVICE;
    }
    let client_port_be = scratch.selection.task_port as u16;
    flows::set_task_key(
        &mut scratch.packet,
        &scratch.network,
        &scratch.port.published,
        client_port_be,
        task_be,
    );
    let mut flags = scratch.mesh.flow_flags();
    if scratch.port.published.flags.contains(PublishedFlags::DSR)
        && scratch.mesh.origin == u32::from(ORIGIN_UPLINK)
    {
        flags |= FlowFlags::DSR;
    }
    if scratch.mesh.state.action == Action::Open {
        let is_outside_tcp =
            scratch.mesh.origin == u32::from(ORIGIN_UPLINK) && scratch.packet.headers.protocol == TCP;
        if is_outside_tcp
            && flood_protection::must_retransmit(&scratch.packet, &mut scratch.handshakes, scratch.port.hash)
        {
            return Verdict::drop(DropReason::SynFlood);
        }
        set_value(
            &mut scratch.packet.value,
            &scratch.packet.headers,
            &scratch.port.published,
            client_port_be,
            address,
        );
        scratch.packet.value.origin = scratch.mesh.origin as u8;
        scratch.packet.value.flags = flags;
        scratch.packet.value.return_node = scratch.mesh.entry;
        if !flows::create(&mut scratch.packet, FLOW_MESH) {
            return Verdict::refuse(DropReason::FlowTableFull);
        }
    } else if let Some(found) = flows::find(&scratch.packet.key, FLOW_MESH) {
        // Update the flow's return path, because a failover or a change of upstream routing may have moved
        // the client's packets to another entry node.
        let flow = found.flow;
        field!(flow.return_node).ensure(scratch.mesh.entry);
        field!(flow.origin).ensure(scratch.mesh.origin as u8);
        field!(flow.flags).ensure(flags);
        if flows::touch_forward(&scratch.packet, found) {
            flood_protection::record_handshake(&scratch.packet, &mut scratch.handshakes);
        }
    }
    scratch.packet.to = Tuple {
        source_be: scratch.packet.headers.tuple.source_be,
        source_port_be: client_port_be,
        destination_be: task_be,
        destination_port_be: scratch.port.published.target_port_be,
    };
    if translate(skb, scratch) != 0 {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_local(skb, mac, ifindex)
}

/// Handles a task's reply to a client of a published port. Applies only if `task_be` has a matching routing
/// mesh flow in `scratch.network.vni`. Sets the source to the address that the client dialed. The packet
/// leaves through the node that [`exit_node`] selects, or directly in mode `dsr`.
#[inline(never)]
pub fn reply<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, task_be: A) -> Verdict {
    let tuple = scratch.packet.headers.tuple;
    let client = (tuple.destination_be, tuple.destination_port_be);
    flows::set_mesh_key(
        &mut scratch.packet,
        &scratch.network,
        client.0,
        client.1,
        task_be,
        tuple.source_port_be,
    );
    let Some(found) = flows::find(&scratch.packet.key, FLOW_MESH) else {
        return Verdict::UNDECIDED;
    };
    // Outside clients choose their own ports, so a reply to them could look like a request.
    scratch.history.is_selected = 0;
    scratch.packet.read_clock();
    let flow = found.flow;
    let dialed_be = flow.dialed();
    let return_node = field!(flow.return_node).get();
    let origin = field!(flow.origin).get();
    let flags = field!(flow.flags).get();
    scratch.packet.to = Tuple {
        source_be: dialed_be,
        source_port_be: field!(flow.dialed_port_be).get(),
        destination_be: client.0,
        destination_port_be: flow.client_port(client.1),
    };
    flows::touch_reverse(&scratch.packet, found);
    let client_be = client.0;
    // In mode `dsr`, look up the route to the client. If the client is this node itself, there is no route,
    // and the reply returns through the entry node.
    let direct = if flags.contains(FlowFlags::DSR) {
        route_to_client(skb, dialed_be, client_be)
    } else {
        0
    };
    let is_host_client = origin == ORIGIN_HOST;
    let exit = if direct != 0 {
        node()
    } else if is_host_client {
        return_node
    } else {
        exit_node(&scratch.packet, flags, dialed_be, return_node)
    };
    let remote = if exit == node() {
        0
    } else {
        mesh_remote_of(&mut scratch.network, exit)
    };
    // If the node through which the reply should leave is no longer in the swarm, send it from this node,
    // provided that this node has the dialed address.
    let here = exit == node() || (remote == 0 && !is_host_client && is_own(dialed_be));
    if !here && remote == 0 {
        return Verdict::drop(DropReason::DeadNode);
    }
    if !here && is_too_big(skb, &scratch.packet.headers, scratch.network.mtu) {
        scratch.reply.icmp_source_be = gateway_of(&scratch.network, &scratch.packet.headers);
        return Verdict::TOO_BIG;
    }
    if translate(skb, scratch) != 0 {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    if direct != 0 {
        to_neighbour(skb, direct)
    } else if !here {
        let (destination, source) = MeshHeader::reply(node()).macs();
        if set_macs(skb, destination, source).is_err() {
            return Verdict::drop(DropReason::RewriteFailed);
        }
        to_remote_node(skb, mesh_vni(), remote)
    } else {
        send_to_client(skb, dialed_be, client_be)
    }
}

/// Selects the node through which a reply leaves. For a floating IP, this is its active node, so that a
/// failover moves all flows at once, including idle ones. Otherwise, it is `entry_node`.
///
/// If the entry node or its agent is down, and this node also has the address (as with anycast), the reply
/// leaves from this node.
#[inline(always)]
pub fn exit_node<A: Family>(
    packet: &PacketScratch<A>,
    flags: FlowFlags,
    dialed_be: A,
    entry_node: u32,
) -> u32 {
    let here = node();
    let address = dialed_be.address();
    if flags.contains(FlowFlags::FLOATING_IP) {
        let holder = match ACTIVE_NODES.read(address) {
            Some(entry) if packet.now_s > entry.updated_s + HOLDER_TTL_S => return entry_node,
            Some(entry) => entry.node,
            None => 0,
        };
        if holder != 0 && holder != here && !is_marked(holder) {
            return holder;
        }
        let leaves_here = OWN_ADDRESSES.read(address).is_some_and(|own| own.ifindex != 0);
        return if leaves_here { here } else { entry_node };
    }
    if entry_node != here && is_marked(entry_node) && is_own(dialed_be) {
        return here;
    }
    entry_node
}

/// Whether this node may use the address as a source.
#[inline(always)]
fn is_own<A: Family>(address_be: A) -> bool {
    OWN_ADDRESSES.read(address_be.address()).is_some()
}

/// Sends a translated reply from this node to the client. Any node may use a floating IP as the source, even
/// if it is not the active node.
#[inline(always)]
pub fn send_to_client<A: Family>(skb: &mut Skb, source_be: A, client_be: A) -> Verdict {
    if source_be.is_host_placeholder() {
        return to_host(skb, source_be, client_be);
    }
    let Some(own) = OWN_ADDRESSES.read(source_be.address()) else {
        return Verdict::drop(DropReason::MeshReturnUnknown);
    };
    let mut ifindex = own.ifindex;
    if ifindex == 0 {
        ifindex = route_to_client(skb, source_be, client_be);
        if ifindex == 0 {
            return Verdict::drop(DropReason::NoRoute);
        }
    } else if own.flags.contains(OwnAddressFlags::MULTIHOMED) {
        ifindex = link_layer::reply_interface(ifindex, route(skb, source_be, client_be));
    }
    to_neighbour(skb, ifindex)
}

/// Like [`route`], but returns 0 for a route to a local container. No client has a container's address, but
/// another node can claim that it has.
#[inline(always)]
fn route_to_client<A: Family>(skb: &mut Skb, source_be: A, client_be: A) -> u32 {
    let ifindex = route(skb, source_be, client_be);
    if is_container(ifindex) { 0 } else { ifindex }
}

/// Delivers the packet to the node's own sockets.
#[inline(always)]
fn to_host<A: Family>(skb: &mut Skb, source_be: A, client_be: A) -> Verdict {
    if is_container(route(skb, source_be, client_be)) {
        return Verdict::drop(DropReason::OtherNetwork);
    }
    if set_macs(skb, host_mac(), GATEWAY_MAC).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    out_of(skb, host_ifindex())
}

/// The source address of "packet too big" errors to a container.
#[inline(always)]
fn gateway_of<A: Family>(network: &NetworkScratch<A>, headers: &Headers<A>) -> A {
    match NETWORKS.read(network.vni | A::KEY_BIT) {
        Some(settings) => A::of(&settings.gateway),
        None => headers.destination_be,
    }
}
