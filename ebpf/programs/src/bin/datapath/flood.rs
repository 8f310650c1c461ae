//! Protects published ports from floods. During a SYN flood, this file may drop a client's first packet, to make the client send the
//! packet again. This file also counts the UDP flows of each sender. See `src/flood.rs` for the limits and times.

use skep_ebpf_common::hash::{client_hash, flow_hash};
use skep_ebpf_common::{Address, HEARD_GROUPS, SENDER_GROUPS};
use skep_ebpf_programs::flood::Known;

use crate::family::Family;
use crate::maps::{HANDSHAKES, HEARD, KNOWN, OPENED, half_open_flows};
use crate::work::Work;

/// The first packet of a connection from outside. 1: there is a flood, and it must come again. More handshakes than there is
/// room for would evict each other in any case.
#[inline(never)]
pub fn must_come_again<A: Family>(work: &Work<A>) -> u32 {
    let Some(handshakes) = HANDSHAKES.get_ptr_mut(0) else {
        return 0;
    };
    // SAFETY, here and below: plain numbers that any CPU may write.
    if !unsafe { &mut *handshakes }.begin(work.now_s, half_open_flows()) {
        return 0;
    }
    let (group, mark) = place(&work.headers.tuple.source_be.address());
    if KNOWN.get(group).is_some_and(|known| known.is(mark, work.now_s)) {
        return 0;
    }
    let Some(heard) = HEARD.get_ptr_mut(work.hash % HEARD_GROUPS) else {
        return 0;
    };
    u32::from(!unsafe { &mut *heard }.again((work.hash >> 16) as u16))
}

/// The client of `work.key` has finished its handshake. 0: that is all.
#[inline(never)]
pub fn note_finished<A: Family>(work: &Work<A>) -> u32 {
    let (group, mark) = place(&work.key.client);
    if let (Some(handshakes), Some(known)) = (HANDSHAKES.get_ptr_mut(0), KNOWN.get_ptr_mut(group)) {
        unsafe {
            (*handshakes).finish();
            *known = Known::note(mark, work.now_s);
        }
    }
    0
}

/// Counts a new UDP flow of the client of `work.key`. 1: the flow is beyond the share of the client's address (IPv6: its /64).
#[inline(never)]
pub fn is_beyond_share<A: Family>(work: &Work<A>) -> u32 {
    let group = client_hash(0, &work.key.client) as u32 % SENDER_GROUPS;
    let Some(opened) = OPENED.get_ptr_mut(group) else {
        return 0;
    };
    u32::from(!unsafe { &mut *opened }.take(work.now_s))
}

/// Group and mark of a client.
#[inline(always)]
fn place(client: &Address) -> (u32, u16) {
    let hash = flow_hash(0, client, 0, 0, 0) as u32;
    (hash % HEARD_GROUPS, (hash >> 16) as u16)
}
