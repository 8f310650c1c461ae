//! Keeps a container's flows to a virtual IP (VIP) apart from its *direct* flows to a task's own address.
//!
//! The container's kernel sees two destinations, so it may give both flows one source port. The task would
//! see a single flow. The later TCP connection therefore gets a substitute client port:
//!
//! - A direct SYN finds the flow to the VIP in the flow table. If that flow is closed, the SYN disables it
//!   and keeps its port.
//! - Direct connections have no flows. So a SYN to the VIP is sent as usual, and the task's response reveals
//!   the collision (RFC 5961, section 4.2). The retransmitted SYN gets the substitute port.
//!
//! A flow with a substitute port is a [`FLOW_VIP`] flow, even if it is direct. Its key has the substitute
//! port and the VIP, so that replies find it with their usual lookup.
//!
//! UDP ports never change, because peers may rely on them. Two sockets do not share a UDP port at one time,
//! so replies get the source that the client has dialed last.
//!
//! `port_marks.rs` marks the ports that need a search. For all other ports, a packet of an established flow
//! costs one array read.

use skep_ebpf_common::hash::SNAT_PORTS;
use skep_ebpf_common::{DropReason, FLOW_VIP, FlowFlags};
use skep_ebpf_programs::headers::{FORM_UNFRAGMENTED, Headers, TCP, TCP_ACK, TCP_FIN, TCP_RST, Tuple, UDP};
use skep_ebpf_programs::scalar::Scalar;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::flow::Flow;
use crate::flows;
use crate::global_functions::global;
use crate::maps::{ENDPOINTS, ReadMap};
use crate::port_marks::Mark;
use crate::scratch::{NO_PORT, PacketScratch, Scratch};
use crate::shared::field;
use crate::transmit::endpoint_key;

/// The result of [`search`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Search {
    /// The key is that of the packet's flow.
    Found,
    /// The packet has no flow. A new flow may use the key.
    Free,
    /// The packet has no flow, and other connections use the ports that were tried.
    InUse,
}

impl Scalar for Search {
    #[inline(always)]
    fn into_bits(self) -> u32 {
        self as u32
    }

    #[inline(always)]
    fn from_bits(bits: u32) -> Self {
        match bits {
            0 => Self::Found,
            1 => Self::Free,
            _ => Self::InUse,
        }
    }
}

/// Whether a client's packet may be affected by a collision. TCP flows mark their client port when they
/// collide. Nothing reveals the collisions of UDP, so each server port of a VIP counts.
#[inline(always)]
pub fn is_marked<A: Family>(headers: &Headers<A>) -> bool {
    match headers.protocol {
        TCP => Mark::collision(headers.tuple.source_port_be).is_set(),
        UDP => Mark::vip_port(UDP, headers.tuple.destination_port_be).is_set(),
        _ => false,
    }
}

/// Port 0 is never marked and gets no substitute, because a flow stores 0 to say that it has none.
#[inline(always)]
fn mark_collision(port_be: u16) {
    if port_be != 0 {
        Mark::collision(port_be).set();
    }
}

global! {
    /// Looks for a TCP packet's flow under the client's real port and its substitute ports. The caller sets
    /// `scratch.packet.key`, and this function changes the key's client port.
    pub fn search(scratch) -> Search = search_ports
}

#[inline(always)]
fn search_ports<A: Family>(scratch: &mut Scratch<A>) -> Search {
    let packet = &mut scratch.packet;
    // The port is kept in the scratch map, so that the verifier does not track it through the loop.
    let free_port = &mut scratch.selection.checked_port;
    *free_port = NO_PORT;
    for number in 0..SNAT_PORTS + 1 {
        if *free_port != NO_PORT && !is_marked(&packet.headers) {
            break;
        }
        let tuple = &packet.headers.tuple;
        let port_be = flows::candidate_port_be(tuple, number);
        packet.key.client_port_be = port_be;
        match classify(packet) {
            Search::Found => return Search::Found,
            Search::Free if *free_port == NO_PORT => *free_port = u32::from(port_be),
            _ => {}
        }
    }
    if *free_port == NO_PORT {
        return Search::InUse;
    }
    packet.key.client_port_be = *free_port as u16;
    Search::Free
}

/// Examines the flow under `packet.key`.
#[inline(always)]
fn classify<A: Family>(packet: &PacketScratch<A>) -> Search {
    let Some(found) = flows::find(&packet.key, FLOW_VIP) else {
        return Search::Free;
    };
    let (flow, tuple) = (found.flow, &packet.headers.tuple);
    let is_own = !flow.is_disabled()
        && flow.dialed::<A>() == tuple.destination_be
        && flow.client_port(packet.key.client_port_be) == tuple.source_port_be;
    if field!(flow.flags).get().contains(FlowFlags::COLLIDED) {
        // The connection moves to another port. The disabled flow keeps this port in use until it expires.
        if is_own && packet.headers.opens() {
            flow.disable();
        }
        return Search::InUse;
    }
    if is_own {
        return Search::Found;
    }
    // A direct connection with its real port needs no flow, so it collides only with flows to the same task.
    let needs_no_flow = packet.key.client_port_be == tuple.source_port_be
        && A::of(&packet.key.server) != tuple.destination_be;
    let is_unrelated = needs_no_flow && flow.task::<A>() != tuple.destination_be;
    // The task's socket may be in TIME_WAIT, and respond to the SYN with a bare ACK. If the closed flow
    // translated that ACK, the client would not see it, and would wait a second to retransmit the SYN.
    if needs_no_flow && !is_unrelated && flow.is_closed() && packet.headers.opens() {
        flow.disable();
    }
    if is_unrelated || flow.is_disabled() || flow.is_closed() {
        Search::Free
    } else {
        Search::InUse
    }
}

