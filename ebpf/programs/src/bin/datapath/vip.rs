//! Load-balances connections from containers to a service's virtual IP (VIP). Each connection stays with one task. If the service has
//! no task, the client is refused. This file also translates the replies, and lets a task call its own service.

use skep_ebpf_common::hash::{flow_hash, scale};
use skep_ebpf_common::state::is_over;
use skep_ebpf_common::{
    Address, BackendKey, DropReason, ENDPOINT_SERVING, EndpointValue, FLOW_VIP, MARK_GONE, MARK_SILENT, RST,
};
use skep_ebpf_programs::headers::{FORM_WHOLE, TCP, Tuple, UDP};

use crate::family::Family;
use crate::headers::translate;
use crate::maps::{BACKENDS, ENDPOINTS, is_gone, is_marked, mark};
use crate::send::{endpoint_key, is_too_big, remote_of, through_tunnel, to_local};
use crate::skb::Skb;
use crate::verdict::{Code, TOO_BIG, drop, refuse};
use crate::work::{Work, read_clock};
use crate::{flows, reply};

/// Backends tried before a client is told that there is none; more than one only while nodes are gone.
const TRIES: u32 = 8;

/// A packet of a container to a VIP of its network with this many backends.
#[inline(never)]
pub fn forward<A: Family>(skb: &mut Skb, work: &mut Work<A>, backends: u32) -> Code {
    read_clock(work);
    let headers = &work.headers;
    if headers.protocol == A::ICMP && headers.form == FORM_WHOLE && headers.icmp_type == A::ECHO_REQUEST {
        return reply::echo(skb, work);
    }
    if headers.protocol != TCP && headers.protocol != UDP {
        return drop(DropReason::UnsupportedProtocol);
    }
    if work.source_vip_be == headers.destination_be && hairpin_reply(work) {
        return deliver_translated(skb, work);
    }
    let tuple = work.headers.tuple;
    flows::set_vip_key(
        work,
        tuple.source_be,
        tuple.source_port_be,
        tuple.destination_be,
        tuple.destination_port_be,
    );
    let opens = work.headers.opens();
    match flows::find(work, FLOW_VIP) {
        // What `reverse` made nobody's is as good as unknown.
        Some(found)
            if !found.value.task.is_none()
                && !(opens && (is_over(found.value) || !is_serving(work, A::of(&found.value.task)))) =>
        {
            let task_be = A::of(&found.value.task);
            flows::touch_forward(work, found);
            set_forward(work, task_be);
        }
        _ if !opens => return refuse(DropReason::UnknownFlow),
        _ => match pick(work, backends) {
            task_be if task_be.is_none() => return refuse(DropReason::NoBackend),
            task_be => {
                work.value.dialed = tuple.destination_be.address();
                work.value.dialed_port_be = tuple.destination_port_be;
                work.value.task = task_be.address();
                work.value.task_port_be = tuple.destination_port_be;
                work.value.origin = 0;
                work.value.flags = 0;
                work.value.return_node = 0;
                work.value.client_port_be = 0;
                if !flows::create(work, FLOW_VIP) {
                    return refuse(DropReason::FlowTableFull);
                }
                set_forward(work, task_be);
            }
        },
    }
    deliver_translated(skb, work)
}

/// The task becomes the destination; a task that calls its own VIP is given the VIP as source.
#[inline(always)]
fn set_forward<A: Family>(work: &mut Work<A>, task_be: A) {
    let from = work.headers.tuple;
    work.to = Tuple {
        source_be: if task_be == from.source_be {
            from.destination_be
        } else {
            from.source_be
        },
        destination_be: task_be,
        ..from
    };
}

/// The reply of a task to itself: back from the VIP. Its flow's client is the task.
#[inline(always)]
fn hairpin_reply<A: Family>(work: &mut Work<A>) -> bool {
    let from = work.headers.tuple;
    flows::set_vip_key(
        work,
        from.source_be,
        from.destination_port_be,
        from.destination_be,
        from.source_port_be,
    );
    let Some(found) = flows::find(work, FLOW_VIP) else {
        return false;
    };
    if A::of(&found.value.task) != from.source_be {
        return false;
    }
    flows::touch_reverse(work, found);
    work.to = Tuple {
        source_be: from.destination_be,
        destination_be: from.source_be,
        ..from
    };
    true
}

