//! Sends the knocks of other nodes back, so that they know that this data plane works while its agent does not answer.
//! `probe/src/io/knock.rs` sends the knocks.

use skep_ebpf_common::{DropReason, KNOCK};
use skep_ebpf_programs::headers::{FORM_WHOLE, UDP};
use skep_ebpf_programs::packet::{L3, Packet};

use crate::family::Family;
use crate::maps::{PEERS, probe_port_be};
use crate::reply::swap_macs;
use crate::send::out_of;
use crate::skb::Skb;
use crate::verdict::{Code, PASS, drop};
use crate::work::Work;

const UDP_HEADER: usize = 8;

/// Whether the packet has the size and the port of a knock. An answer comes from the probe port, and is never answered again.
#[inline(always)]
pub fn is_likely<A: Family>(work: &Work<A>) -> bool {
    let headers = &work.headers;
    headers.protocol == UDP
        && headers.form == FORM_WHOLE
        && headers.tuple.destination_port_be == probe_port_be()
        && headers.tuple.source_port_be != probe_port_be()
        && usize::from(headers.length) == A::HEADER + UDP_HEADER + KNOCK.len()
}

/// Sends the packet back if it is a knock of another node. Swapping addresses and ports changes no checksum.
#[inline(never)]
pub fn answer<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let (headers, udp) = (&work.headers, L3 + A::HEADER);
    // SAFETY: only the presence of the entry matters.
    let is_from_node = unsafe { PEERS.get(headers.source_be.address()) }.is_some();
    let is_knock = skb
        .load::<4>(udp + UDP_HEADER)
        .is_ok_and(|payload| payload == KNOCK);
    if !is_from_node || !is_knock {
        return PASS;
    }
    let [s0, s1] = headers.tuple.source_port_be.to_ne_bytes();
    let [d0, d1] = headers.tuple.destination_port_be.to_ne_bytes();
    let turned = A::turn(skb, &headers.source_be, &headers.destination_be)
        .and_then(|()| skb.store(udp, &[d0, d1, s0, s1]))
        .and_then(|()| swap_macs(skb));
    if turned.is_err() {
        return drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    out_of(skb, ifindex)
}