/// Creates the flow under `packet.key`, to the task in `packet.value.task`. Returns `false` if the table is
/// full.
#[inline(always)]
pub fn create_flow<A: Family>(packet: &mut PacketScratch<A>) -> bool {
    let tuple = &packet.headers.tuple;
    packet.value.dialed = tuple.destination_be.address();
    packet.value.dialed_port_be = tuple.destination_port_be;
    packet.value.task_port_be = tuple.destination_port_be;
    packet.value.origin = 0;
    packet.value.flags = FlowFlags::empty();
    packet.value.return_node = 0;
    packet.value.client_port_be = 0;
    Mark::vip_port(packet.headers.protocol, tuple.destination_port_be).set();
    if packet.headers.protocol == TCP && packet.key.client_port_be != tuple.source_port_be {
        packet.value.client_port_be = tuple.source_port_be;
        mark_collision(tuple.source_port_be);
        // A connection from the substitute port must not take this flow for its own.
        mark_collision(packet.key.client_port_be);
    }
    flows::create(packet, FLOW_VIP)
}

/// Examines a task's TCP segment in a flow that has not seen a SYN-ACK yet. Returns whether the segment must
/// stay untranslated, because it belongs to a direct connection.
///
/// The first bare ACK is translated all the same. The client responds to it with a reset, which `vip.rs`
/// drops. Linux then retransmits the SYN within milliseconds instead of after a second.
#[inline(always)]
pub fn is_for_direct_connection<A: Family>(headers: &Headers<A>, flow: &Flow) -> bool {
    if headers.accepts() {
        field!(flow.flags).set(FlowFlags::empty());
        return false;
    }
    let has_collided = field!(flow.flags).get().contains(FlowFlags::COLLIDED);
    if has_collided || headers.form != FORM_UNFRAGMENTED || headers.tcp_flags & (TCP_ACK | TCP_RST) != TCP_ACK
    {
        return has_collided;
    }
    field!(flow.flags).set(FlowFlags::COLLIDED);
    mark_collision(headers.tuple.destination_port_be);
    headers.segment().has_data || headers.tcp_flags & TCP_FIN != 0
}

/// Whether a container's packet to a task of a service needs [`check_direct`].
#[inline(always)]
pub fn may_collide<A: Family>(headers: &Headers<A>) -> bool {
    is_marked(headers) || headers.protocol == TCP && headers.opens() && headers.tuple.source_port_be != 0
}

global! {
    /// Handles a container's packet to the address of a task whose service has a VIP. Returns
    /// [`Verdict::PASS`] if the packet keeps its port, and [`Verdict::UNDECIDED`] if it must be translated to
    /// `scratch.packet.to`.
    pub fn check_direct(scratch) -> Verdict = separate_direct_flow
}

#[inline(always)]
fn separate_direct_flow<A: Family>(scratch: &mut Scratch<A>) -> Verdict {
    if !set_direct_key(scratch) {
        return Verdict::PASS;
    }
    if scratch.packet.headers.protocol == UDP {
        if let Some(flows::Found { flow, .. }) = flows::find(&scratch.packet.key, FLOW_VIP)
            && flow.task::<A>() == scratch.packet.headers.tuple.destination_be
            && scratch.packet.headers.opens()
        {
            field!(flow.flags).ensure(FlowFlags::BYPASSED);
        }
        return Verdict::PASS;
    }
    let result = search(scratch);
    let packet = &mut scratch.packet;
    let opens = packet.headers.opens();
    let keeps_port = packet.key.client_port_be == packet.headers.tuple.source_port_be;
    match result {
        Search::InUse if opens => return Verdict::refuse(DropReason::FlowCollision),
        Search::Found => {}
        Search::Free if opens && !keeps_port => {}
        _ => return Verdict::PASS,
    }
    packet.read_clock();
    packet.new_flow_vip_be = A::default();
    if result == Search::Free || !continue_flow(packet) {
        if !opens {
            return Verdict::PASS;
        }
        packet.new_flow_vip_be = A::of(&packet.key.server);
    }
    packet.to = Tuple {
        source_port_be: packet.key.client_port_be,
        ..packet.headers.tuple
    };
    Verdict::UNDECIDED
}

/// Records the packet in the flow under `packet.key`. Returns `false` if there is no flow, or if the packet reopens
/// a closed one. This is a separate function, because the verifier rejects a program that keeps an empty
/// lookup result across a call: its payload is an uninitialized register.
#[inline(never)]
fn continue_flow<A: Family>(packet: &PacketScratch<A>) -> bool {
    match flows::find(&packet.key, FLOW_VIP) {
        Some(found) if !(packet.headers.opens() && found.flow.is_closed()) => {
            flows::touch_forward(packet, found);
            true
        }
        _ => false,
    }
}

/// Sets the key that the packet would have if it went to the task's VIP. Returns `false` if there is no such
/// key.
#[inline(always)]
fn set_direct_key<A: Family>(scratch: &mut Scratch<A>) -> bool {
    let tuple = &scratch.packet.headers.tuple;
    // An ICMP error may be about a flow to another address.
    if tuple.destination_be != scratch.packet.headers.destination_be {
        return false;
    }
    let Some(task) = ENDPOINTS.read(endpoint_key(scratch.network.vni, tuple.destination_be)) else {
        return false;
    };
    let (client_be, client_port_be, port_be) =
        (tuple.source_be, tuple.source_port_be, tuple.destination_port_be);
    let vip_be = A::of(&task.vip);
    flows::set_vip_key(
        &mut scratch.packet,
        &scratch.network,
        client_be,
        client_port_be,
        vip_be,
        port_be,
    );
    true
}
