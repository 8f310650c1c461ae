//! Protects published ports from floods. During a SYN flood, this file may drop a client's first packet, to
//! make the client send the packet again. This file also counts the UDP flows of each sender. See
//! `src/flood_detection.rs` for the limits and times.

use skep_ebpf_common::hash::{client_hash, flow_hash};
use skep_ebpf_common::{Address, SENDER_BUCKETS, SYN_BUCKETS};
use skep_ebpf_programs::flood_detection::{LocalHandshakes, VerifiedClient};

use crate::family::Family;
use crate::maps::{HANDSHAKES, RECENT_SYNS, SYN_VERIFIED, UDP_QUOTAS, max_handshakes};
use crate::scratch::PacketScratch;
use crate::shared::SharedMap;

/// Counts a SYN from outside. Returns whether the SYN must be dropped because of a flood. A flood begins when
/// there are more unfinished handshakes in a second than `FINISHED_TCP` can hold. A flood fills the table of
/// waiting flows, so its flows go there and would evict each other. `hash` is the hash of the SYN's flow.
#[inline(never)]
pub fn must_retransmit<A: Family>(packet: &PacketScratch<A>, local: &mut LocalHandshakes, hash: u32) -> bool {
    let Some(handshakes) = HANDSHAKES.shared(0) else {
        return false;
    };
    if !handshakes.update(|handshakes| handshakes.begin(local, packet.now_s, max_handshakes())) {
        return false;
    }
    let (bucket, fingerprint) = bucket_of(&packet.headers.tuple.source_be.address());
    let known = SYN_VERIFIED.shared(bucket);
    if known.is_some_and(|known| known.get().is(fingerprint, packet.now_s)) {
        return false;
    }
    let Some(recent) = RECENT_SYNS.shared(hash % SYN_BUCKETS) else {
        return false;
    };
    let mut syns = recent.get();
    let is_first = !syns.check_and_insert((hash >> 16) as u16);
    if is_first {
        recent.set(syns);
    }
    is_first
}

/// Records that the client of `packet.key` has completed its handshake. Always returns 0.
#[inline(never)]
pub fn record_handshake<A: Family>(packet: &PacketScratch<A>, local: &mut LocalHandshakes) -> u32 {
    if let Some(handshakes) = HANDSHAKES.shared(0) {
        handshakes.update(|handshakes| handshakes.finish(local));
    }
    let (bucket, fingerprint) = bucket_of(&packet.key.client);
    if let Some(known) = SYN_VERIFIED.shared(bucket) {
        known.ensure(VerifiedClient::new(fingerprint, packet.now_s));
    }
    0
}

/// Counts a new UDP flow of the client of `packet.key`. Returns whether the flow exceeds the quota of the
/// client's address (IPv6: its /64).
#[inline(never)]
pub fn is_over_quota<A: Family>(packet: &PacketScratch<A>) -> bool {
    let quota = UDP_QUOTAS.shared(client_hash(0, &packet.key.client) as u32 % SENDER_BUCKETS);
    quota.is_some_and(|quota| !quota.update(|quota| quota.take(packet.now_s)))
}

/// Returns a client's bucket and fingerprint.
#[inline(always)]
fn bucket_of(client: &Address) -> (u32, u16) {
    let hash = flow_hash(0, client, 0, 0, 0) as u32;
    (hash % SYN_BUCKETS, (hash >> 16) as u16)
}
