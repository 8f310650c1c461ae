//! Tests that refused packets create no entries in the tables that all containers share.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use aya::maps::{HashMap, Map, MapData};
use skep_ebpf_common::{QueryKey, QueryValue, maps};
use skep_ebpf_loader::*;

use super::{BLOG, DB, DB_PORT, DB_VIP, WEB, address, address_v6, frame, lab, protect_db, send, set_flags};
use crate::lab::Lab;
use crate::packets::{SYN, TCP, UDP};
use crate::workloads::{APP, IO_TIMEOUT, assert_refused};

const DB_VIP_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 3, 0, 0, 0, 0, 0, 2);

fn count_flows(lab: &mut Lab) -> u64 {
    let tables = lab.nodes[0].with(|d| d.flow_tables()).expect("flow tables");
    let usage = tables.usage().expect("usage");
    usage.established.used + usage.waiting_mesh.used + usage.waiting_vip.used + usage.finished.used
}

#[test]
fn a_refused_packet_creates_no_flow() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    lab.tables.services.push(ServiceEntry {
        vni: APP,
        vip: DB_VIP_V6.into(),
        backends: vec![address_v6(DB).into()],
        prefers_local: false,
    });
    protect_db(&mut lab);
    lab.sync();
    let blog = &lab.containers[BLOG].space;
    for vip in [IpAddr::V4(DB_VIP), IpAddr::V6(DB_VIP_V6)] {
        assert_refused(blog, vip, DB_PORT);
        let socket = blog.run(|| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)));
        let socket = socket.expect("bind");
        socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        socket.connect((vip, DB_PORT)).expect("connect");
        socket.send(b"x").expect("send");
        let error = socket.recv(&mut [0]).expect_err("refused");
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
    }
    assert_eq!(count_flows(&mut lab), 0);

    // An allowed connection has one flow for the VIP, and one for the policy.
    let request = frame(WEB, 40_000, DB_VIP, DB_PORT, TCP, SYN);
    assert_eq!(send(&mut lab, WEB, &request.bytes()), None);
    assert_eq!(count_flows(&mut lab), 2);

    // A direct connection from the same port would need a flow with a substitute port.
    lab.tables.policy.rules.clear();
    lab.sync();
    let direct = frame(WEB, 40_000, address(DB), DB_PORT, TCP, SYN);
    assert_eq!(
        send(&mut lab, WEB, &direct.bytes()),
        Some(DropReason::IngressRule)
    );
    assert_eq!(count_flows(&mut lab), 2);
}

#[test]
fn a_refused_multicast_datagram_is_not_recorded() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    let query = frame(BLOG, 40_000, Ipv4Addr::new(239, 1, 1, 1), 1900, UDP, 0);
    for (flags, verdict, recorded) in [
        (WorkloadFlags::ISOLATED, Some(DropReason::NoReceiver), 0),
        (WorkloadFlags::ISOLATED_AUDIT, None, 1),
    ] {
        for container in [WEB, BLOG, DB] {
            set_flags(&mut lab, container, flags);
        }
        lab.sync();
        assert_eq!(send(&mut lab, BLOG, &query.bytes()), verdict);
        let data = MapData::from_pin(lab.nodes[0].pin(maps::MULTICAST_QUERIES)).expect("a pinned map");
        let queries: HashMap<MapData, [u8; size_of::<QueryKey>()], [u8; size_of::<QueryValue>()]> =
            Map::LruHashMap(data).try_into().expect("typed");
        assert_eq!(queries.keys().count(), recorded);
    }
}
