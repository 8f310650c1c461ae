//! Handles packets that arrive from outside for the node's addresses or for ingress addresses. Each packet goes to a published port
//! (`mesh.rs`), goes to the node itself, or is refused. Packets from outside to a container's own address are dropped.

use aya_ebpf::bindings::BPF_EXIST;
use skep_ebpf_common::{
    DropReason, FLOW_INGRESS, FOREIGN_LENGTH, FOREIGN_MAGIC, ORIGIN_UPLINK, OWN_DEDICATED, OWN_INGRESS,
    STACK_KEEPS_NS, published,
};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, FORM_FIRST_FRAGMENT, FORM_WHOLE, UDP};
use skep_ebpf_programs::packet::{L3, Packet};
use skep_ebpf_programs::parse;
use skep_ebpf_programs::suspect::suspicion;

use crate::family::Family;
use crate::headers::read_headers;
use crate::maps::{FOREIGN, OWN_ADDRESSES, node, probe_port_be};
use crate::send::leads_to_container;
use crate::skb::Skb;
use crate::verdict::{Code, PASS, UNDECIDED, drop, refuse};
use crate::work::{BACK_PLAIN, Work};
use crate::{allowed, arp, flows, knock, mesh, neighbour, passed, reply};

/// Where the payload of a datagram begins, behind an IP header without options.
const FOREIGN_PAYLOAD: usize = 20 + 8;

/// Whatever is not for a published port is the stack's.
#[inline(always)]
pub fn run<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    if skb.is_for_another_host() {
        return PASS;
    }
    let Some(ethernet) = parse::ethernet(skb) else {
        return PASS;
    };
    match ethernet.ethertype {
        ethertype if ethertype == A::ETHERTYPE => {}
        ETHERTYPE_ARP => return arp::from_uplink(skb),
        _ => return PASS,
    }
    if read_headers(skb, work) == 0 {
        return PASS;
    }
    if A::SIDE != 0 && work.headers.protocol == A::ICMP {
        let code = neighbour::from_uplink(skb);
        if code != UNDECIDED {
            return code;
        }
    }
    let form = work.headers.form;
    // SAFETY: plain numbers that user space replaces as a whole.
    let Some(own) = (unsafe { OWN_ADDRESSES.get(work.headers.destination_be.address()) }) else {
        if leads_to_container(skb, &work.headers) {
            return drop(DropReason::OtherNetwork);
        }
        return PASS;
    };
    let ingress = own.flags & OWN_INGRESS;
    if ingress == 0 && is_probe(work) && note_foreign(skb) == PASS {
        return PASS;
    }
    // The stack would say the same.
    if let Some(reason) = suspicion(&work.headers) {
        return drop(reason);
    }
    if ingress == 0 && knock::is_likely(work) {
        return knock::answer(skb, work);
    }
    work.flags = if ingress != 0 { u32::from(FLOW_INGRESS) } else { 0 };
    work.dedicated = own.flags & OWN_DEDICATED;
    work.back = BACK_PLAIN;
    // Fragments of clients share one table, whatever network their port leads to.
    work.network = 0;
    let known = form == FORM_FIRST_FRAGMENT || flows::fragment_ports(work);
    let is_published = known && mesh::look_up(work);
    if is_published && work.published.allowed != 0 {
        let code = allowed::check(work, skb.ifindex());
        if code != UNDECIDED {
            return code;
        }
    }
    if !is_published
        || work.published.flags & published::HOST != 0
        || (ingress == 0 && passed::is_passed(work))
    {
        if form == FORM_FIRST_FRAGMENT {
            flows::forget_fragments(work);
        }
        return if ingress == 0 {
            PASS
        } else {
            not_published(skb, work)
        };
    }
    if form == FORM_FIRST_FRAGMENT {
        let network = work.network;
        work.network = 0;
        // Later fragments that find nothing go to the stack, which drops them.
        flows::fragment_ports(work);
        work.network = network;
    }
    if work.headers.opens() && is_own(work.headers.source_be) {
        return drop(DropReason::Martian);
    }
    work.entry = node();
    work.origin = u32::from(ORIGIN_UPLINK);
    if work.published.tasks == 0 {
        return refuse(DropReason::NoBackend);
    }
    mesh::forward(skb, work)
}

/// Could it be a datagram that tries whether another node's source address arrives?
#[inline(always)]
fn is_probe<A: Family>(work: &Work<A>) -> bool {
    let headers = &work.headers;
    headers.protocol == UDP
        && headers.form == FORM_WHOLE
        && headers.tuple.destination_port_be == probe_port_be()
        && usize::from(headers.length) == FOREIGN_LENGTH
}

/// Keeps it if it is one; else there is no outcome yet. (A packet socket would do as well, were it not that every packet is
/// copied for one: bundles of those in tunnels then fall apart.)
#[inline(never)]
fn note_foreign(skb: &Skb) -> Code {
    if let Ok(packet) = skb.load::<FOREIGN_LENGTH>(L3)
        && packet[FOREIGN_PAYLOAD..FOREIGN_PAYLOAD + 4] == FOREIGN_MAGIC
    {
        // If nobody takes them, the oldest go; there is nothing else that could fail.
        FOREIGN.push(&packet, u64::from(BPF_EXIST)).unwrap_or(());
        return PASS;
    }
    UNDECIDED
}

/// Has this node alone the address? Then nobody else sends with it.
#[inline(always)]
fn is_own<A: Family>(address_be: A) -> bool {
    // SAFETY: plain numbers that user space replaces as a whole.
    unsafe { OWN_ADDRESSES.get(address_be.address()) }.is_some_and(|own| own.flags & OWN_INGRESS == 0)
}

/// To an ingress address, but to no published port. Its holder's stack has the address. Another node may be sent such a
/// packet while the address moves: it answers echo requests as the holder does, and refuses the rest, which its stack
/// would send on to who knows whom.
#[inline(never)]
fn not_published<A: Family>(skb: &mut Skb, work: &mut Work<A>) -> Code {
    let headers = &work.headers;
    if headers.protocol == A::ICMP && headers.form == FORM_WHOLE && headers.icmp_type == A::ECHO_REQUEST {
        return reply::echo(skb, work);
    }
    let until_ns = arp::until_ns(headers.destination_be);
    if until_ns != 0 && until_ns + STACK_KEEPS_NS > arp::now_ns() {
        return PASS;
    }
    refuse(DropReason::NotHeld)
}
