//! Handles packets from containers. Drops packets with a forged IP or MAC source, and keeps internal networks closed to the outside.
//! `vip.rs` handles packets to a virtual IP, and `mesh.rs` handles replies to clients of published ports. This file handles packets to
//! the outside, to the nodes' control ports, to the DNS resolver and to containers on other nodes.

use skep_ebpf_common::{
    Address, DropReason, ENDPOINT_VIP, NETWORK_ENCRYPTED, NETWORK_INGRESS, NETWORK_INTERNAL, NETWORK_SUBNETS,
    NetworkValue, SourceKey,
};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, TCP, UDP};
use skep_ebpf_programs::parse;
use skep_ebpf_programs::suspect::suspicion;

use crate::family::{Family, NEIGHBOUR};
use crate::headers::{read_headers, translate};
use crate::maps::{
    ENDPOINTS, INTERFACES, LOCAL_ADDRESSES, METRICS_PORT, NETWORKS, PEERS, SOURCES, control_port_be,
    data_port_be, probe_port_be, resolver_be,
};
use crate::send::{endpoint_key, is_too_big, remote_of, through_tunnel, to_local};
use crate::skb::Skb;
use crate::verdict::{Code, PASS, TOO_BIG, UNDECIDED, drop, refuse};
use crate::work::{BACK_PEER, Work};
use crate::{arp, flows, gwbridge, mesh, routed, send, vip};

const DNS_PORT: u16 = 53;
const FOREIGN_SOURCE: Code = drop(DropReason::SpoofedAddress);

/// `answer_neighbour` answers a container that looks for a neighbour.
#[inline(always)]
pub fn run<A: Family>(
    skb: &mut Skb,
    work: &mut Work<A>,
    answer_neighbour: impl Fn(&mut Skb, &mut Work<A>) -> Code,
) -> Code {
    match admit(skb, work) {
        UNDECIDED => {}
        NEIGHBOUR => return answer_neighbour(skb, work),
        FOREIGN_SOURCE if A::SIDE == 0 => return routed::from_container(skb, work, FOREIGN_SOURCE),
        code => return code,
    }
    if !flows::fragment_ports(work) {
        return drop(DropReason::FragmentUnknown);
    }
    if A::SIDE == 0 && work.headers.destination_be.address() == Address::v4(resolver_be()) {
        return to_resolver(skb, work);
    }
    route(skb, work)
}

/// Who sends, and may it? Sets headers, container, network and the sender's VIP.
#[inline(never)]
fn admit<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    // SAFETY, here and below: values are plain numbers that user space replaces as a whole.
    let Some(interface) = (unsafe { INTERFACES.get(skb.ifindex() | A::SIDE) }) else {
        return drop(A::unknown(skb.ifindex()));
    };
    work.container = interface.container;
    work.network = interface.network;
    work.ingress_be = A::of(&interface.ingress);
    work.ingress_network = interface.ingress_network;
    work.back = BACK_PEER;
    let Some(ethernet) = parse::ethernet(skb) else {
        return drop(DropReason::Malformed);
    };
    match ethernet.ethertype {
        ethertype if ethertype == A::ETHERTYPE => {}
        ETHERTYPE_ARP => return NEIGHBOUR,
        _ => return drop(DropReason::UnsupportedProtocol),
    }
    if read_headers(skb, work) == 0 {
        return drop(DropReason::Malformed);
    }
    let source_be = work.headers.source_be;
    let destination_be = work.headers.destination_be;
    if !arp::own_mac(work.container, ethernet.source, source_be.likely_tail(interface)) {
        return drop(DropReason::SpoofedMac);
    }
    let kind = A::sort(&work.headers);
    if kind != UNDECIDED {
        return kind;
    }
    let at_home = source_be == A::of(&interface.address);
    if at_home {
        work.source_vip_be = A::of(&interface.vip);
        enter(work, &interface.site);
    } else if !find_source(work) {
        return FOREIGN_SOURCE;
    }
    if let Some(reason) = suspicion(&work.headers) {
        return drop(reason);
    }
    // Multicast and limited broadcast go nowhere: nothing floods.
    if destination_be.is_of_many() {
        return drop(DropReason::UnsupportedProtocol);
    }
    UNDECIDED
}

/// The resolver's address is the node's, so every port of the node would answer there, and every published port. Only DNS and the
/// metrics may. That holds on all networks: the others have the node's own addresses, where its firewall and `is_for_control` count.
#[inline(always)]
fn to_resolver<A: Family>(skb: &mut Skb, work: &Work<A>) -> Code {
    let headers = &work.headers;
    let port_be = headers.tuple.destination_port_be;
    let is_dns = port_be == DNS_PORT.to_be();
    let is_open = match headers.protocol {
        UDP => is_dns,
        TCP => {
            is_dns
                || port_be != 0
                    && METRICS_PORT
                        .get(0)
                        .is_some_and(|open| *open == u32::from(port_be))
        }
        _ => false,
    };
    // An ICMP error may be about a packet from any address.
    if !is_open || headers.tuple.destination_be != headers.destination_be {
        return refuse(DropReason::NotForResolver);
    }
    skb.set_for_this_host();
    PASS
}

