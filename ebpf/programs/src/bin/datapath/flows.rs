//! Tracks connections (flows) in the flow tables. Also looks up the ports of IP fragments.
//! `ebpf/common/src/flow_state.rs` defines the state changes, and `flow_tables.rs` stores the flows.
//! `ebpf/loader/src/core/flow_eviction.rs` chooses the flows to evict from a full table.

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::flow_state::{Stage, TCP, from_client, from_task, is_control, needs_update, search};
use skep_ebpf_common::hash::snat_port;
use skep_ebpf_common::{
    FLOW_MESH, FLOW_VIP, FlowKey, FlowState, FragmentKey, FragmentValue, ORIGIN_UPLINK, PublishedValue,
};
use skep_ebpf_programs::headers::{FORM_ERROR, FORM_FIRST_FRAGMENT, FORM_LATER_FRAGMENT, Tuple};

use crate::family::Family;
use crate::flow::Flow;
use crate::maps::{FINISHED_TCP, FRAGMENTS, PORT_SNAT_SEEN, ReadMap};
use crate::scratch::{NetworkScratch, PacketScratch};
use crate::shared::{SharedMap, field};
use crate::{flood_protection, flow_tables};

/// The result of a flow lookup.
pub struct Found {
    pub flow: &'static Flow,
    stage: Stage,
}

#[inline(always)]
pub fn set_vip_key<A: Family>(
    packet: &mut PacketScratch<A>,
    network: &NetworkScratch<A>,
    client_be: A,
    client_port_be: u16,
    vip_be: A,
    port_be: u16,
) {
    set_key(
        packet,
        network,
        FLOW_VIP,
        client_be,
        client_port_be,
        vip_be,
        port_be,
    );
}

#[inline(always)]
pub fn set_mesh_key<A: Family>(
    packet: &mut PacketScratch<A>,
    network: &NetworkScratch<A>,
    client_be: A,
    client_port_be: u16,
    task_be: A,
    port_be: u16,
) {
    set_key(
        packet,
        network,
        FLOW_MESH,
        client_be,
        client_port_be,
        task_be,
        port_be,
    );
}

/// Sets `packet.key` to the packet's flow at this task. `client_port_be` is the port after SNAT.
#[inline(always)]
pub fn set_task_key<A: Family>(
    packet: &mut PacketScratch<A>,
    network: &NetworkScratch<A>,
    published: &PublishedValue,
    client_port_be: u16,
    task_be: A,
) {
    let source_be = packet.headers.tuple.source_be;
    let port_be = published.target_port_be;
    set_mesh_key(packet, network, source_be, client_port_be, task_be, port_be);
}

#[inline(always)]
fn set_key<A: Family>(
    packet: &mut PacketScratch<A>,
    network: &NetworkScratch<A>,
    kind: u8,
    client_be: A,
    client_port_be: u16,
    server_be: A,
    server_port_be: u16,
) {
    packet.key = FlowKey {
        network: network.vni,
        protocol: packet.headers.protocol,
        kind,
        pad: 0,
        client: client_be.address(),
        server: server_be.address(),
        client_port_be,
        server_port_be,
    };
}

/// Looks up a flow. The caller passes `kind` as a constant, so that the verifier explores fewer paths.
#[inline(always)]
pub fn find(key: &FlowKey, kind: u8) -> Option<Found> {
    let (flow, stage) = search(
        #[inline(always)]
        |stage| flow_tables::lookup(key, kind, stage),
    )?;
    Some(Found { flow, stage })
}

/// Whether no mesh flow uses a substitute (SNAT) client port. This is a separate function, because the
/// caller's stack is full.
#[inline(never)]
pub fn have_own_ports() -> bool {
    PORT_SNAT_SEEN.shared(0).is_some_and(|seen| seen.get() == 0)
}

/// Inserts `packet.value` as a new flow under `packet.key`. May overwrite a closed flow. Returns `false` if
/// the insert fails.
#[inline(always)]
pub fn create<A: Family>(packet: &mut PacketScratch<A>, kind: u8) -> bool {
    packet.value.forward = if packet.headers.protocol == TCP {
        FlowState::empty()
    } else {
        FlowState::SEEN
    };
    packet.value.reverse = FlowState::empty();
    packet.value.last_seen_s = packet.now_s;
    packet.value.client_end = 0;
    packet.value.sequence = 0;
    if kind == FLOW_MESH
        && packet.value.client_port_be != 0
        && let Some(seen) = PORT_SNAT_SEEN.shared(0)
    {
        seen.ensure(1);
    }
    if flow_tables::has_quota(kind, packet.key.protocol) && flood_protection::is_over_quota(packet) {
        packet.value.forward |= FlowState::OVER_QUOTA;
    }
    flow_tables::insert_new(&packet.key, kind, &packet.value)
}

