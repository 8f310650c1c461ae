//! Handles packets from containers. Drops packets with a forged IP or MAC source, and keeps internal networks
//! closed to the outside. `vip.rs` handles packets to a virtual IP, and `mesh.rs` handles replies to clients
//! of published ports. This file handles packets to the outside, to the DNS resolver and to other
//! containers. `multicast.rs` handles broadcast and multicast.

use skep_ebpf_common::{
    Address, DropReason, ENDPOINT_VIP, EndpointFlags, NetworkFlags, NetworkValue, OwnAddressFlags,
    PolicyFlags, Setting, SourceKey,
};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, Headers, TCP, UDP};
use skep_ebpf_programs::invalid_packets::invalid_reason;
use skep_ebpf_programs::parse;
use skep_ebpf_programs::policy_decision::LocalEnds;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::global_functions::global;
use crate::headers::{read_headers, translate};
use crate::maps::{ENDPOINTS, INTERFACES, NETWORKS, OWN_ADDRESSES, ReadMap, SOURCES, resolver_be, setting};
use crate::scratch::{NetworkScratch, ReturnPath, Scratch, SenderScratch};
use crate::skb::Skb;
use crate::transmit::{endpoint_key, is_too_big, remote_of, through_tunnel, to_local};
use crate::{
    arp, flows, gwbridge, mesh, multicast, node_ports, policy, policy_leaving, port_collisions,
    router_containers, source_ports, transmit, vip,
};

const DNS_PORT: u16 = 53;
const FOREIGN_SOURCE: Verdict = Verdict::drop(DropReason::SpoofedAddress);

/// Handles one packet from a container. The callback `handle_neighbour` handles ARP or neighbour discovery.
#[inline(always)]
pub fn run<A: Family>(
    skb: &mut Skb,
    scratch: &mut Scratch<A>,
    handle_neighbour: impl Fn(&mut Skb, &mut Scratch<A>) -> Verdict,
) -> Verdict {
    match admit(skb, scratch) {
        Verdict::UNDECIDED => {}
        Verdict::NEIGHBOUR => return handle_neighbour(skb, scratch),
        Verdict::MULTICAST => return multicast::deliver(skb, scratch),
        FOREIGN_SOURCE if !A::IS_IPV6 => {
            return router_containers::from_container(skb, scratch, FOREIGN_SOURCE);
        }
        verdict => return verdict,
    }
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    scratch.history.select(skb.ifindex(), scratch.network.vni);
    if !A::IS_IPV6 && scratch.packet.headers.destination_be.address() == Address::v4(resolver_be()) {
        return to_resolver(skb, scratch);
    }
    route(skb, scratch)
}

/// Identifies and validates the sender. Sets the headers, the network and the sender in `scratch`.
#[inline(never)]
fn admit<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let Some(interface) = INTERFACES.read(skb.ifindex() | A::KEY_BIT) else {
        return Verdict::drop(A::unknown(skb.ifindex()));
    };
    scratch.sender.container = interface.container;
    scratch.network.vni = interface.network;
    scratch.sender.ingress_be = A::of(&interface.ingress);
    scratch.sender.ingress_network = interface.ingress_network;
    scratch.reply.return_path = ReturnPath::Peer;
    scratch.policy.audited = 0;
    scratch.policy.role = 0;
    let Some(ethernet) = parse::ethernet(skb) else {
        return Verdict::drop(DropReason::Malformed);
    };
    match ethernet.ethertype {
        ethertype if ethertype == A::ETHERTYPE => {}
        ETHERTYPE_ARP => return Verdict::NEIGHBOUR,
        _ => return Verdict::drop(DropReason::UnsupportedProtocol),
    }
    if read_headers(skb, &mut scratch.packet) == 0 {
        return Verdict::drop(DropReason::Malformed);
    }
    let source_be = scratch.packet.headers.source_be;
    let destination_be = scratch.packet.headers.destination_be;
    if !arp::is_own_mac(
        scratch.sender.container,
        ethernet.source,
        source_be.likely_tail(interface),
    ) {
        return Verdict::drop(DropReason::SpoofedMac);
    }
    let verdict = A::classify(&scratch.packet.headers);
    if verdict != Verdict::UNDECIDED {
        return verdict;
    }
    let is_primary_source = source_be == A::of(&interface.address);
    if is_primary_source {
        scratch.sender.vip_be = A::of(&interface.vip);
        scratch.sender.policy = interface.policy;
        enter(
            &mut scratch.network,
            &scratch.packet.headers,
            &interface.network_config,
        );
    } else if !find_source(&mut scratch.sender, &mut scratch.network, &scratch.packet.headers) {
        return FOREIGN_SOURCE;
    }
    if let Some(reason) = invalid_reason(&scratch.packet.headers) {
        return Verdict::drop(reason);
    }
    if destination_be.is_multicast() || multicast::is_subnet_broadcast(skb, scratch) {
        return Verdict::MULTICAST;
    }
    Verdict::UNDECIDED
}

