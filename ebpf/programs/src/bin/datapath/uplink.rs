//! Handles packets that arrive from outside for the node's addresses or for floating IPs. Each packet
//! goes to a published port (`mesh.rs`), goes to the node itself, or is refused. Packets from outside to a
//! container's own address are dropped, unless they come from a node over a direct path (`direct_path.rs`).

use aya_ebpf::bindings::BPF_EXIST;
use skep_ebpf_common::{
    ADDRESS_LIFETIME_NS, DSR_PROBE_LENGTH, DSR_PROBE_MAGIC, DropReason, ORIGIN_UPLINK, OwnAddressFlags,
    PublishedFlags, UNFILTERED_MARK,
};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, FORM_FIRST_FRAGMENT, FORM_UNFRAGMENTED, Headers, UDP};
use skep_ebpf_programs::invalid_packets::invalid_reason;
use skep_ebpf_programs::packet::{L3, Packet};
use skep_ebpf_programs::parse;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::headers::read_headers;
use crate::maps::{DSR_PROBES, OWN_ADDRESSES, ReadMap, node, probe_port_be};
use crate::scratch::{FROM_OUTSIDE, ReturnPath, Scratch};
use crate::skb::Skb;
use crate::transmit::leads_to_container;
use crate::{
    allow_list, arp, deny_list, direct_path, docker_user, flows, ipsec, liveness_echo, mesh,
    migration_passthrough, neighbour, reject, source_ports,
};

/// The offset of the UDP payload in an IP packet without options.
const DSR_PROBE_PAYLOAD: usize = 20 + 8;