/// Records a packet from the client. The flow may move to another table. Returns whether the packet completes
/// the handshake of a client outside the swarm.
#[inline(always)]
pub fn touch_forward<A: Family>(packet: &PacketScratch<A>, Found { flow, stage }: Found) -> bool {
    if packet.headers.form == FORM_ERROR {
        return false;
    }
    let is_established = stage == Stage::Established;
    if !is_established && packet.headers.protocol != TCP && field!(flow.last_seen_s).get() != packet.now_s {
        field!(flow.forward).update(|state| *state |= FlowState::SUSTAINED);
    }
    field!(flow.last_seen_s).ensure(packet.now_s);
    (!is_established || is_control(packet.headers.tcp_flags)) && handle_client_packet(packet, flow, stage)
}

/// Records a packet from the task. The flow may move to another table.
#[inline(always)]
pub fn touch_reverse<A: Family>(packet: &PacketScratch<A>, Found { flow, stage }: Found) {
    let headers = &packet.headers;
    if headers.form == FORM_ERROR {
        return;
    }
    field!(flow.last_seen_s).ensure(packet.now_s);
    // An established UDP flow has had a response, so a further one changes nothing.
    if stage != Stage::Established
        || headers.protocol == TCP
            && (is_control(headers.tcp_flags) || needs_update(&flow.state(), headers.acknowledged))
    {
        handle_task_packet(packet, flow, stage);
    }
}

/// Updates a flow's state and table for a packet from the client. This slow path is a separate function, so
/// that the verifier can merge its branches on return. Returns whether an outside client has completed its
/// handshake.
#[inline(never)]
fn handle_client_packet<A: Family>(packet: &PacketScratch<A>, flow: &Flow, stage: Stage) -> bool {
    // Only outside clients can spoof their address, and only routing mesh flows have such clients.
    let is_trusted = packet.key.kind != FLOW_MESH;
    let finishes = packet.headers.protocol == TCP
        && flow.update_state(|state| from_client(state, &packet.headers.segment(), is_trusted));
    let is_verified = finishes && field!(flow.origin).get() == ORIGIN_UPLINK;
    flow_tables::move_flow(packet, flow, stage, stage.next(&flow.state()));
    is_verified
}

/// Updates a flow's state and table for a packet from the task.
#[inline(never)]
fn handle_task_packet<A: Family>(packet: &PacketScratch<A>, flow: &Flow, stage: Stage) -> u32 {
    let next = if packet.headers.protocol == TCP {
        flow.update_state(|state| from_task(state, &packet.headers.segment()));
        stage.next(&flow.state())
    } else {
        field!(flow.reverse).ensure(FlowState::SEEN);
        // A flow with just one request and one response is not worth an entry among the established flows.
        Stage::Finished
    };
    flow_tables::move_flow(packet, flow, stage, next)
}

/// Removes a closed TCP flow of a published port.
#[inline(always)]
pub fn remove_closed(key: &FlowKey) {
    // Another CPU may have removed it already.
    FINISHED_TCP.remove(key).unwrap_or(());
}

/// Removes the fragment entry of a datagram that goes to the node's stack. An earlier datagram to a published
/// port may have had the same ID, and its entry would misdirect the later fragments.
#[inline(always)]
pub fn remove_fragment_entry<A: Family>(packet: &mut PacketScratch<A>) {
    set_fragment_key(packet, 0);
    // Usually there is no entry.
    FRAGMENTS.remove(&packet.fragment).unwrap_or(());
}

#[inline(always)]
fn set_fragment_key<A: Family>(packet: &mut PacketScratch<A>, network: u32) {
    packet.fragment = FragmentKey {
        network,
        source: packet.headers.source_be.address(),
        destination: packet.headers.destination_be.address(),
        datagram: packet.headers.datagram,
    };
}

/// Saves the ports of a first fragment, or looks them up for a later fragment. Returns `false` if the first
/// fragment was not seen or the insert fails.
#[inline(always)]
pub fn fragment_ports<A: Family>(packet: &mut PacketScratch<A>, network: &NetworkScratch<A>) -> bool {
    let headers = &packet.headers;
    if headers.form != FORM_FIRST_FRAGMENT && headers.form != FORM_LATER_FRAGMENT {
        return true;
    }
    set_fragment_key(packet, network.vni);
    let headers = &packet.headers;
    if headers.form == FORM_LATER_FRAGMENT {
        let Some(ports) = FRAGMENTS.read(&packet.fragment) else {
            return false;
        };
        packet.headers.tuple.source_port_be = ports.source_port_be;
        packet.headers.tuple.destination_port_be = ports.destination_port_be;
        return true;
    }
    let ports = FragmentValue {
        source_port_be: headers.tuple.source_port_be,
        destination_port_be: headers.tuple.destination_port_be,
    };
    FRAGMENTS
        .insert(&packet.fragment, &ports, u64::from(BPF_ANY))
        .is_ok()
}

/// The client port that a flow tries at attempt `number`: the real port first, and then its substitutes.
#[inline(always)]
pub fn candidate_port_be<A: Family>(tuple: &Tuple<A>, number: u32) -> u16 {
    if number == 0 {
        return tuple.source_port_be;
    }
    let dialed_be = tuple.destination_be.digest_be();
    snat_port(
        tuple.source_port_be,
        dialed_be,
        tuple.destination_port_be,
        number - 1,
    )
}
