//! Sends other nodes' echo packets back to them. The reply shows that this node's data plane works even while
//! its agent is down. `ingress/failover/src/io/echo.rs` sends the packets.

use skep_ebpf_common::{DropReason, ECHO_PAYLOAD};
use skep_ebpf_programs::headers::{FORM_UNFRAGMENTED, Headers, UDP};
use skep_ebpf_programs::packet::{L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::maps::{PEERS, ReadMap, probe_port_be};
use crate::reject::swap_macs;
use crate::skb::Skb;
use crate::transmit::out_of;

const UDP_HEADER: usize = 8;

/// Whether the packet has the size and port of an echo packet. Packets from the probe port are excluded, so
/// that echoes cannot loop.
#[inline(always)]
pub fn is_candidate<A: Family>(headers: &Headers<A>) -> bool {
    headers.protocol == UDP
        && headers.form == FORM_UNFRAGMENTED
        && headers.tuple.destination_port_be == probe_port_be()
        && headers.tuple.source_port_be != probe_port_be()
        && usize::from(headers.length) == A::HEADER + UDP_HEADER + ECHO_PAYLOAD.len()
}

/// Sends the packet back if it is an echo packet from another node. Swapping addresses and ports changes no
/// checksum.
#[inline(never)]
pub fn reflect<A: Family>(skb: &mut Skb, headers: &Headers<A>) -> Verdict {
    let udp = L3 + A::HEADER;
    let is_from_node = PEERS.read(headers.source_be.address()).is_some();
    let is_echo = skb
        .load::<4>(udp + UDP_HEADER)
        .is_ok_and(|payload| payload == ECHO_PAYLOAD);
    if !is_from_node || !is_echo {
        return Verdict::PASS;
    }
    let [s0, s1] = headers.tuple.source_port_be.to_ne_bytes();
    let [d0, d1] = headers.tuple.destination_port_be.to_ne_bytes();
    let swapped = A::swap_addresses(skb, &headers.source_be, &headers.destination_be)
        .and_then(|()| skb.store(udp, &[d0, d1, s0, s1]))
        .and_then(|()| swap_macs(skb));
    if swapped.is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    out_of(skb, ifindex)
}