/// The container sends with the address of another of its interfaces. `false`: with none that it has.
#[inline(always)]
fn find_source<A: Family>(work: &mut Work<A>) -> bool {
    let key = SourceKey {
        container: work.container,
        address: work.headers.source_be.address(),
    };
    let Some(source) = (unsafe { SOURCES.get(key) }) else {
        return false;
    };
    work.network = source.network;
    work.source_vip_be = A::of(&source.vip);
    let Some(network) = (unsafe { NETWORKS.get(source.network | A::SIDE) }) else {
        return false;
    };
    enter(work, network);
    true
}

/// Notes what the sender's network means for the packet.
#[inline(always)]
fn enter<A: Family>(work: &mut Work<A>, network: &NetworkValue) {
    work.mtu = network.mtu;
    work.network_flags = network.flags;
    work.encrypted = network.flags & NETWORK_ENCRYPTED;
    work.gateway_be = A::of(&network.gateway);
    work.inside = u32::from(work.headers.destination_be.is_inside(network));
}

#[inline(always)]
fn route<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let flags = work.network_flags;
    let destination_be = work.headers.destination_be;
    let inside = work.inside != 0;
    if flags & NETWORK_INGRESS != 0 {
        let source_be = work.headers.tuple.source_be;
        let code = mesh::reply(skb, work, source_be);
        if code != UNDECIDED {
            return code;
        }
    } else if !inside && !work.ingress_be.is_none() && work.headers.protocol == UDP {
        // A socket bound to no address answers from the one its route suggests, not from the one it was asked at.
        let network = work.network;
        let ingress_be = work.ingress_be;
        work.network = work.ingress_network;
        let code = mesh::reply(skb, work, ingress_be);
        if code != UNDECIDED {
            return code;
        }
        work.network = network;
    }
    let inside = inside || flags & NETWORK_SUBNETS != 0 && has_endpoint(work.network, destination_be);
    if inside && destination_be != work.gateway_be {
        return to_neighbour(skb, work);
    }
    if A::SIDE == 0 && routed::has_next_hop(skb) {
        let code = routed::from_container(skb, work, UNDECIDED);
        if code != UNDECIDED {
            return code;
        }
    }
    if flags & NETWORK_INTERNAL != 0 {
        return drop(DropReason::InternalNetwork);
    }
    if is_for_control(work) {
        return refuse(DropReason::ControlPort);
    }
    // The host has a route to each of its containers. Isolation must not depend on the firewall, which anybody may flush.
    let ifindex = send::route(skb, work.headers.source_be, destination_be);
    if ifindex != 0 && unsafe { INTERFACES.get(ifindex) }.is_some() {
        return refuse(DropReason::OtherNetwork);
    }
    // The lookup also fails while the host does not forward IPv6 from this interface. The refusal makes clients try IPv4 at once.
    if A::SIDE != 0 && (ifindex == 0 || destination_be == work.gateway_be) {
        return refuse(DropReason::NoWayOut);
    }
    skb.set_for_this_host();
    if ifindex == 0 || destination_be == work.gateway_be {
        return gwbridge::to_host(skb, work);
    }
    PASS
}

#[inline(always)]
fn has_endpoint<A: Family>(network: u32, address_be: A) -> bool {
    // SAFETY: only its presence matters.
    unsafe { ENDPOINTS.get(endpoint_key(network, address_be)) }.is_some()
}

/// Is it for what nodes say to each other? The data path's port is out of reach wherever it leads: a packet to it leaves with
/// this node's address, by which other nodes know who may put frames into their networks.
#[inline(always)]
fn is_for_control<A: Family>(work: &Work<A>) -> bool {
    let port_be = work.headers.tuple.destination_port_be;
    match work.headers.protocol {
        UDP if port_be == data_port_be() => true,
        UDP if port_be == probe_port_be() => is_node(work.headers.destination_be),
        TCP if port_be == control_port_be() => is_node(work.headers.destination_be),
        _ => false,
    }
}

/// An address of this node, or another node's outer one.
#[inline(always)]
fn is_node<A: Family>(address_be: A) -> bool {
    let address = address_be.address();
    unsafe { LOCAL_ADDRESSES.get(address) }.is_some() || unsafe { PEERS.get(address) }.is_some()
}

/// To another address of the network.
#[inline(always)]
fn to_neighbour<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let destination_be = work.headers.destination_be;
    let Some(endpoint) = (unsafe { ENDPOINTS.get(endpoint_key(work.network, destination_be)) }) else {
        return drop(DropReason::NoSuchEndpoint);
    };
    if endpoint.kind == ENDPOINT_VIP {
        let backends = endpoint.backends;
        return vip::forward(skb, work, backends);
    }
    let (ifindex, node) = (endpoint.ifindex, endpoint.node);
    let mac = destination_be.mac(endpoint.mac_tail);
    if ifindex == 0 {
        return to_remote(skb, work, destination_be, node);
    }
    if !work.source_vip_be.is_none() && vip::reverse(work) && translate(skb, work) != 0 {
        return drop(DropReason::RewriteFailed);
    }
    to_local(skb, mac, ifindex)
}

/// To an endpoint of another node, as it is; `work.headers` describes the packet.
#[inline(always)]
fn to_remote<A: Family>(skb: &mut Skb, work: &mut Work<A>, address_be: A, node: u32) -> Code {
    // Before the rewrite: answers go to the sender's MAC.
    let remote = remote_of(work, node);
    if remote == 0 {
        return refuse(DropReason::DeadNode);
    }
    if is_too_big(skb, &work.headers, work.mtu) {
        work.teller_be = work.gateway_be;
        return TOO_BIG;
    }
    through_tunnel(skb, work, address_be, remote)
}
