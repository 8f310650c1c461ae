//! Load-balances connections from containers to a service's virtual IP (VIP), by round robin. Each
//! connection stays with one task. If the service has no task, the client is refused. This file also
//! translates the replies, and lets a task call its own service. `port_collisions.rs` handles clients that
//! also dial a task's own address.

use aya_ebpf::bindings::BPF_ANY;
use aya_ebpf::helpers::bpf_get_prandom_u32;
use skep_ebpf_common::{
    BackendKey, DropReason, EndpointFlags, EndpointValue, FLOW_VIP, FlowFlags, FlowKey, FlowState, MARK_GONE,
    MARK_SILENT, MARK_UNREACHABLE, PolicyFlags,
};
use skep_ebpf_programs::headers::{FORM_UNFRAGMENTED, Headers, TCP, Tuple, UDP};
use skep_ebpf_programs::policy_decision::LocalEnds;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::headers::translate;
use crate::maps::{BACKENDS, ENDPOINTS, ReadMap, VIP_COUNTERS, is_gone, is_marked, mark};
use crate::port_collisions::{self, Search};
use crate::port_marks::Mark;
use crate::scratch::{NetworkScratch, PacketScratch, Scratch};
use crate::shared::{SharedMap, field};
use crate::skb::Skb;
use crate::transmit::{endpoint_key, is_too_big, remote_of, through_tunnel, to_local};
use crate::{flows, policy, reject};

/// How many backends are tried before the client is refused. Retries are needed only while a node or its
/// agent is down.
const MAX_ATTEMPTS: u32 = 8;

global! {
    /// Handles a container's packet to a VIP of its network. `backends` is the VIP's number of backends. Sets
    /// `scratch.packet.to` and `scratch.packet.new_flow_vip_be`, and returns [`Verdict::UNDECIDED`], unless
    /// the packet gets a response or is dropped.
    pub fn select_task(skb, scratch, backends: u32) -> Verdict = find_flow_or_pick
}

#[inline(always)]
fn find_flow_or_pick<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, backends: u32) -> Verdict {
    scratch.packet.read_clock();
    scratch.packet.new_flow_vip_be = A::default();
    let headers = &scratch.packet.headers;
    if headers.protocol == A::ICMP
        && headers.form == FORM_UNFRAGMENTED
        && headers.icmp_type == A::ECHO_REQUEST
    {
        return reject::echo(skb, scratch);
    }
    if headers.protocol != TCP && headers.protocol != UDP {
        return Verdict::drop(DropReason::UnsupportedProtocol);
    }
    if scratch.sender.vip_be == headers.destination_be && hairpin_reply(&mut scratch.packet, &scratch.network)
    {
        return Verdict::UNDECIDED;
    }
    let tuple = scratch.packet.headers.tuple;
    flows::set_vip_key(
        &mut scratch.packet,
        &scratch.network,
        tuple.source_be,
        tuple.source_port_be,
        tuple.destination_be,
        tuple.destination_port_be,
    );
    let search =
        if scratch.packet.headers.protocol == TCP && port_collisions::is_marked(&scratch.packet.headers) {
            port_collisions::search(scratch)
        } else {
            Search::Found
        };
    let packet = &mut scratch.packet;
    let opens = packet.headers.opens();
    let found = match search {
        Search::Found => flows::find(&packet.key, FLOW_VIP),
        Search::Free => None,
        Search::InUse => return Verdict::refuse(DropReason::FlowCollision),
    };
    match found {
        // Treat the flow as unknown if it has no task. The function `reverse` clears the task to disable a
        // flow.
        Some(found)
            if !found.flow.is_disabled()
                && !(opens
                    && (found.flow.is_closed()
                        || !is_serving(&scratch.network, &packet.headers, found.flow.task::<A>()))) =>
        {
            let flow = found.flow;
            if field!(flow.flags).get() == FlowFlags::BYPASSED {
                field!(flow.flags).set(FlowFlags::empty());
            }
            let task_be = found.flow.task::<A>();
            flows::touch_forward(packet, found);
            set_forward(packet, task_be);
        }
        _ if !opens => return Verdict::refuse(DropReason::UnknownFlow),
        _ => match pick(packet, &scratch.network, backends) {
            task_be if task_be.is_none() => return Verdict::refuse(DropReason::NoBackend),
            task_be => {
                packet.new_flow_vip_be = A::of(&packet.key.server);
                set_forward(packet, task_be);
            }
        },
    }
    Verdict::UNDECIDED
}

