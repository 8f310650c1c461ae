//! Tests that the data plane refuses or audits a confined container's IPv6 connections to published ports.

use std::net::IpAddr;

use skep_ebpf_loader::*;

use super::sequences::packet;
use super::{BLOG, WEB, lab, send, set_flags};
use crate::lab::{CLIENT_V6, Lab, node_address, node_address_v6};
use crate::packets::{SYN, TCP};
use crate::workloads::{INGRESS, ingress, published};

const MESH_PORT: u16 = 8080;
const HOST_PORT: u16 = 9080;

#[test]
fn ipv6_to_a_published_port_is_refused_or_audited() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    lab.enable_ipv6();
    // The programs refuse IPv6 that the host would not forward.
    let host = &lab.nodes[0].space;
    host.run(|| std::fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1"))
        .expect("forwarding");
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.tables.published = vec![published(MESH_PORT, [(ingress(10), 2)])];
    lab.tables.policy.host_ports.insert((Protocol::Tcp, HOST_PORT));
    let node = IpAddr::V6(node_address_v6(2));
    lab.tables.node_addresses.insert(node);
    let refused = Some(DropReason::ConfinedIpv6);
    let cases = [
        (WEB, node, MESH_PORT, refused),
        (WEB, node, HOST_PORT, refused),
        (WEB, node, 22, None),
        (WEB, IpAddr::V6(CLIENT_V6), MESH_PORT, None),
        (WEB, IpAddr::V4(node_address(2)), HOST_PORT, None),
        (BLOG, node, HOST_PORT, None),
    ];
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    for flags in [WorkloadFlags::CONFINED, WorkloadFlags::CONFINED_AUDIT] {
        set_flags(&mut lab, WEB, flags);
        lab.sync();
        for (from, to, port, violation) in cases {
            let dropped = send(&mut lab, from, &packet(from, 40_000, to, port, TCP, SYN));
            let mut audited = None;
            watch
                .read(|sample| audited = audited.or(sample.audited))
                .expect("samples");
            let expected = match flags {
                WorkloadFlags::CONFINED => (violation, None),
                _ => (None, violation),
            };
            assert_eq!((dropped, audited), expected, "{from} to {to} at {port}");
        }
    }
}