/// Handles a packet to the resolver's address, on any network. That address belongs to the node, so only DNS
/// and the metrics port are allowed. Otherwise, containers could reach all ports of the node through it.
/// Other traffic must use the node's real addresses, where the firewall and `node_ports.rs` apply.
#[inline(always)]
fn to_resolver<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let headers = &scratch.packet.headers;
    let port_be = headers.tuple.destination_port_be;
    let is_dns = port_be == DNS_PORT.to_be();
    let is_open = match headers.protocol {
        UDP => is_dns,
        TCP => is_dns || port_be != 0 && setting(Setting::MetricsPort) == u32::from(port_be),
        _ => false,
    };
    if !is_open {
        return Verdict::refuse(DropReason::NotForResolver);
    }
    // Egress rules are not checked for DNS queries, because the DNS server applies them to each name.
    if !is_dns && !scratch.sender.policy.is_empty() {
        let verdict = policy_leaving::leaving(skb, scratch);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    skb.set_for_this_host();
    Verdict::PASS
}

/// Looks up the packet's source address, which may belong to another interface of the same container. Returns
/// `false` if the container does not own the address, or may not use it for this destination.
#[inline(always)]
fn find_source<A: Family>(
    sender: &mut SenderScratch<A>,
    network: &mut NetworkScratch<A>,
    headers: &Headers<A>,
) -> bool {
    // Other nodes and the host do not know a container's link-local address.
    if headers.source_be.address().is_link_local()
        && !headers.destination_be.address().is_link_local()
        && !headers.destination_be.is_multicast()
    {
        return false;
    }
    let key = SourceKey {
        container: sender.container,
        address: headers.source_be.address(),
    };
    let Some(source) = SOURCES.read(key) else {
        return false;
    };
    network.vni = source.network;
    sender.vip_be = A::of(&source.vip);
    sender.policy = source.policy;
    let Some(settings) = NETWORKS.read(source.network | A::KEY_BIT) else {
        return false;
    };
    enter(network, headers, settings);
    true
}

/// Copies the settings of the sender's network.
#[inline(always)]
fn enter<A: Family>(network: &mut NetworkScratch<A>, headers: &Headers<A>, settings: &NetworkValue) {
    network.mtu = settings.mtu;
    network.flags = settings.flags;
    network.encrypted = (settings.flags & NetworkFlags::ENCRYPTED).bits();
    network.gateway_be = A::of(&settings.gateway);
    network.inside = u32::from(headers.destination_be.is_inside(settings));
}