/// Sets the task as the destination, and the flow's client port as the source port. If a task calls itself
/// through its VIP, the VIP becomes the source.
#[inline(always)]
fn set_forward<A: Family>(packet: &mut PacketScratch<A>, task_be: A) {
    let from = packet.headers.tuple;
    packet.to = Tuple {
        source_be: if task_be == from.source_be {
            from.destination_be
        } else {
            from.source_be
        },
        source_port_be: packet.key.client_port_be,
        destination_be: task_be,
        ..from
    };
}

/// Translates the reply of a task that called itself through its VIP. Returns `false` for other packets.
#[inline(always)]
fn hairpin_reply<A: Family>(packet: &mut PacketScratch<A>, network: &NetworkScratch<A>) -> bool {
    let from = packet.headers.tuple;
    flows::set_vip_key(
        packet,
        network,
        from.source_be,
        from.destination_port_be,
        from.destination_be,
        from.source_port_be,
    );
    let Some(found) = flows::find(&packet.key, FLOW_VIP) else {
        return false;
    };
    if found.flow.task::<A>() != from.source_be {
        return false;
    }
    packet.to = Tuple {
        source_be: from.destination_be,
        destination_be: from.source_be,
        destination_port_be: found.flow.client_port(from.destination_port_be),
        ..from
    };
    flows::touch_reverse(packet, found);
    true
}

/// Sets `packet.to` if the packet is a reply in a local client's VIP flow. `vip_be` is the sender's VIP.
#[inline(always)]
pub fn reverse<A: Family>(packet: &mut PacketScratch<A>, network: &NetworkScratch<A>, vip_be: A) -> bool {
    // Most packets that are no reply come from a client's port, which no VIP has.
    if !Mark::vip_port(packet.headers.protocol, packet.headers.tuple.source_port_be).is_set() {
        return false;
    }
    let from = packet.headers.tuple;
    flows::set_vip_key(
        packet,
        network,
        from.destination_be,
        from.destination_port_be,
        vip_be,
        from.source_port_be,
    );
    let Some(found) = flows::find(&packet.key, FLOW_VIP) else {
        return false;
    };
    let flow = found.flow;
    if flow.task::<A>() != from.source_be || field!(flow.flags).get() == FlowFlags::BYPASSED {
        return false;
    }
    if !field!(flow.reverse).get().contains(FlowState::SEEN)
        && packet.headers.protocol == TCP
        && port_collisions::is_for_direct_connection(&packet.headers, flow)
    {
        return false;
    }
    packet.read_clock();
    // A SYN-ACK on a closed flow means that the client has reused its port to call the task directly, without
    // the VIP. Disable the flow by clearing its task. Removing the flow would not work during an upgrade,
    // because the next lookup would copy it back from the previous layout's tables.
    if packet.headers.accepts() && found.flow.is_closed() {
        found.flow.disable();
        return false;
    }
    packet.to = Tuple {
        source_be: found.flow.dialed::<A>(),
        destination_port_be: found.flow.client_port(from.destination_port_be),
        ..from
    };
    flows::touch_reverse(packet, found);
    true
}

#[inline(always)]
fn endpoint<A: Family>(network: &NetworkScratch<A>, address_be: A) -> Option<&'static EndpointValue> {
    ENDPOINTS.read(endpoint_key(network.vni, address_be))
}

/// Whether the task accepts new flows. If the agent on the task's node is down, the answer is no for TCP. For
/// UDP, that outage is ignored, because the datagram may belong to an existing flow.
#[inline(always)]
fn is_serving<A: Family>(network: &NetworkScratch<A>, headers: &Headers<A>, task_be: A) -> bool {
    let Some(endpoint) = endpoint(network, task_be) else {
        return false;
    };
    let is_node_down = if headers.protocol == TCP {
        is_marked(endpoint.node)
    } else {
        is_gone(endpoint.node)
    };
    endpoint.flags.contains(EndpointFlags::SERVING) && !is_node_down
}

/// Advances the counter of the packet's VIP, and returns it. A new counter starts at random, so that the
/// nodes do not all begin with the same task. This is a separate function to save stack.
#[inline(never)]
fn next_turn<A: Family>(packet: &PacketScratch<A>, network: &NetworkScratch<A>) -> u32 {
    let key = endpoint_key(network.vni, packet.headers.tuple.destination_be);
    if let Some(counter) = VIP_COUNTERS.shared(&key) {
        // After a lost update, a task gets two turns.
        let turn = counter.get().wrapping_add(1);
        counter.set(turn);
        return turn;
    }
    // SAFETY: helper without arguments.
    let first = unsafe { bpf_get_prandom_u32() };
    // If the insert fails, the next connection gets a random task, too.
    VIP_COUNTERS
        .insert(&key, &first, u64::from(BPF_ANY))
        .unwrap_or(());
    first
}

