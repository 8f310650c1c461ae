//! Delivers a container's UDP broadcast and multicast to the other containers of its network on this node.
//! Network policy treats each copy like a datagram to its receiver. `multicast_replies.rs` admits replies.
//!
//! Every container gets all groups, and its kernel discards those that it has not joined. The frame stays
//! unchanged, as on a bridge, so a TTL of 1 is enough.

use core::ops::ControlFlow::Continue;

use aya_ebpf::helpers::bpf_clone_redirect;
use skep_ebpf_common::{DropReason, MAX_RECEIVERS, MULTICAST_BUCKETS, PolicyFlags};
use skep_ebpf_programs::multicast::unsupported_reason;
use skep_ebpf_programs::verdict::Verdict;

use crate::bounded_loops::repeat;
use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{BROADCAST_ADDRESSES, INTERFACES, MULTICAST_QUOTAS, MULTICAST_RECEIVERS, ReadMap};
use crate::scratch::Scratch;
use crate::shared::SharedMap;
use crate::skb::Skb;
use crate::transmit::{endpoint_key, out_of};
use crate::verdict::count_dropped_copy;
use crate::{flows, multicast_replies, policy};

/// Whether the packet is for the broadcast address of one of its network's subnets. Only a frame to the
/// broadcast MAC address needs a lookup.
#[inline(always)]
pub fn is_subnet_broadcast<A: Family>(skb: &Skb, scratch: &Scratch<A>) -> bool {
    !A::IS_IPV6
        && skb.is_broadcast()
        && BROADCAST_ADDRESSES
            .get_ptr(endpoint_key(
                scratch.network.vni,
                scratch.packet.headers.destination_be,
            ))
            .is_some()
}

global! {
    /// Delivers a packet whose source is verified. The last receiver gets the packet itself, and the others
    /// get copies.
    pub fn deliver(skb, scratch) -> Verdict = deliver_to_all
}

#[inline(always)]
fn deliver_to_all<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let verdict = prepare(scratch);
    if verdict != Verdict::UNDECIDED {
        return verdict;
    }
    let Some(receivers) = MULTICAST_RECEIVERS.read(scratch.network.vni | A::KEY_BIT) else {
        return Verdict::drop(DropReason::UnsupportedProtocol);
    };
    let count = receivers.count;
    if count > MAX_RECEIVERS as u32 || !take_quota(scratch, count) {
        return Verdict::drop(DropReason::MulticastLimit);
    }
    scratch.multicast.pending = 0;
    let context = skb.raw();
    let shared = &mut *scratch;
    repeat(count, move |index| {
        // The remainder proves to the verifier that the index is in bounds.
        let ifindex = receivers.ifindexes[index as usize % MAX_RECEIVERS];
        offer(&mut Skb::new(context), shared, ifindex);
        Continue(())
    });
    if scratch.multicast.pending == 0 {
        return Verdict::drop(DropReason::NoReceiver);
    }
    // Record only a query that has a receiver, so that refused queries evict no others. No reply can come
    // earlier, because the copies wait in this CPU's backlog until the program ends.
    if scratch.sender.policy.contains(PolicyFlags::OVERLAY) && !multicast_replies::record_query(scratch) {
        return Verdict::drop(DropReason::FlowTableFull);
    }
    // `into_peer` would mark the packet as unicast, and the receiver might then answer it with an error.
    out_of(skb, scratch.multicast.pending)
}

global! {
    /// Checks the packet's protocol, and sets its ports, the clock and the sender's end of the policy's path.
    /// This is a separate function to save stack.
    fn prepare(scratch) -> Verdict = check_and_prepare
}

#[inline(always)]
fn check_and_prepare<A: Family>(scratch: &mut Scratch<A>) -> Verdict {
    if let Some(reason) = unsupported_reason(&scratch.packet.headers) {
        return Verdict::drop(reason);
    }
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    scratch.packet.read_clock();
    scratch.policy.path.source_be = scratch.packet.headers.source_be;
    scratch.policy.path.sender_be = scratch.packet.headers.source_be;
    Verdict::UNDECIDED
}

/// Counts `copies` against the sender's quota. Returns `false` if they exceed it.
#[inline(always)]
fn take_quota<A: Family>(scratch: &Scratch<A>, copies: u32) -> bool {
    let quota = MULTICAST_QUOTAS.shared(scratch.sender.container % MULTICAST_BUCKETS);
    quota.is_some_and(|quota| quota.update(|quota| quota.take(scratch.packet.now_s, copies)))
}

global! {
    /// Makes the container behind `ifindex` the pending receiver, if it may get the packet. The previous
    /// pending receiver then gets a copy. Always returns 0.
    fn offer(skb, scratch, ifindex: u32) -> u32 = offer_to
}

#[inline(always)]
fn offer_to<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, ifindex: u32) -> u32 {
    let Some(receiver) = INTERFACES.read(ifindex | A::KEY_BIT) else {
        return 0;
    };
    // The sender's kernel makes the sender's own copy (`IP_MULTICAST_LOOP`). The network can differ while
    // user space changes the maps.
    if receiver.container == scratch.sender.container || receiver.network != scratch.network.vni {
        return 0;
    }
    if (receiver.policy | scratch.sender.policy).contains(PolicyFlags::OVERLAY) {
        scratch.policy.path.destination_be = A::of(&receiver.address);
        scratch.policy.path.receiver_be = A::of(&receiver.address);
        let verdict = policy::check_copy(scratch);
        if verdict != Verdict::UNDECIDED {
            count_dropped_copy(verdict.reason_number());
            return 0;
        }
    }
    let previous = scratch.multicast.pending;
    scratch.multicast.pending = ifindex;
    // SAFETY: the context is the program's own. If the device is gone, the helper returns an error.
    if previous != 0 && unsafe { bpf_clone_redirect(skb.raw(), previous, 0) } != 0 {
        count_dropped_copy(DropReason::CopyFailed as u32);
    }
    0
}