/// Handles one packet from an uplink. Packets that are not for a published port usually pass to the network
/// stack.
#[inline(always)]
pub fn run<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    if skb.is_for_another_host() {
        return Verdict::PASS;
    }
    let Some(ethernet) = parse::ethernet(skb) else {
        return Verdict::PASS;
    };
    match ethernet.ethertype {
        ethertype if ethertype == A::ETHERTYPE => {}
        ETHERTYPE_ARP => return arp::from_uplink(skb),
        _ => return Verdict::PASS,
    }
    if read_headers(skb, &mut scratch.packet) == 0 {
        return Verdict::PASS;
    }
    if A::IS_IPV6 && scratch.packet.headers.protocol == A::ICMP {
        let verdict = neighbour::from_uplink(skb);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    let form = scratch.packet.headers.form;
    let Some(own) = OWN_ADDRESSES.read(scratch.packet.headers.destination_be.address()) else {
        let verdict = direct_path::receive(skb, scratch);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
        if leads_to_container(skb, &scratch.packet.headers) {
            return Verdict::drop(DropReason::OtherNetwork);
        }
        return Verdict::PASS;
    };
    let is_floating_ip = own.flags.contains(OwnAddressFlags::FLOATING_IP);
    if !is_floating_ip && is_probe(&scratch.packet.headers) && capture_dsr_probe(skb) == Verdict::PASS {
        return Verdict::PASS;
    }
    // Drop invalid packets, as the node's stack would.
    if let Some(reason) = invalid_reason(&scratch.packet.headers) {
        return Verdict::drop(reason);
    }
    if !is_floating_ip && liveness_echo::is_candidate(&scratch.packet.headers) {
        return liveness_echo::reflect(skb, &scratch.packet.headers);
    }
    scratch.mesh.set_floating_ip(is_floating_ip);
    scratch.port.dedicated = (own.flags & OwnAddressFlags::DEDICATED).bits();
    scratch.reply.return_path = ReturnPath::Plain;
    // The ports of a later fragment must be looked up in `FRAGMENTS`. For packets from outside, that map's
    // key has the network 0. The real network cannot be used, because it follows from the destination port,
    // which only the first fragment has.
    scratch.network.vni = 0;
    let known = form == FORM_FIRST_FRAGMENT || flows::fragment_ports(&mut scratch.packet, &scratch.network);
    let is_published = known && mesh::find_port(scratch);
    if is_published {
        scratch.history.select(FROM_OUTSIDE, scratch.network.vni);
    }
    if is_published && scratch.port.published.flags.contains(PublishedFlags::DENY_LIST) {
        let verdict = deny_list::check(&scratch.packet.headers);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    // An allow list does not apply to the replies to a task's own datagrams.
    if is_published && !is_floating_ip && scratch.packet.headers.protocol == UDP {
        let verdict = source_ports::from_peer(skb, scratch);
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if is_published && scratch.port.published.allowed != 0 {
        let verdict = allow_list::check(
            &scratch.packet.headers,
            scratch.port.published.allowed,
            skb.ifindex(),
        );
        if verdict != Verdict::UNDECIDED {
            return verdict;
        }
    }
    if !is_published
        || scratch.port.published.flags.contains(PublishedFlags::HOST)
        || (!is_floating_ip && migration_passthrough::is_passed(&scratch.port, &scratch.packet.headers))
        || ipsec::is_decrypted(skb, &scratch.packet.headers)
    {
        if form == FORM_FIRST_FRAGMENT {
            flows::remove_fragment_entry(&mut scratch.packet);
        }
        return if !is_floating_ip {
            Verdict::PASS
        } else {
            not_published(skb, scratch)
        };
    }
    if form == FORM_FIRST_FRAGMENT {
        let network = scratch.network.vni;
        scratch.network.vni = 0;
        // Save the ports for the later fragments. If that fails, those fragments go to the stack, which drops
        // them.
        flows::fragment_ports(&mut scratch.packet, &scratch.network);
        scratch.network.vni = network;
    }
    if scratch.packet.headers.opens() && is_own(scratch.packet.headers.source_be) {
        return Verdict::drop(DropReason::Martian);
    }
    if docker_user::applies(&scratch.port, &scratch.packet.headers) {
        // The firewall returns only IPv4 packets to the data plane.
        if A::IS_IPV6 {
            return Verdict::refuse(DropReason::NotAllowed);
        }
        skb.set_mark(UNFILTERED_MARK);
        return Verdict::PASS;
    }
    scratch.mesh.entry = node();
    scratch.mesh.origin = u32::from(ORIGIN_UPLINK);
    if scratch.port.published.tasks == 0 {
        return Verdict::refuse(DropReason::NoBackend);
    }
    mesh::forward(skb, scratch)
}

/// Whether the packet has the port and size of a test datagram that checks whether nodes can send with each
/// other's source addresses (see `DSR_PROBE_MAGIC`).
#[inline(always)]
fn is_probe<A: Family>(headers: &Headers<A>) -> bool {
    headers.protocol == UDP
        && headers.form == FORM_UNFRAGMENTED
        && headers.tuple.destination_port_be == probe_port_be()
        && usize::from(headers.length) == DSR_PROBE_LENGTH
}

/// Queues a test datagram (see [`is_probe`]) for user space, and leaves other packets undecided. A packet
/// socket is not an option: it would clone every packet, and cloning breaks up the GSO packets of tunnels.
#[inline(never)]
fn capture_dsr_probe(skb: &Skb) -> Verdict {
    if let Ok(packet) = skb.load::<DSR_PROBE_LENGTH>(L3)
        && packet[DSR_PROBE_PAYLOAD..DSR_PROBE_PAYLOAD + 4] == DSR_PROBE_MAGIC
    {
        // The push cannot fail, because a full queue drops its oldest entry.
        DSR_PROBES.push(&packet, u64::from(BPF_EXIST)).unwrap_or(());
        return Verdict::PASS;
    }
    Verdict::UNDECIDED
}

/// Whether the address belongs only to this node. An incoming packet with that source is spoofed.
#[inline(always)]
fn is_own<A: Family>(address_be: A) -> bool {
    OWN_ADDRESSES
        .read(address_be.address())
        .is_some_and(|own| !own.flags.contains(OwnAddressFlags::FLOATING_IP))
}

/// Handles a packet to an unpublished port of a floating IP. Every node responds to pings. The floating IP's
/// active node passes all other packets to its stack. Other nodes may receive such packets during a failover,
/// and refuse them, because their own stack would forward the packets.
#[inline(never)]
fn not_published<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    let headers = &scratch.packet.headers;
    if headers.protocol == A::ICMP
        && headers.form == FORM_UNFRAGMENTED
        && headers.icmp_type == A::ECHO_REQUEST
    {
        return reject::echo(skb, scratch);
    }
    let lease_end_ns = arp::lease_end_ns(headers.destination_be);
    if lease_end_ns != 0 && lease_end_ns + ADDRESS_LIFETIME_NS > arp::now_ns() {
        return Verdict::PASS;
    }
    Verdict::refuse(DropReason::FloatingIpInactive)
}