/// Selects the next backend. Skips dead nodes, and uses other marked nodes only as a fallback.
/// Returns zero if no backend is found.
#[inline(always)]
fn pick<A: Family>(packet: &mut PacketScratch<A>, network: &NetworkScratch<A>, backends: u32) -> A {
    let mut slot = next_turn(packet, network).checked_rem(backends).unwrap_or(0);
    let mut key = BackendKey {
        network: network.vni,
        slot,
        vip: packet.headers.tuple.destination_be.address(),
    };
    // Keep the fallback backend in the scratch map, not in a local variable, so that the verifier does not
    // track it through the loop.
    packet.to.destination_be = A::default();
    for _ in 0..MAX_ATTEMPTS {
        key.slot = slot;
        if let Some(backend) = BACKENDS.read(key) {
            match mark(backend.node) {
                MARK_GONE => {}
                MARK_SILENT | MARK_UNREACHABLE => packet.to.destination_be = A::of(&backend.address),
                _ => return A::of(&backend.address),
            }
        }
        slot = if slot + 1 < backends { slot + 1 } else { 0 };
    }
    packet.to.destination_be
}

/// Marks a flow as reset, because its task is gone.
#[inline(never)]
fn end(key: &FlowKey) {
    if let Some(flows::Found { flow, .. }) = flows::find(key, FLOW_VIP) {
        field!(flow.reverse).update(|state| *state |= FlowState::RST);
    }
}

global! {
    /// Creates the flow that translates the packet to `scratch.packet.to`. Returns `false` if the table is
    /// full.
    fn open_flow(scratch) -> bool = set_key_and_create
}

#[inline(always)]
fn set_key_and_create<A: Family>(scratch: &mut Scratch<A>) -> bool {
    let packet = &mut scratch.packet;
    let (client_be, client_port_be) = (packet.headers.tuple.source_be, packet.to.source_port_be);
    let (vip_be, port_be) = (packet.new_flow_vip_be, packet.to.destination_port_be);
    // The policy check has overwritten the key.
    flows::set_vip_key(
        packet,
        &scratch.network,
        client_be,
        client_port_be,
        vip_be,
        port_be,
    );
    packet.value.task = packet.to.destination_be.address();
    port_collisions::create_flow(packet)
}

/// Rewrites the packet to `scratch.packet.to`, and sends it. Creates a new flow only after the policy check,
/// because refused packets would otherwise evict the flows of other containers.
#[inline(never)]
pub fn deliver_translated<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let task_be = scratch.packet.to.destination_be;
    let Some(endpoint) = endpoint(&scratch.network, task_be) else {
        return Verdict::refuse(DropReason::NoSuchEndpoint);
    };
    let ifindex = endpoint.ifindex;
    let node = endpoint.node;
    let mac = task_be.mac(endpoint.mac_tail);
    if ifindex == 0 && is_gone(node) {
        end(&scratch.packet.key);
        return Verdict::refuse(DropReason::DeadNode);
    }
    if endpoint.flags.contains(EndpointFlags::POLICY) || scratch.sender.policy.contains(PolicyFlags::OVERLAY)
    {
        // Replies are checked before their translation, so policy must see a substitute port here, too.
        let client_port_be = scratch.packet.headers.tuple.source_port_be;
        scratch.packet.headers.tuple.source_port_be = scratch.packet.to.source_port_be;
        let verdict = policy::between(scratch, LocalEnds::from_sender_to(ifindex), true);
        scratch.packet.headers.tuple.source_port_be = client_port_be;
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if !scratch.packet.new_flow_vip_be.is_none() && !open_flow(scratch) {
        return Verdict::refuse(DropReason::FlowTableFull);
    }
    let remote = if ifindex == 0 {
        remote_of(&mut scratch.network, node)
    } else {
        0
    };
    if ifindex == 0 && remote == 0 {
        return Verdict::refuse(DropReason::DeadNode);
    }
    // Check the size before the rewrite, because the ICMP error must quote the original packet.
    if ifindex == 0 && is_too_big(skb, &scratch.packet.headers, scratch.network.mtu) {
        scratch.reply.icmp_source_be = scratch.network.gateway_be;
        return Verdict::TOO_BIG;
    }
    if translate(skb, scratch) != 0 {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    if ifindex != 0 {
        to_local(skb, mac, ifindex)
    } else {
        through_tunnel(skb, &scratch.network, task_be, remote)
    }
}
