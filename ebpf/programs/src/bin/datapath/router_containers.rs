//! Forwards IPv4 packets for containers that act as routers. The label `skep.network.sources` lists the
//! *routed networks* behind such a container.
//!
//! As on Ethernet, the MAC addresses name the sending endpoint and the next hop. A router therefore gets
//! packets only from containers that have a route through it, and cannot attract traffic by its label alone.

use skep_ebpf_common::{
    Address, DropReason, ENDPOINT_CONTAINER, EndpointFlags, EndpointValue, GATEWAY_MAC, PolicyFlags,
};
use skep_ebpf_programs::headers::Headers;
use skep_ebpf_programs::invalid_packets::invalid_reason;
use skep_ebpf_programs::parse;
use skep_ebpf_programs::policy_decision::LocalEnds;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::maps::{ENDPOINTS, INTERFACES, ROUTERS, ReadMap};
use crate::scratch::{Path, Scratch};
use crate::skb::Skb;
use crate::transmit::{endpoint_key, is_too_big, remote_of, set_macs, to_local, to_remote_node};
use crate::{flows, policy};

global! {
    /// Forwards a container's packet if its source or destination is in a routed network. Returns `otherwise`
    /// for any other packet.
    pub fn from_container(skb, scratch, otherwise: Verdict) -> Verdict = send
}

global! {
    /// Delivers a packet from the node `peer` if its source or destination is in a routed network. Returns
    /// `otherwise` for any other packet.
    pub fn from_peer(skb, scratch, peer: u32, otherwise: Verdict) -> Verdict = receive
}

/// The MAC address in ARP replies for `address_be`. Only routers need a distinct MAC address.
#[inline(always)]
pub fn arp_mac(network: u32, address_be: u32) -> [u8; 6] {
    match ROUTERS.read(endpoint_key(network, address_be)) {
        Some(_) => address_be.mac(0),
        None => GATEWAY_MAC,
    }
}

/// Returns the address to use in the spoofing check of an ARP request. It can differ from `sender_be`,
/// because a router may send requests from its address in a routed network, such as its tunnel address.
#[inline(always)]
pub fn arp_sender(network: u32, mac: [u8; 6], sender_be: u32) -> u32 {
    if owns(network, tail(mac), sender_be) {
        tail(mac)
    } else {
        sender_be
    }
}

/// Whether the sender chose a next hop other than the network's gateway.
#[inline(always)]
pub fn has_next_hop(skb: &Skb) -> bool {
    parse::ethernet(skb).is_some_and(|ethernet| tail(ethernet.destination) != tail(GATEWAY_MAC))
}

