//! Handles packets that the node's own processes send to published ports. These packets arrive through the node's own veth pair.
//! `gwbridge.rs` handles all other packets on that pair. `sockets.rs` decides which connections are sent here.
//! The agent's flow announcements take this pair, too.

use skep_ebpf_common::{DropReason, ETHERTYPE_ROUTES, ORIGIN_HOST, is_stand_in};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, ETHERTYPE_IPV4};
use skep_ebpf_programs::parse;
use skep_ebpf_programs::suspect::suspicion;

use crate::headers::read_headers;
use crate::maps::{is_of_host, node};
use crate::skb::Skb;
use crate::verdict::{Code, drop, refuse};
use crate::work::{BACK_PLAIN, Work};
use crate::{arp, flow_routes, flows, gwbridge, mesh};

#[inline(always)]
pub fn run(skb: &mut Skb, work: &mut Work<u32>) -> Code {
    let Some(ethernet) = parse::ethernet(skb) else {
        return drop(DropReason::Malformed);
    };
    match ethernet.ethertype {
        ETHERTYPE_IPV4 => {}
        ETHERTYPE_ARP => return arp::from_host(skb),
        ETHERTYPE_ROUTES => return flow_routes::from_host(skb, work, &ethernet),
        _ => return drop(DropReason::UnsupportedProtocol),
    }
    if read_headers(skb, work) == 0 {
        return drop(DropReason::Malformed);
    }
    work.back = BACK_PLAIN;
    let destination_be = work.headers.destination_be;
    if !is_of_host(destination_be) {
        return gwbridge::from_host(skb, work);
    }
    if let Some(reason) = suspicion(&work.headers) {
        return drop(reason);
    }
    work.network = 0;
    work.flags = 0;
    work.dedicated = u32::from(is_stand_in(destination_be));
    if !flows::fragment_ports(work) {
        return drop(DropReason::FragmentUnknown);
    }
    if !mesh::look_up(work) {
        return refuse(DropReason::NoBackend);
    }
    work.entry = node();
    work.origin = u32::from(ORIGIN_HOST);
    mesh::forward(skb, work)
}
