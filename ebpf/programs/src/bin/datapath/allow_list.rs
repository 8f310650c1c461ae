//! Decides whether an outside client may connect to a restricted published port (`skep.ingress.allow`). Nodes
//! of the swarm are always allowed. So are their containers, whose packets carry their node's address. If a
//! client is not allowed, its new connections are dropped silently and its open TCP connections are reset.

use aya_ebpf::maps::lpm_trie::Key;
use skep_ebpf_common::{AllowedKey, DropReason};
use skep_ebpf_programs::headers::{FORM_ERROR, Headers, TCP, TCP_RST};
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::link_layer::is_secondary;
use crate::maps::{ALLOWED, PEERS, ReadMap};

/// Checks the client against the port's allow list, which has the number `set`. Runs on the entry node, for
/// each packet to a port with such a list.
#[inline(never)]
pub fn check<A: Family>(headers: &Headers<A>, set: u32, ifindex: u32) -> Verdict {
    // Check the flow's source instead of the source in the IP header, because the packet may be an ICMP error
    // from a router.
    let address = headers.tuple.source_be.address();
    let key = AllowedKey {
        set: set | A::KEY_BIT,
        address,
    };
    if ALLOWED.get(Key::new(AllowedKey::BITS, key)).is_some() {
        return Verdict::UNDECIDED;
    }
    if PEERS.read(address).is_some() && !is_secondary(ifindex) {
        return Verdict::UNDECIDED;
    }
    reject(headers, DropReason::NotAllowed)
}

/// Returns the verdict for a packet of a client that may not connect.
#[inline(always)]
pub fn reject<A: Family>(headers: &Headers<A>, reason: DropReason) -> Verdict {
    if headers.protocol != TCP || headers.form == FORM_ERROR || headers.opens() {
        return Verdict::drop(reason);
    }
    // Let the client's resets through. Its other segments are refused with a reset below. The client responds
    // with a reset of its own, which must reach the task to close the connection there.
    if headers.tcp_flags & TCP_RST != 0 {
        return Verdict::UNDECIDED;
    }
    Verdict::refuse(reason)
}
