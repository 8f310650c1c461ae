//! Lets a task send UDP from its service's published port, as SIP and game servers expect.
//!
//! A task that sends first from its target port *claims* the published port for that one peer. Its datagrams
//! get a mark, and pass the node's firewall like all outgoing packets. The firewall translates their source
//! (`agent/network/src/mesh/core/source_port_remap.rs`). The peer's datagrams then go to this task instead of
//! the one that the routing mesh would choose.
//!
//! A task cannot claim the port while the peer exchanges datagrams with another task through this port of
//! this node. That task may be on another node, so each node remembers its recent clients. Without a claim,
//! the datagram is an ordinary outgoing packet, and leaves from a port that is not published.
//!
//! On a host with rules of its own, the peer's datagrams pass the firewall too, as replies.

use aya_ebpf::bindings::BPF_ANY;
use skep_ebpf_common::hash::flow_hash;
use skep_ebpf_common::{
    Address, CLIENT_SLOTS, ClaimKey, ClaimValue, DropReason, EndpointKey, PublishedFlags, PublishedKey,
    REPLY_ONLY_MARK, SOURCE_PORT_MARK, SourcePortKey, UDP_PEER_LIFETIME_S,
};
use skep_ebpf_programs::headers::{FORM_ERROR, FORM_FIRST_FRAGMENT, UDP};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::headers::translate;
use crate::maps::{
    ENDPOINTS, PORT_CLAIMS, PUBLISHED, ReadMap, SOURCE_PORTS, UDP_CLIENTS, UDP_SENDERS, UPLINKS,
};
use crate::scratch::{PacketScratch, PortScratch, Scratch};
use crate::shared::{Shared, SharedMap, field};
use crate::skb::Skb;
use crate::transmit::{endpoint_key, to_local};
use crate::{backend_row, flows};

/// How long an idle UDP flow counts as known to conntrack, in seconds. This is less than the default of
/// `nf_conntrack_udp_timeout` (30 s).
const TRACKED_S: u32 = 25;

global! {
    /// Marks a container's UDP packet if it must leave from a published port. `ifindex` is the interface of
    /// the route to the peer. Returns whether the packet was marked.
    pub fn from_task(skb, scratch, ifindex: u32) -> bool = claim_and_mark
}

#[inline(always)]
fn claim_and_mark<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, ifindex: u32) -> bool {
    let task = endpoint_key(scratch.network.vni, scratch.packet.headers.source_be);
    let target_port_be = scratch.packet.headers.tuple.source_port_be;
    let published_port_be = published_port(&task, target_port_be);
    // A mark of network policy must stay. Replies reach `from_peer` only through an uplink with a program.
    if published_port_be == 0 || skb.mark() != 0 || UPLINKS.get_ptr(ifindex).is_none() {
        return false;
    }
    scratch.packet.read_clock();
    let key = ClaimKey {
        peer: scratch.packet.headers.tuple.destination_be.address(),
        peer_port_be: scratch.packet.headers.tuple.destination_port_be,
        published_port_be,
    };
    if let Some(claim) = find(&key, scratch.packet.now_s) {
        let owner = field!(claim.task).get();
        if owner.network != task.network || A::of(&owner.address) != A::of(&task.address) {
            return false;
        }
        refresh(claim, &scratch.packet);
    } else {
        if scratch.packet.headers.form == FORM_ERROR || !is_free(&key, scratch) {
            return false;
        }
        let claim = ClaimValue {
            task,
            expires_s: scratch.packet.now_s + UDP_PEER_LIFETIME_S,
            target_port_be,
            pad: 0,
        };
        if PORT_CLAIMS.insert(&key, &claim, u64::from(BPF_ANY)).is_err() {
            return false;
        }
    }
    skb.set_mark(SOURCE_PORT_MARK);
    true
}

/// Whether the routing mesh serves the port in this address family, and the peer cannot have a flow to
/// another task than the sender.
#[inline(always)]
fn is_free<A: Family>(key: &ClaimKey, scratch: &Scratch<A>) -> bool {
    let port_key = PublishedKey {
        address: Address::default(),
        protocol: u16::from(UDP) | A::PUBLISHED,
        port_be: key.published_port_be,
    };
    let Some(port) = PUBLISHED.read(port_key) else {
        return false;
    };
    if port.is_left_to_host() {
        return false;
    }
    // If the port has no other task, a recent client's flow has ended with the sender's predecessor.
    let is_sender_first =
        backend_row::task(port, 0).is_none_or(|task| A::of(&task.address) == scratch.sender.ingress_be);
    if port.tasks <= 1 && is_sender_first {
        return true;
    }
    let hash = flow_hash(port.seed, &key.peer, key.peer_port_be, key.published_port_be, UDP) as u32;
    UDP_CLIENTS
        .shared(hash % CLIENT_SLOTS)
        .is_some_and(|slot| !slot.get().may_contain(hash, scratch.packet.now_s))
}

