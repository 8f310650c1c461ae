//! Handles packets that the node's own processes send to published ports. `socket_hooks.rs` redirects these
//! connections into the node's own veth pair. The agent's flow announcements arrive on that pair too.
//! `docker_user.rs` and `gwbridge.rs` handle all other packets on it.

use skep_ebpf_common::{Address, DropReason, ETHERTYPE_ROUTES, ORIGIN_HOST, is_placeholder};
use skep_ebpf_programs::headers::{ETHERTYPE_ARP, ETHERTYPE_IPV4};
use skep_ebpf_programs::invalid_packets::invalid_reason;
use skep_ebpf_programs::parse;
use skep_ebpf_programs::verdict::Verdict;

use crate::family::Family;
use crate::headers::read_headers;
use crate::maps::{is_host_placeholder, node};
use crate::scratch::{ReturnPath, Scratch};
use crate::skb::Skb;
use crate::{arp, docker_user, flow_routes, flows, gwbridge, mesh};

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
    if read_headers(skb, &mut scratch.packet) == 0 {
        return Verdict::drop(DropReason::Malformed);
    }
    scratch.reply.return_path = ReturnPath::Plain;
    if docker_user::is_admitted(skb) {
        return docker_user::resume(skb, scratch);
    }
    let destination_be = scratch.packet.headers.destination_be;
    if !is_host_placeholder(destination_be) {
        return gwbridge::from_host(skb, scratch);
    }
    scratch.port.dedicated = u32::from(is_placeholder(destination_be));
    to_mesh(skb, scratch)
}

/// Handles the IPv6 connections of the node's containers, which the firewall has translated. The node's own
/// processes always reach published ports over IPv4.
#[inline(always)]
pub fn run_v6(skb: &mut Skb, scratch: &mut Scratch<Address>) -> Verdict {
    if read_headers(skb, &mut scratch.packet) == 0 {
        return Verdict::drop(DropReason::Malformed);
    }
    scratch.reply.return_path = ReturnPath::Plain;
    if !scratch.packet.headers.destination_be.is_host_placeholder() {
        return Verdict::drop(DropReason::UnsupportedProtocol);
    }
    scratch.port.dedicated = 0;
    to_mesh(skb, scratch)
}

#[inline(always)]
fn to_mesh<A: Family>(skb: &mut Skb, scratch: &mut Scratch<A>) -> Verdict {
    if let Some(reason) = invalid_reason(&scratch.packet.headers) {
        return Verdict::drop(reason);
    }
    scratch.network.vni = 0;
    scratch.mesh.set_floating_ip(false);
    if !flows::fragment_ports(&mut scratch.packet, &scratch.network) {
        return Verdict::drop(DropReason::FragmentUnknown);
    }
    if !mesh::find_port(scratch) {
        return Verdict::refuse(DropReason::NoBackend);
    }
    scratch.mesh.entry = node();
    scratch.mesh.origin = u32::from(ORIGIN_HOST);
    mesh::forward(skb, scratch)
}
