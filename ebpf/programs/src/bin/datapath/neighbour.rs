//! Answers IPv6 neighbour discovery requests from containers. Drops forged neighbour messages, router
//! advertisements and redirects. Also keeps a node without the lease from answering for a floating IP.
//! See `src/neighbour.rs` for the message format, and `arp.rs` for IPv4.

use skep_ebpf_common::{Address, DropReason, GATEWAY_MAC, KEY_V6, OwnAddressFlags, SourceKey};
use skep_ebpf_programs::family::Ip;
use skep_ebpf_programs::headers::ICMPV6;
use skep_ebpf_programs::neighbour::{
    ADVERTISEMENT, ADVERTISEMENT_LEN, REDIRECT, ROUTER_ADVERTISEMENT, SOLICITATION, advertise, target,
};
use skep_ebpf_programs::packet::{L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::arp::{lease_end_ns, now_ns};
use crate::maps::{ENDPOINTS, NETWORKS, OWN_ADDRESSES, ReadMap, SOURCES};
use crate::scratch::Scratch;
use crate::skb::Skb;
use crate::transmit::{endpoint_key, into_peer, set_macs};

/// The offsets of the IPv6 next header field and of the ICMPv6 type, in a frame without extension headers.
const NEXT_HEADER_OFFSET: usize = L3 + 6;
const TYPE_OFFSET: usize = L3 + Address::HEADER;
const TARGET_OFFSET: usize = TYPE_OFFSET + 8;

/// Handles neighbour discovery from a container whose source MAC is verified. `scratch.network.vni` must be
/// the interface's network. Duplicate address detection and advertisements are dropped, because address
/// conflicts cannot occur here.
#[inline(never)]
pub fn from_container(skb: &mut Skb, scratch: &mut Scratch<Address>) -> Verdict {
    let kind = scratch.packet.headers.icmp_type;
    if kind == ROUTER_ADVERTISEMENT || kind == REDIRECT {
        return Verdict::drop(DropReason::RouterAdvertisement);
    }
    if kind != SOLICITATION && kind != ADVERTISEMENT {
        return Verdict::drop(DropReason::UnsupportedProtocol);
    }
    let Some(target) = target(skb, &scratch.packet.headers) else {
        return Verdict::drop(DropReason::Malformed);
    };
    let requester = scratch.packet.headers.source_be;
    let own = if kind == ADVERTISEMENT { target } else { requester };
    if !own.is_none() && !own.is_link_local() {
        let key = SourceKey {
            container: scratch.sender.container,
            address: own,
        };
        let Some(source) = SOURCES.read(key) else {
            return Verdict::drop(DropReason::SpoofedNeighbour);
        };
        // A container may send on an interface other than the one that has the source address. So also try
        // the source address's network.
        if !is_neighbour(scratch.network.vni, &target) {
            scratch.network.vni = source.network;
        }
    }
    if kind == ADVERTISEMENT
        || requester.is_none()
        || requester == target
        || !is_neighbour(scratch.network.vni, &target)
    {
        return Verdict::drop(DropReason::NeighbourUnknown);
    }
    respond(skb, &target, &requester)
}

/// Whether an IPv6 packet is a neighbour solicitation without extension headers.
#[inline(always)]
pub fn is_solicitation(skb: &Skb) -> bool {
    // Use `load_into`, not `load`. The compiler keeps the result of `load` in a register that is undefined
    // after an error, and the verifier rejects that.
    let mut byte = [0];
    skb.load_into(NEXT_HEADER_OFFSET, &mut byte).is_ok()
        && byte[0] == ICMPV6
        && skb.load_into(TYPE_OFFSET, &mut byte).is_ok()
        && byte[0] == SOLICITATION
}

/// Handles a neighbour solicitation from outside, and leaves other packets undecided. The kernel answers
/// solicitations for a floating IP as long as the node has the address. If the agent hangs, the address stays
/// after its lease has expired, so this function then drops the solicitation.
#[inline(never)]
pub fn from_uplink(skb: &mut Skb) -> Verdict {
    if !is_solicitation(skb) {
        return Verdict::UNDECIDED;
    }
    let mut target = Address::default();
    if skb.load_ipv6_address(TARGET_OFFSET, &mut target).is_err() {
        return Verdict::PASS;
    }
    let is_ingress = OWN_ADDRESSES
        .read(target)
        .is_some_and(|own| own.flags.contains(OwnAddressFlags::FLOATING_IP));
    if is_ingress && lease_end_ns(target) <= now_ns() {
        return Verdict::drop(DropReason::FloatingIpArp);
    }
    Verdict::PASS
}

#[inline(always)]
fn respond(skb: &mut Skb, target: &Address, requester: &Address) -> Verdict {
    let Ok(macs) = skb.load::<12>(0) else {
        return Verdict::drop(DropReason::ReplyFailed);
    };
    let sender = [macs[6], macs[7], macs[8], macs[9], macs[10], macs[11]];
    let made = skb
        .resize(ADVERTISEMENT_LEN as u32)
        .and_then(|()| advertise(skb, target, requester, GATEWAY_MAC))
        .and_then(|()| set_macs(skb, sender, GATEWAY_MAC));
    if made.is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    into_peer(skb, ifindex)
}

/// Whether the address exists in the network.
#[inline(always)]
fn is_neighbour(network: u32, target: &Address) -> bool {
    ENDPOINTS.read(endpoint_key(network, *target)).is_some()
        || NETWORKS
            .read(network | KEY_V6)
            .is_some_and(|n| n.gateway == *target)
}
