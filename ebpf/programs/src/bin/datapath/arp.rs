//! Answers ARP requests from containers for addresses in their network. Also answers requests from outside
//! for a floating IP that is active on this node. Drops packets with forged ARP senders. `neighbour.rs`
//! handles IPv6.

use aya_ebpf::helpers::bpf_ktime_get_ns;
use skep_ebpf_common::{Address, DropReason, GATEWAY_MAC, OwnAddressFlags, SourceKey};
use skep_ebpf_programs::family::Ip;
use skep_ebpf_programs::packet::Packet;
use skep_ebpf_programs::parse;
use skep_ebpf_programs::response::arp_reply;
use skep_ebpf_programs::verdict::Verdict;

use crate::maps::{
    ACTIVE_NODES, ENDPOINTS, NETWORKS, OWN_ADDRESSES, ReadMap, SOURCES, is_host_placeholder, resolver_be,
};
use crate::router_containers::{arp_mac, arp_sender};
use crate::scratch::Scratch;
use crate::skb::Skb;
use crate::transmit::{endpoint_key, into_peer, out_of};

/// Handles ARP from a container. `scratch.network.vni` must be the interface's network. ARP probes (RFC 5227)
/// and announcements are dropped: they detect address conflicts, which cannot occur here.
#[inline(never)]
pub fn from_container(skb: &mut Skb, scratch: &mut Scratch<u32>) -> Verdict {
    let Some(arp) = parse::arp(skb) else {
        return Verdict::drop(DropReason::Malformed);
    };
    let key = SourceKey {
        container: scratch.sender.container,
        address: Address::v4(arp_sender(scratch.network.vni, arp.sender_mac, arp.sender_be)),
    };
    let Some(source) = SOURCES.read(key) else {
        return Verdict::drop(DropReason::SpoofedArp);
    };
    let network = source.network;
    let own = is_own_mac(scratch.sender.container, arp.sender_mac, arp.sender_be);
    if !own {
        return Verdict::drop(DropReason::SpoofedArp);
    }
    if !arp.request || arp.target_be == arp.sender_be {
        return Verdict::drop(DropReason::ArpUnknown);
    }
    // Answer every request from the task's ingress address, whatever its target. The task replies to clients
    // of published ports from that address. A client may have an address inside one of the task's subnets,
    // and the task then sends an ARP request for the client.
    let is_for_client = arp.sender_be == scratch.sender.ingress_be;
    // Look for the target both in the source address's network and in the interface's network. They can
    // differ, because a container may send on an interface other than the one that has the source address.
    if !is_for_client
        && !is_neighbour(network, arp.target_be)
        && !is_neighbour(scratch.network.vni, arp.target_be)
    {
        return Verdict::drop(DropReason::ArpUnknown);
    }
    let mac = arp_mac(scratch.network.vni, arp.target_be);
    if skb.store(0, &arp_reply(&arp, mac)).is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    into_peer(skb, ifindex)
}

/// Whether the address exists in the network. The resolver exists in every network.
#[inline(always)]
fn is_neighbour(network: u32, target_be: u32) -> bool {
    target_be == resolver_be()
        || ENDPOINTS.read(endpoint_key(network, target_be)).is_some()
        || NETWORKS
            .read(network)
            .is_some_and(|n| n.gateway == Address::v4(target_be))
}

/// Handles ARP from the node itself. Answers only for the link-local addresses that stand for published
/// ports: the mesh address and the placeholders.
#[inline(never)]
pub fn from_host(skb: &mut Skb) -> Verdict {
    let Some(arp) = parse::arp(skb) else {
        return Verdict::drop(DropReason::Malformed);
    };
    if !arp.request || !is_host_placeholder(arp.target_be) {
        return Verdict::drop(DropReason::ArpUnknown);
    }
    if skb.store(0, &arp_reply(&arp, GATEWAY_MAC)).is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    let ifindex = skb.ifindex();
    out_of(skb, ifindex)
}

/// Handles ARP from outside. Only the active node answers for a floating IP, and only during its lease. So a
/// node without a running agent stops answering, even if its stack still has the address.
#[inline(never)]
pub fn from_uplink(skb: &mut Skb) -> Verdict {
    let Some(arp) = parse::arp(skb) else {
        return Verdict::PASS;
    };
    if !arp.request {
        return Verdict::PASS;
    }
    let Some(own) = OWN_ADDRESSES.read(Address::v4(arp.target_be)) else {
        return Verdict::PASS;
    };
    if !own.flags.contains(OwnAddressFlags::FLOATING_IP) {
        return Verdict::PASS;
    }
    let mac = own.mac;
    let own_ifindex = own.ifindex;
    let held = lease_end_ns(arp.target_be) > now_ns();
    let announced = arp.sender_be == arp.target_be;
    if announced && !held {
        // This is another node's gratuitous ARP. The stack must see it to update its neighbour table.
        return Verdict::PASS;
    }
    let ifindex = skb.ifindex();
    if announced || !held || own_ifindex != ifindex {
        return Verdict::drop(DropReason::FloatingIpArp);
    }
    if skb.store(0, &arp_reply(&arp, mac)).is_err() {
        return Verdict::drop(DropReason::ReplyFailed);
    }
    out_of(skb, ifindex)
}

/// Returns when this node's lease on a floating IP ends, or 0 if it has no lease.
#[inline(always)]
pub fn lease_end_ns<A: Ip>(address_be: A) -> u64 {
    ACTIVE_NODES
        .read(address_be.address())
        .map_or(0, |holder| holder.until_ns)
}

/// Returns the current time, on the same clock as [`lease_end_ns`].
#[inline(always)]
pub fn now_ns() -> u64 {
    // SAFETY: the helper takes no arguments.
    unsafe { bpf_ktime_get_ns() }
}

/// Whether `mac` is derived from one of the container's IPv4 addresses. `likely_be` is the address that most
/// likely matches. If it does match, no map lookup is needed.
#[inline(always)]
pub fn is_own_mac(container: u32, mac: [u8; 6], likely_be: u32) -> bool {
    if mac[0] != 0x02 || mac[1] != 0x42 {
        return false;
    }
    let address_be = u32::from_ne_bytes([mac[2], mac[3], mac[4], mac[5]]);
    if address_be == likely_be {
        return true;
    }
    let key = SourceKey {
        container,
        address: Address::v4(address_be),
    };
    SOURCES.read(key).is_some()
}