global! {
    /// Handles a UDP packet from outside to a published port on one of the node's own addresses. Requires
    /// `mesh::find_port`. Returns [`Verdict::UNDECIDED`] if no task has a claim for the sender, and then
    /// remembers the sender as a client.
    pub fn from_peer(skb, scratch) -> Verdict = deliver_or_record
}

#[inline(always)]
fn deliver_or_record<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    scratch.packet.read_clock();
    let key = ClaimKey {
        peer: scratch.packet.headers.tuple.source_be.address(),
        peer_port_be: scratch.packet.headers.tuple.source_port_be,
        published_port_be: scratch.packet.headers.tuple.destination_port_be,
    };
    let now_s = scratch.packet.now_s;
    // Once conntrack may have forgotten the flow, the firewall must decide about the peer as a new client.
    let Some(claim) = find(&key, now_s).filter(|claim| {
        !is_filtered(&scratch.port) || field!(claim.expires_s).get() + TRACKED_S > now_s + UDP_PEER_LIFETIME_S
    }) else {
        if scratch.port.published.tasks != 0
            && let Some(slot) = UDP_CLIENTS.shared(scratch.port.hash % CLIENT_SLOTS)
        {
            slot.update(|slot| slot.record(scratch.port.hash, now_s));
        }
        return Verdict::UNDECIDED;
    };
    refresh(claim, &scratch.packet);
    if scratch.packet.headers.form == FORM_FIRST_FRAGMENT {
        // Save the ports for the later fragments, as `uplink.rs` does.
        scratch.network.vni = 0;
        flows::fragment_ports(&mut scratch.packet, &scratch.network);
    }
    if is_filtered(&scratch.port) {
        skb.set_mark(REPLY_ONLY_MARK);
        return Verdict::PASS;
    }
    let task = field!(claim.task).get();
    let Some(endpoint) = ENDPOINTS.read(&task) else {
        return Verdict::drop(DropReason::NoSuchEndpoint);
    };
    let task_be = A::of(&task.address);
    let ifindex = endpoint.ifindex;
    let mac = task_be.mac(endpoint.mac_tail);
    scratch.packet.to = scratch.packet.headers.tuple;
    scratch.packet.to.destination_be = task_be;
    scratch.packet.to.destination_port_be = field!(claim.target_port_be).get();
    if translate(skb, scratch) != 0 {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    // Clear the translated destination. `flow_monitor.rs` would otherwise report the peer as a client.
    scratch.packet.to.destination_be = A::default();
    to_local(skb, mac, ifindex)
}

/// Whether the host's rules apply to the port's packets.
#[inline(always)]
fn is_filtered(port: &PortScratch) -> bool {
    port.published.flags.contains(PublishedFlags::DOCKER_USER)
}

/// Looks up a claim. A claim ends when it is idle, or when its task or port is removed.
#[inline(always)]
fn find(key: &ClaimKey, now_s: u32) -> Option<&'static Shared<ClaimValue>> {
    let claim = PORT_CLAIMS.shared(key)?;
    let value = claim.get();
    let is_valid =
        value.expires_s > now_s && published_port(&value.task, value.target_port_be) == key.published_port_be;
    is_valid.then_some(claim)
}

/// Extends a claim.
#[inline(always)]
fn refresh<A: Family>(claim: &Shared<ClaimValue>, packet: &PacketScratch<A>) {
    if packet.headers.form != FORM_ERROR {
        field!(claim.expires_s).ensure(packet.now_s + UDP_PEER_LIFETIME_S);
    }
}

/// Returns the port under which the service of a local task publishes this UDP port, or 0. Both ports are in
/// network order.
#[inline(always)]
fn published_port(task: &EndpointKey, target_port_be: u16) -> u16 {
    let Some(service) = UDP_SENDERS.read(task) else {
        return 0;
    };
    let key = SourcePortKey {
        service: *service,
        target_port_be,
        pad: [0; 3],
    };
    SOURCE_PORTS.read(key).map_or(0, |port_be| *port_be)
}