/// If the packet answers a VIP flow of a client on this node, sets what the client expects. The sender stands behind
/// `work.source_vip_be`.
#[inline(always)]
pub fn reverse<A: Family>(work: &mut Work<A>) -> bool {
    let from = work.headers.tuple;
    let vip_be = work.source_vip_be;
    flows::set_vip_key(
        work,
        from.destination_be,
        from.destination_port_be,
        vip_be,
        from.source_port_be,
    );
    let Some(found) = flows::find(work, FLOW_VIP) else {
        return false;
    };
    if A::of(&found.value.task) != from.source_be {
        return false;
    }
    read_clock(work);
    // A flow that is over is not answered like this: the client calls the task itself now, from a port it called the VIP
    // from before. The entry stays, and is nobody's: removed, it could come back from the tables of another layout.
    if work.headers.accepts() && is_over(found.value) {
        found.value.task = Address::default();
        return false;
    }
    flows::touch_reverse(work, found);
    work.to = Tuple {
        source_be: vip_be,
        ..from
    };
    true
}

#[inline(always)]
fn endpoint<A: Family>(work: &Work<A>, address_be: A) -> Option<&'static EndpointValue> {
    // SAFETY: plain numbers that user space replaces as a whole.
    unsafe { ENDPOINTS.get(endpoint_key(work.network, address_be)) }
}

/// Does the task still take new flows? A datagram may be of a flow that is not new, and a node without its agent keeps those.
#[inline(always)]
fn is_serving<A: Family>(work: &Work<A>, task_be: A) -> bool {
    let Some(endpoint) = endpoint(work, task_be) else {
        return false;
    };
    let away = if work.headers.protocol == TCP {
        is_marked(endpoint.node)
    } else {
        is_gone(endpoint.node)
    };
    endpoint.flags & ENDPOINT_SERVING != 0 && !away
}

/// One of the backends, by hash, passing over dead nodes; none if there is none. A node whose agent is away is the second choice.
#[inline(always)]
fn pick<A: Family>(work: &mut Work<A>, backends: u32) -> A {
    let from = work.headers.tuple;
    let client = from.source_be.address();
    let seed = u64::from(from.destination_be.digest_be()) ^ u64::from(work.now_s) << 32;
    let hash = flow_hash(
        seed,
        &client,
        from.source_port_be,
        from.destination_port_be,
        work.headers.protocol,
    );
    let mut slot = scale(hash, backends);
    let mut key = BackendKey {
        network: work.network,
        slot,
        vip: from.destination_be.address(),
    };
    // In memory, where the verifier does not follow it through the loop.
    work.to.destination_be = A::default();
    for _ in 0..TRIES {
        key.slot = slot;
        // SAFETY: plain numbers.
        if let Some(backend) = unsafe { BACKENDS.get(key) } {
            match mark(backend.node) {
                MARK_GONE => {}
                MARK_SILENT => work.to.destination_be = A::of(&backend.address),
                _ => return A::of(&backend.address),
            }
        }
        slot = if slot + 1 < backends { slot + 1 } else { 0 };
    }
    work.to.destination_be
}

/// The flow of `work.key` has no task any more.
#[inline(never)]
fn end<A: Family>(work: &mut Work<A>) {
    if let Some(found) = flows::find(work, FLOW_VIP) {
        found.value.reverse |= RST;
    }
}

/// `work.to` is decided.
#[inline(always)]
fn deliver_translated<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let task_be = work.to.destination_be;
    let Some(endpoint) = endpoint(work, task_be) else {
        return refuse(DropReason::NoSuchEndpoint);
    };
    let (ifindex, node) = (endpoint.ifindex, endpoint.node);
    let mac = task_be.mac(endpoint.mac_tail);
    if ifindex == 0 && is_gone(node) {
        end(work);
        return refuse(DropReason::DeadNode);
    }
    let remote = if ifindex == 0 { remote_of(work, node) } else { 0 };
    if ifindex == 0 && remote == 0 {
        return refuse(DropReason::DeadNode);
    }
    // Before the rewrite: the error must quote what the sender sent.
    if ifindex == 0 && is_too_big(skb, &work.headers, work.mtu) {
        work.teller_be = work.gateway_be;
        return TOO_BIG;
    }
    if translate(skb, work) != 0 {
        return drop(DropReason::RewriteFailed);
    }
    if ifindex != 0 {
        to_local(skb, mac, ifindex)
    } else {
        through_tunnel(skb, work, task_be, remote)
    }
}
