//! Tests that an address which a worker reports cannot divert the traffic of confined containers.

use std::net::IpAddr;

use skep_ebpf_loader::*;

use super::{BLOG, WEB, frame, lab, send, set_flags};
use crate::lab::Lab;
use crate::packets::{SYN, TCP};
use crate::single_packets::OUTSIDE;
use crate::workloads::{INGRESS, ingress, published};

#[test]
fn a_published_port_at_an_unconfirmed_address_is_refused() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.tables.published = vec![published(443, [(ingress(10), 2)])];
    set_flags(&mut lab, WEB, WorkloadFlags::CONFINED);
    lab.tables.node_addresses.insert(IpAddr::V4(OUTSIDE));
    lab.tables.unconfirmed_addresses.insert(IpAddr::V4(OUTSIDE));
    lab.sync();
    let dial = |lab: &mut Lab, container, port| {
        let request = frame(container, 40_000, OUTSIDE, port, TCP, SYN);
        send(lab, container, &request.bytes())
    };
    assert_eq!(dial(&mut lab, WEB, 443), Some(DropReason::UnconfirmedAddress));
    assert_eq!(dial(&mut lab, WEB, 22), None);
    assert_eq!(dial(&mut lab, BLOG, 443), None);

    set_flags(&mut lab, WEB, WorkloadFlags::CONFINED_AUDIT);
    lab.sync();
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    assert_eq!(dial(&mut lab, WEB, 443), None);
    let mut audited = Vec::new();
    watch
        .read(|sample| audited.extend(sample.audited))
        .expect("samples");
    assert_eq!(audited, [DropReason::UnconfirmedAddress]);

    set_flags(&mut lab, WEB, WorkloadFlags::CONFINED);
    lab.tables.unconfirmed_addresses.clear();
    lab.sync();
    assert_eq!(dial(&mut lab, WEB, 443), None);
}
