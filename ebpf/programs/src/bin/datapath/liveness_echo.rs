//! Sends other nodes' echo packets back to them. A reply shows that this node's data plane works, or that one
//! of its tasks runs, even while its agent is down. `echo.rs` and `task_echo.rs` in `ingress/failover/src/io/`
//! send the packets.

use skep_ebpf_common::{DropReason, ECHO_PAYLOAD, TASK_ECHO_LENGTH, TASK_ECHO_MAGIC};
use skep_ebpf_programs::headers::{FORM_UNFRAGMENTED, Headers, UDP};
use skep_ebpf_programs::packet::{L3, Packet};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::maps::{PEERS, ReadMap, TASK_DEVICES, probe_port_be};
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
        && (usize::from(headers.length) == A::HEADER + UDP_HEADER + ECHO_PAYLOAD.len()
            || usize::from(headers.length) == A::HEADER + UDP_HEADER + TASK_ECHO_LENGTH)
}

#[inline(always)]
fn needs_reply(skb: &Skb, payload: usize) -> bool {
    // The verifier refuses a match on the `Result`, because it reads the bytes that an error leaves undefined.
    let word = |offset| skb.load::<4>(offset).unwrap_or_default();
    match word(payload) {
        ECHO_PAYLOAD => true,
        TASK_ECHO_MAGIC => {
            let key = u32::from_be_bytes(word(payload + TASK_ECHO_MAGIC.len()));
            TASK_DEVICES.get_ifindex(key).is_some()
        }
        _ => false,
    }
}

/// Sends the packet back if it is an echo packet from another node. Swapping addresses and ports changes no
/// checksum.
#[inline(never)]
pub fn reflect<A: Family>(skb: &mut Skb, headers: &Headers<A>) -> Verdict {
    let udp = L3 + A::HEADER;
    let is_from_node = PEERS.read(headers.source_be.address()).is_some();
    if !is_from_node || !needs_reply(skb, udp + UDP_HEADER) {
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
