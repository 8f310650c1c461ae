//! Answers IPv6 neighbour discovery requests from containers. Drops forged neighbour messages, router advertisements and redirects.
//! Also keeps a node without the lease from answering for an ingress address.
//! See `src/neighbour.rs` for the message format, and `arp.rs` for IPv4.

use skep_ebpf_common::{Address, DropReason, GATEWAY_MAC, OWN_INGRESS, SIDE_V6, SourceKey};
use skep_ebpf_programs::family::Ip;
use skep_ebpf_programs::headers::ICMPV6;
use skep_ebpf_programs::neighbour::{
    ADVERTISEMENT, ANSWER, REDIRECT, ROUTER_ADVERTISEMENT, SOLICITATION, advertise, target,
};
use skep_ebpf_programs::packet::{L3, Packet};

use crate::arp::{now_ns, until_ns};
use crate::maps::{ENDPOINTS, NETWORKS, OWN_ADDRESSES, SOURCES};
use crate::send::{endpoint_key, into_peer, set_macs};
use crate::skb::Skb;
use crate::verdict::{Code, PASS, UNDECIDED, drop};
use crate::work::Work;

/// First 16 bits of link-local addresses that containers give themselves.
const LINK_LOCAL: [u8; 2] = [0xfe, 0x80];

/// Offsets in a frame without extension headers.
const NEXT_HEADER_OFFSET: usize = L3 + 6;
const TYPE_OFFSET: usize = L3 + Address::HEADER;
const TARGET_OFFSET: usize = TYPE_OFFSET + 8;

/// The frame's sender is the container itself; `work.network` is the interface's. Probes of one's own address and announcements are swallowed:
/// addresses are given out once.
#[inline(never)]
pub fn from_container(skb: &mut Skb, work: &mut Work<Address>) -> Code {
    let kind = work.headers.icmp_type;
    if kind == ROUTER_ADVERTISEMENT || kind == REDIRECT {
        return drop(DropReason::RouterClaim);
    }
    if kind != SOLICITATION && kind != ADVERTISEMENT {
        return drop(DropReason::UnsupportedProtocol);
    }
    let Some(target) = target(skb, &work.headers) else {
        return drop(DropReason::Malformed);
    };
    let asker = work.headers.source_be;
    let own = if kind == ADVERTISEMENT { target } else { asker };
    if !own.is_none() && !is_link_local(&own) {
        let key = SourceKey {
            container: work.container,
            address: own,
        };
        // SAFETY: plain numbers.
        let Some(source) = (unsafe { SOURCES.get(key) }) else {
            return drop(DropReason::SpoofedNeighbour);
        };
        // A reply may leave by another interface than its address belongs to; then so does the question for its next hop.
        if !is_neighbour(work.network, &target) {
            work.network = source.network;
        }
    }
    if kind == ADVERTISEMENT || asker.is_none() || asker == target || !is_neighbour(work.network, &target) {
        return drop(DropReason::NeighbourUnknown);
    }
    answer(skb, &target, &asker)
}

/// Whether an IPv6 packet is a neighbour solicitation without extension headers.
#[inline(always)]
pub fn is_solicitation(skb: &Skb) -> bool {
    // The compiler packs the result of `load` into a register that is undefined after an error, which the verifier refuses.
    let mut byte = [0];
    skb.load_into(NEXT_HEADER_OFFSET, &mut byte).is_ok()
        && byte[0] == ICMPV6
        && skb.load_into(TYPE_OFFSET, &mut byte).is_ok()
        && byte[0] == SOLICITATION
}

/// Handles a solicitation from outside, and leaves other packets undecided. The holder's kernel answers for an ingress address. A node
/// whose agent hangs keeps the address for longer than its lease, so its kernel must not see the solicitation.
#[inline(never)]
pub fn from_uplink(skb: &mut Skb) -> Code {
    if !is_solicitation(skb) {
        return UNDECIDED;
    }
    let mut target = Address::default();
    if skb.load_long_address(TARGET_OFFSET, &mut target).is_err() {
        return PASS;
    }
    // SAFETY: plain numbers that user space replaces as a whole.
    let is_ingress = unsafe { OWN_ADDRESSES.get(target) }.is_some_and(|own| own.flags & OWN_INGRESS != 0);
    if is_ingress && until_ns(target) <= now_ns() {
        return drop(DropReason::IngressArp);
    }
    PASS
}

#[inline(always)]
fn answer(skb: &mut Skb, target: &Address, asker: &Address) -> Code {
    let Ok(macs) = skb.load::<12>(0) else {
        return drop(DropReason::ReplyFailed);
    };
    let sender = [macs[6], macs[7], macs[8], macs[9], macs[10], macs[11]];
    let made = skb
        .resize(ANSWER as u32)
        .and_then(|()| advertise(skb, target, asker, GATEWAY_MAC))
        .and_then(|()| set_macs(skb, sender, GATEWAY_MAC));
    if made.is_err() {
        return drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    into_peer(skb, ifindex)
}

#[inline(always)]
fn is_link_local(address: &Address) -> bool {
    let first = address.words_be[0].to_ne_bytes();
    first[0] == LINK_LOCAL[0] && first[1] & 0xc0 == LINK_LOCAL[1]
}

/// Has the network such an address?
#[inline(always)]
fn is_neighbour(network: u32, target: &Address) -> bool {
    // SAFETY: plain numbers that user space replaces as a whole.
    unsafe { ENDPOINTS.get(endpoint_key(network, *target)) }.is_some()
        || unsafe { NETWORKS.get(network | SIDE_V6) }.is_some_and(|n| n.gateway == *target)
}
