//! Handles packets that the node's own processes send to published ports. `socket_hooks.rs` redirects these
//! connections into the node's own veth pair. The agent's flow announcements arrive on that pair too.
//! `gwbridge.rs` handles all other packets on it.

use skep_ebpf_common::{DropReason, ETHERTYPE_ROUTES, ORIGIN_HOST, is_placeholder};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, ETHERTYPE_IPV4};
use skep_ebpf_programs::invalid_packets::invalid_reason;
use skep_ebpf_programs::parse;
use skep_ebpf_programs::verdict::Verdict;

use crate::headers::read_headers;
use crate::maps::{is_host_placeholder, node};
use crate::scratch::{RETURN_PLAIN, Scratch};
use crate::skb::Skb;
use crate::{arp, flow_routes, flows, gwbridge, mesh};

#[inline(always)]
pub fn run(skb: &mut Skb, scratch: &mut Scratch<u32>) -> Verdict {
    let Some(ethernet) = parse::ethernet(skb) else {
        return Verdict::drop(DropReason::Malformed);
    };
    match ethernet.ethertype {
        ETHERTYPE_IPV4 => {}
        ETHERTYPE_ARP => return arp::from_host(skb),
        ETHERTYPE_ROUTES => return flow_routes::from_host(skb, scratch, &ethernet),
        _ => return Verdict::drop(DropReason::UnsupportedProtocol),
    }
    if read_headers(skb, scratch) == 0 {
        return Verdict::drop(DropReason::Malformed);
    }
    scratch.return_path = RETURN_PLAIN;
    let destination_be = scratch.headers.destination_be;
    if !is_host_placeholder(destination_be) {
        return gwbridge::from_host(skb, scratch);
    }
    if let Some(reason) = invalid_reason(&scratch.headers) {
        return Verdict::drop(reason);
    }
    scratch.network = 0;
    scratch.flags = 0;
    scratch.dedicated = u32::from(is_placeholder(destination_be));
    if !flows::fragment_ports(scratch) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    if !mesh::find_port(scratch) {
        return Verdict::refuse(DropReason::NoBackend);
    }
    scratch.entry = node();
    scratch.origin = u32::from(ORIGIN_HOST);
    mesh::forward(skb, scratch)
}
