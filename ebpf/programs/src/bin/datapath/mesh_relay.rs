//! Sends the replies of tasks on other nodes to their clients. A reply leaves with this node's address, and
//! this node has no flow for it. So a compromised node could send anything in its place, unless the reply
//! must come from a published port.

use skep_ebpf_common::{Address, DropReason, PublishedFlags, PublishedKey};
use skep_ebpf_programs::headers::FORM_LATER_FRAGMENT;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{PUBLISHED, ReadMap, WITHDRAWN_PORTS};
use crate::scratch::{PacketScratch, Scratch};
use crate::skb::Skb;
use crate::{mesh, node_ports};

global! {
    /// Handles a packet of the kind `MESH_REPLY`.
    pub fn relay(skb, scratch) -> Verdict = check_and_send
}

#[inline(always)]
fn check_and_send<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    // A later fragment has no ports. Its receiver discards it unless the first fragment has passed.
    if scratch.packet.headers.form != FORM_LATER_FRAGMENT {
        if !is_from_published_port(&mut scratch.packet) {
            return Verdict::drop(DropReason::UnpublishedReply);
        }
        if node_ports::is_target(&scratch.packet.headers) {
            return Verdict::drop(DropReason::ControlPort);
        }
    }
    let headers = &scratch.packet.headers;
    mesh::send_to_client(skb, headers.source_be, headers.destination_be)
}

#[inline(never)]
fn is_from_published_port<A: Family>(packet: &mut PacketScratch<A>) -> bool {
    let headers = &packet.headers;
    // An ICMP error must be about a packet to its own source address.
    if headers.tuple.source_be != headers.source_be {
        return false;
    }
    let mut key = PublishedKey {
        address: Address::default(),
        protocol: u16::from(headers.protocol) | A::PUBLISHED,
        port_be: headers.tuple.source_port_be,
    };
    if may_reply(packet, &key) {
        return true;
    }
    // The source may be a dedicated floating IP.
    key.address = packet.headers.source_be.address();
    may_reply(packet, &key)
}

/// Whether the routing mesh serves the port, or did so until recently.
#[inline(always)]
fn may_reply<A: Family>(packet: &mut PacketScratch<A>, key: &PublishedKey) -> bool {
    if PUBLISHED
        .read(key)
        .is_some_and(|port| !port.flags.contains(PublishedFlags::HOST))
    {
        return true;
    }
    packet.read_clock();
    WITHDRAWN_PORTS
        .read(key)
        .is_some_and(|until_s| packet.now_s < *until_s)
}