#[inline(always)]
fn route<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let flags = scratch.network.flags;
    let destination_be = scratch.packet.headers.destination_be;
    let inside = scratch.network.inside != 0;
    if flags.contains(NetworkFlags::INGRESS) {
        let source_be = scratch.packet.headers.tuple.source_be;
        let verdict = mesh::reply(skb, scratch, source_be);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    } else if !inside && !scratch.sender.ingress_be.is_none() && scratch.packet.headers.protocol == UDP {
        // This may be a reply to a client of a published port, although its source is not the container's
        // ingress address. A UDP socket that is bound to the wildcard address takes its source from the
        // route, not from the request's destination.
        let network = scratch.network.vni;
        let ingress_be = scratch.sender.ingress_be;
        scratch.network.vni = scratch.sender.ingress_network;
        let verdict = mesh::reply(skb, scratch, ingress_be);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
        scratch.network.vni = network;
    }
    let inside = inside
        || destination_be.address().is_link_local()
        || flags.contains(NetworkFlags::SUBNETS) && has_endpoint(scratch.network.vni, destination_be);
    if inside && destination_be != scratch.network.gateway_be {
        // All tasks with a published port share the ingress network, whatever their own networks are.
        if flags.contains(NetworkFlags::INGRESS) {
            return Verdict::refuse(DropReason::IngressNetwork);
        }
        return to_neighbour(skb, scratch);
    }
    if !A::IS_IPV6 && router_containers::has_next_hop(skb) {
        let verdict = router_containers::from_container(skb, scratch, Verdict::UNDECIDED);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if flags.contains(NetworkFlags::INTERNAL) {
        return Verdict::drop(DropReason::InternalNetwork);
    }
    if node_ports::is_target(&scratch.packet.headers) {
        return Verdict::refuse(DropReason::ControlPort);
    }
    // Refuse packets that the host would route to another local container. Isolation must not depend on the
    // firewall, which other programs may flush.
    let ifindex = transmit::route(skb, scratch.packet.headers.source_be, destination_be);
    if transmit::is_container(ifindex) {
        return Verdict::refuse(DropReason::OtherNetwork);
    }
    // `ifindex` is also 0 if the host has no IPv6 route, or does not forward IPv6 from this interface. Refuse
    // such a packet, so that the client falls back to IPv4 at once.
    if A::IS_IPV6
        && (destination_be == scratch.network.gateway_be || ifindex == 0 && !reaches_host(skb, scratch))
    {
        return Verdict::refuse(DropReason::NoIpv6Route);
    }
    if !scratch.sender.policy.is_empty() {
        let verdict = policy_leaving::leaving(skb, scratch);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    skb.set_for_this_host();
    let is_forwarded = ifindex != 0 && destination_be != scratch.network.gateway_be;
    if is_forwarded && scratch.packet.headers.protocol == UDP && !scratch.sender.ingress_be.is_none() {
        source_ports::from_task(skb, scratch, ifindex);
    }
    gwbridge::to_host(skb, scratch)
}

global! {
    /// Whether the packet is for the host, and the host has a route for its reply. Floating IPs do not
    /// count, because they move to other nodes while connections are open.
    fn reaches_host(skb, scratch) -> bool = has_route_from_host
}

#[inline(always)]
fn has_route_from_host<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> bool {
    let headers = &scratch.packet.headers;
    let own = OWN_ADDRESSES.read(headers.destination_be.address());
    own.is_some_and(|own| !own.flags.contains(OwnAddressFlags::FLOATING_IP))
        && transmit::route(skb, headers.destination_be, headers.source_be) != 0
}

#[inline(always)]
fn has_endpoint<A: Family>(network: u32, address_be: A) -> bool {
    ENDPOINTS.read(endpoint_key(network, address_be)).is_some()
}

/// Sends the packet to another address in the same network.
#[inline(always)]
fn to_neighbour<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let destination_be = scratch.packet.headers.destination_be;
    let Some(endpoint) = ENDPOINTS.read(endpoint_key(scratch.network.vni, destination_be)) else {
        return Verdict::drop(DropReason::NoSuchEndpoint);
    };
    let verdict = if endpoint.kind == ENDPOINT_VIP {
        vip::select_task(skb, scratch, endpoint.backends)
    } else if !A::of(&endpoint.vip).is_none() && port_collisions::may_collide(&scratch.packet.headers) {
        port_collisions::check_direct(scratch)
    } else {
        Verdict::PASS
    };
    match verdict {
        Verdict::PASS => {}
        Verdict::UNDECIDED => return vip::deliver_translated(skb, scratch),
        verdict => return verdict,
    }
    let ifindex = endpoint.ifindex;
    let node = endpoint.node;
    let mac = destination_be.mac(endpoint.mac_tail);
    if endpoint.flags.contains(EndpointFlags::POLICY) || scratch.sender.policy.contains(PolicyFlags::OVERLAY)
    {
        let verdict = policy::between(scratch, LocalEnds::from_sender_to(ifindex), false);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if ifindex == 0 {
        return to_remote(skb, scratch, destination_be, node);
    }
    if !scratch.sender.vip_be.is_none()
        && vip::reverse(&mut scratch.packet, &scratch.network, scratch.sender.vip_be)
        && translate(skb, scratch) != 0
    {
        return Verdict::drop(DropReason::RewriteFailed);
    }
    to_local(skb, mac, ifindex)
}

/// Sends the packet to an endpoint on another node, without translation.
#[inline(always)]
fn to_remote<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>, address_be: A, node: u32) -> Verdict {
    // Check that the packet can be sent before rewriting it, because an error reply needs the original source
    // MAC.
    let remote = remote_of(&mut scratch.network, node);
    if remote == 0 {
        return Verdict::refuse(DropReason::DeadNode);
    }
    if is_too_big(skb, &scratch.packet.headers, scratch.network.mtu) {
        scratch.reply.icmp_source_be = scratch.network.gateway_be;
        return Verdict::TOO_BIG;
    }
    through_tunnel(skb, &scratch.network, address_be, remote)
}
