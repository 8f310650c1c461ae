//! Tests that audit mode reports exactly the packets that enforcement refuses.

use std::net::UdpSocket;

use skep_ebpf_loader::*;

use super::{BLOG, DB, WEB, address, address_v6, frame, lab, send, set_flags};
use crate::lab::{Lab, node_address};
use crate::packets::{ICMP, SYN, TCP, UDP};
use crate::single_packets::{OUTSIDE, container_frame};
use crate::workloads::IO_TIMEOUT;

const RESTRICTED: u16 = 8400;
const PROTECTED: u16 = 8401;

fn read(watch: &mut Watch) -> Vec<FlowSample> {
    let mut all = Vec::new();
    watch.read(|sample| all.push(sample)).expect("samples");
    all
}

/// `DB` is a gateway that admits nobody. `WEB` is confined, and has no egress rules.
fn set_rules(lab: &mut Lab, is_audited: bool) {
    let (audit, confined) = match is_audited {
        true => (
            WorkloadFlags::INGRESS_AUDIT | WorkloadFlags::EGRESS_AUDIT,
            WorkloadFlags::CONFINED_AUDIT,
        ),
        false => (WorkloadFlags::empty(), WorkloadFlags::CONFINED),
    };
    set_flags(lab, WEB, confined);
    set_flags(lab, BLOG, WorkloadFlags::empty());
    set_flags(
        lab,
        DB,
        WorkloadFlags::GATEWAY | WorkloadFlags::INGRESS_RULES | WorkloadFlags::EGRESS_RULES | audit,
    );
    let ports = [RESTRICTED, PROTECTED].map(|port| RestrictedPort {
        protocol: Protocol::Tcp,
        port,
        floating_ip: None,
        is_protected: port == PROTECTED && !is_audited,
        audits_protection: port == PROTECTED && is_audited,
    });
    lab.tables.policy.restricted_ports = ports.into();
    lab.sync();
}

#[test]
fn audit_mode_reports_what_enforcement_refuses() {
    use DropReason::{EgressRule, IngressRule, Isolated, RestrictedPort};
    let mut lab = lab(Lab::with_passive_peer(), 0);
    let syn = |from, to, port| frame(from, 40_000, to, port, TCP, SYN);
    let (db, node) = (address(DB), node_address(2));
    let cases = [
        (BLOG, syn(BLOG, db, 80), Some(IngressRule)),
        (BLOG, frame(BLOG, 123, db, 123, UDP, 0), Some(IngressRule)),
        (
            BLOG,
            container_frame(address(BLOG), db, ICMP, 0),
            Some(IngressRule),
        ),
        (DB, syn(DB, OUTSIDE, 80), Some(EgressRule)),
        (WEB, syn(WEB, db, 80), Some(Isolated)),
        (WEB, syn(WEB, node, RESTRICTED), Some(RestrictedPort)),
        (BLOG, syn(BLOG, node, RESTRICTED), None),
        (BLOG, syn(BLOG, node, PROTECTED), Some(RestrictedPort)),
    ];
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    for is_audited in [false, true] {
        set_rules(&mut lab, is_audited);
        // In audit mode, the second packet belongs to the flow of the first.
        for (from, packet, violation) in cases.iter().chain(&cases) {
            let expected = if is_audited {
                (None, *violation)
            } else {
                (*violation, None)
            };
            read(&mut watch);
            assert_eq!(send(&mut lab, *from, &packet.bytes()), expected.0, "{packet:?}");
            let samples = read(&mut watch);
            let is_own = |sample: &&FlowSample| {
                let source = sample.endpoints.map(|(source, _)| source.ip());
                source == Some(address(*from).into()) && sample.protocol == packet.protocol
            };
            let sample = samples.iter().find(is_own).expect("a sample");
            assert_eq!((sample.dropped, sample.audited), expected, "{packet:?}");
            assert_eq!(sample.opens, packet.protocol != UDP, "{packet:?}");
        }
    }
}

#[test]
fn the_client_is_known_whatever_the_ports() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    set_rules(&mut lab, true);
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    let v4 = [BLOG, DB].map(|container| std::net::IpAddr::V4(address(container)));
    let v6 = [BLOG, DB].map(|container| std::net::IpAddr::V6(address_v6(container)));
    for [client_ip, server_ip] in [v4, v6] {
        let [client, server] =
            [(BLOG, client_ip, 123), (DB, server_ip, 5000)].map(|(container, ip, port)| {
                let socket = lab.containers[container]
                    .space
                    .run(|| UdpSocket::bind((ip, port)));
                let socket = socket.expect("bind");
                socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
                socket
            });
        for (from, to) in [(&client, &server), (&server, &client), (&client, &server)] {
            from.send_to(b"x", to.local_addr().expect("an address"))
                .expect("send");
            to.recv(&mut [0]).expect("receive");
        }
        let samples = read(&mut watch);
        let datagrams = samples.iter().filter(|sample| sample.protocol == UDP);
        let seen: Vec<_> = datagrams
            .map(|sample| (sample.is_reply, sample.audited))
            .collect();
        let request = (Some(false), Some(DropReason::IngressRule));
        assert_eq!(seen, [request, (Some(true), None), request], "{client_ip}");
    }
}