#[inline(always)]
fn send<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, otherwise: Verdict) -> Verdict {
    let (Some(interface), Some(ethernet)) = (INTERFACES.read(skb.ifindex()), parse::ethernet(skb)) else {
        return otherwise;
    };
    let sender_be = A::of(&interface.address);
    let hop_be = endpoint_of(ethernet.destination, scratch.packet.headers.destination_be);
    let Some(hop) = next_hop(&scratch.packet.headers, interface.network, sender_be, hop_be) else {
        return otherwise;
    };
    if let Some(reason) = invalid_reason(&scratch.packet.headers) {
        return Verdict::drop(reason);
    }
    if hop.flags.contains(EndpointFlags::POLICY) || interface.policy.contains(PolicyFlags::OVERLAY) {
        scratch.network.vni = interface.network;
        let verdict = check_policy(scratch, sender_be, hop_be, LocalEnds::from_sender_to(hop.ifindex));
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if hop.ifindex != 0 {
        return to_local(skb, hop_be.mac(0), hop.ifindex);
    }
    scratch.network.mtu = interface.network_config.mtu;
    scratch.network.encrypted = (hop.flags & EndpointFlags::ENCRYPTED).bits();
    let remote = remote_of(&mut scratch.network, hop.node);
    if remote == 0 {
        return Verdict::refuse(DropReason::DeadNode);
    }
    if is_too_big(skb, &scratch.packet.headers, scratch.network.mtu) {
        scratch.reply.icmp_source_be = A::of(&interface.network_config.gateway);
        return Verdict::TOO_BIG;
    }
    if set_macs(skb, hop_be.mac(0), sender_be.mac(0)).is_err() {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_remote_node(skb, interface.network, remote)
}

#[inline(always)]
fn receive<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, peer: u32, otherwise: Verdict) -> Verdict {
    let Some(ethernet) = parse::ethernet(skb) else {
        return otherwise;
    };
    let sender_be = endpoint_of(ethernet.source, scratch.packet.headers.source_be);
    let hop_be = endpoint_of(ethernet.destination, scratch.packet.headers.destination_be);
    let Some(hop) = next_hop(&scratch.packet.headers, scratch.network.vni, sender_be, hop_be) else {
        return otherwise;
    };
    let sender = ENDPOINTS.read(endpoint_key(scratch.network.vni, sender_be));
    let is_encrypted = hop.flags.contains(EndpointFlags::ENCRYPTED);
    let Some(sender) = sender.filter(|sender| sender.node == peer) else {
        return otherwise;
    };
    if hop.ifindex == 0 || is_encrypted != (scratch.network.encrypted != 0) {
        return otherwise;
    }
    if (sender.flags | hop.flags).contains(EndpointFlags::POLICY) {
        let verdict = check_policy(scratch, sender_be, hop_be, LocalEnds::RECEIVER);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    to_local(skb, hop_be.mac(0), hop.ifindex)
}

/// Applies network policy. The clients behind a router have the router's identity.
#[inline(always)]
fn check_policy<A: Family>(scratch: &mut Scratch<A>, sender_be: A, hop_be: A, local: LocalEnds) -> Verdict {
    // Router containers forward only IPv4. The IPv6 instance of this generic function is compiled but never
    // used, and the early return keeps it within the stack limit.
    if A::IS_IPV6 {
        return Verdict::drop(DropReason::UnsupportedProtocol);
    }
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    scratch.policy.path = Path {
        source_be: scratch.packet.headers.tuple.source_be,
        destination_be: scratch.packet.headers.destination_be,
        sender_be,
        receiver_be: hop_be,
    };
    policy::check(scratch, local)
}

/// Returns the endpoint of the next hop, `hop_be`. Requires that the sender owns the packet's source address,
/// and that the next hop owns its destination address.
#[inline(always)]
fn next_hop<A: Family>(
    headers: &Headers<A>,
    network: u32,
    sender_be: A,
    hop_be: A,
) -> Option<&'static EndpointValue> {
    // Check the source in the IP header and the source of the flow. They can differ in an ICMP error.
    let is_allowed = owns(network, sender_be, headers.source_be)
        && owns(network, sender_be, headers.tuple.source_be)
        && owns(network, hop_be, headers.destination_be);
    if !is_allowed {
        return None;
    }
    ENDPOINTS
        .read(endpoint_key(network, hop_be))
        .filter(|hop| hop.kind == ENDPOINT_CONTAINER && !hop.flags.contains(EndpointFlags::INGRESS))
}

/// Whether the address is the endpoint's own, or in a network that the endpoint routes for.
#[inline(never)]
fn owns<A: Family>(network: u32, endpoint_be: A, address_be: A) -> bool {
    let Some(v4_be) = address_be.address().to_v4() else {
        return false;
    };
    endpoint_be == address_be
        || ROUTERS
            .read(endpoint_key(network, endpoint_be))
            .is_some_and(|router| router.contains(v4_be))
}

/// Returns the address of the endpoint with this MAC address. For the gateway's MAC address, which identifies
/// no endpoint, returns `address_be`.
#[inline(always)]
fn endpoint_of<A: Family>(mac: [u8; 6], address_be: A) -> A {
    if tail(mac) == tail(GATEWAY_MAC) {
        address_be
    } else {
        A::of(&Address::v4(tail(mac)))
    }
}

#[inline(always)]
fn tail(mac: [u8; 6]) -> u32 {
    u32::from_ne_bytes([mac[2], mac[3], mac[4], mac[5]])
}
