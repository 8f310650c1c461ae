//! Tests network policy with real connections, and with packets that a container forges. `policy/model.rs`
//! compares random rules with a reference model.

mod audit;
mod confined_ipv6;
mod default_egress;
mod exclusions;
mod gateway;
mod ingress_sequences;
mod model;
mod refused;
mod resets;
mod resolved;
mod sequences;
mod workers;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpListener, TcpStream};

use skep_ebpf_loader::*;

use crate::lab::Lab;
use crate::packets::{ACK, Frame, ICMP, SYN, TCP, UDP, icmp_error};
use crate::single_packets::container_frame;
use crate::workloads::{APP, IO_TIMEOUT, app, assert_refused, fetch, ping, serve};

/// The containers of [`lab`]. Each is a service of its own.
const WEB: usize = 0;
const BLOG: usize = 1;
const DB: usize = 2;
const DB_VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
const DB_PORT: u16 = 5432;

fn address(container: usize) -> Ipv4Addr {
    app(10 + container as u8)
}

fn address_v6(container: usize) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 3, 0, 0, 0, 0, 0, 10 + container as u16)
}

fn identity(container: usize) -> u64 {
    100 + container as u64
}

/// A lab without policy. `DB` is on the node `db_node`, and the others are on the first node.
fn lab(mut lab: Lab, db_node: usize) -> Lab {
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(APP, "fd00:3::/64", false);
    for (container, node) in [(WEB, 0), (BLOG, 0), (DB, db_node)] {
        lab.container(node, &[(APP, address(container))]);
        lab.add_ipv6_address(container, 0, address_v6(container));
        set_flags(&mut lab, container, WorkloadFlags::empty());
    }
    lab.tables.services = vec![ServiceEntry {
        vni: APP,
        vip: DB_VIP.into(),
        backends: vec![address(DB).into()],
        prefers_local: false,
    }];
    lab
}

fn set_flags(lab: &mut Lab, container: usize, flags: WorkloadFlags) {
    let workload = Workload {
        service: identity(container),
        stack: identity(container),
        flags,
        pad: 0,
    };
    for ip in [IpAddr::V4(address(container)), IpAddr::V6(address_v6(container))] {
        lab.tables.policy.workloads.insert((APP, ip), workload);
    }
}

fn allow(lab: &mut Lab, container: usize, peer: u64, port: u16) {
    let subject = identity(container);
    let range = PortRange {
        first: port,
        last: port,
        protocols: PortRange::TCP | PortRange::UDP,
    };
    lab.tables
        .policy
        .rules
        .entry(RuleKey { subject, peer })
        .or_default()
        .insert(range);
}

/// Lets only `WEB` connect to `DB`.
fn protect_db(lab: &mut Lab) {
    set_flags(lab, DB, WorkloadFlags::INGRESS_RULES);
    allow(lab, DB, identity(WEB), DB_PORT);
}

/// Sends bytes from a container on the first node. Returns the drop reason.
fn send(lab: &mut Lab, container: usize, bytes: &[u8]) -> Option<DropReason> {
    let packet = TestPacket {
        bytes,
        ifindex: lab.containers[container].endpoints[0]
            .local
            .expect("local")
            .ifindex,
        segment_size: 0,
        repeat: 1,
    };
    match lab.nodes[0]
        .with(|d| d.test_run(Program::Container, &packet))
        .expect("run")
        .verdict
    {
        Verdict::Drop(reason) => Some(reason),
        _ => None,
    }
}

fn frame(from: usize, source_port: u16, to: Ipv4Addr, port: u16, protocol: u8, flags: u8) -> Frame {
    Frame {
        source_port,
        flags,
        ..container_frame(address(from), to, protocol, port)
    }
}

/// Opens a connection between two containers. Returns the client's and the server's end.
fn connect(lab: &Lab, client: usize, server: usize, port: u16) -> [TcpStream; 2] {
    let listener = lab.containers[server]
        .space
        .run(|| TcpListener::bind((address(server), port)));
    let listener = listener.expect("listen");
    let to = (address(server), port).into();
    let stream = lab.containers[client]
        .space
        .run(|| TcpStream::connect_timeout(&to, IO_TIMEOUT));
    [stream.expect("connect"), listener.accept().expect("accept").0]
}

/// Sends a byte from one end of a connection to the other.
fn transfer(mut from: &TcpStream, mut to: &TcpStream) {
    to.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    from.write_all(b"x").expect("write");
    to.read_exact(&mut [0]).expect("read");
}

/// Sends a byte from one end of a connection, and expects a reset at both ends.
fn assert_reset(mut from: &TcpStream, mut to: &TcpStream) {
    from.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    to.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    // A delayed ACK may have caused the reset already.
    let sent = from.write_all(b"x").and_then(|()| from.read(&mut [0]));
    for result in [sent, to.read(&mut [0])] {
        assert_eq!(result.expect_err("reset").kind(), ErrorKind::ConnectionReset);
    }
}

#[test]
fn an_ingress_rule_closes_only_its_direction() {
    let mut lab = lab(Lab::new(2), 1);
    protect_db(&mut lab);
    lab.sync();
    for (container, port) in [(DB, DB_PORT), (DB, 81), (BLOG, 50_051)] {
        serve(&lab.containers[container].space, port, "server");
    }
    // The rules and flows are pinned, so nothing changes while the agent is down.
    for node in &mut lab.nodes {
        node.datapath.take().expect("open").close(false).expect("close");
    }
    let [web, blog, db] = [WEB, BLOG, DB].map(|container| &lab.containers[container].space);
    for to in [DB_VIP.into(), address(DB).into(), IpAddr::V6(address_v6(DB))] {
        fetch(web, to, DB_PORT).expect("allowed");
        assert_refused(web, to, 81);
        assert_refused(blog, to, DB_PORT);
    }
    fetch(db, address(BLOG), 50_051).expect("a reply");
    fetch(db, address_v6(BLOG), 50_051).expect("a reply over IPv6");
    assert!(ping(db, address(BLOG)));
    assert!(!ping(blog, address(DB)));
    lab.nodes.iter_mut().for_each(|node| node.open());
}

#[test]
fn the_receiver_does_not_trust_the_senders_node() {
    let mut lab = lab(Lab::new(2), 1);
    lab.sync_one(0);
    protect_db(&mut lab);
    lab.sync_one(1);
    serve(&lab.containers[DB].space, DB_PORT, "db");
    fetch(&lab.containers[WEB].space, DB_VIP, DB_PORT).expect("allowed");
    let error = fetch(&lab.containers[BLOG].space, DB_VIP, DB_PORT).expect_err("forbidden");
    assert_eq!(error.kind(), ErrorKind::TimedOut);
    assert!(lab.nodes[1].drops(DropReason::IngressRule) > 0);
}

#[test]
fn a_new_rule_ends_only_the_connections_that_it_forbids() {
    let mut lab = lab(Lab::new(2), 1);
    lab.sync();
    let [web, db_for_web] = connect(&lab, WEB, DB, DB_PORT);
    let [blog, db_for_blog] = connect(&lab, BLOG, DB, 81);
    let [db, blog_for_db] = connect(&lab, DB, BLOG, 80);
    protect_db(&mut lab);
    lab.sync();
    assert_reset(&blog, &db_for_blog);
    // The server speaks first, in a connection that no flow knows.
    transfer(&blog_for_db, &db);
    transfer(&db, &blog_for_db);
    transfer(&web, &db_for_web);
    transfer(&db_for_web, &web);

    lab.tables.policy.rules.clear();
    lab.sync();
    assert_reset(&db_for_web, &web);
    transfer(&blog_for_db, &db);
}

#[test]
fn forged_packets_do_not_pass_as_replies() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    protect_db(&mut lab);
    lab.sync();
    let db = address(DB);
    let refused = Some(DropReason::IngressRule);
    // `DB` has a real connection to `BLOG`, and pings it.
    let request = frame(DB, 40_000, address(BLOG), 80, TCP, SYN);
    assert_eq!(send(&mut lab, DB, &request.bytes()), None);
    assert_eq!(
        send(&mut lab, DB, &container_frame(db, address(BLOG), ICMP, 0).bytes()),
        None
    );
    assert_eq!(
        send(
            &mut lab,
            BLOG,
            &frame(BLOG, 80, db, 40_000, TCP, SYN | ACK).bytes()
        ),
        None
    );
    for forged in [
        frame(BLOG, 80, db, 40_000, TCP, SYN),
        frame(BLOG, 80, db, 40_001, TCP, SYN | ACK),
        frame(BLOG, 80, db, 40_001, TCP, ACK),
        frame(BLOG, 40_000, db, DB_PORT, TCP, ACK),
        frame(BLOG, 80, db, 40_000, UDP, 0),
        container_frame(address(BLOG), db, ICMP, 0),
    ] {
        assert_eq!(send(&mut lab, BLOG, &forged.bytes()), refused, "{forged:?}");
    }

    let error_about = |cause: &Frame| {
        let message = icmp_error(4, 600, &cause.bytes()[14..42]);
        let error = Frame {
            source_port: 3,
            destination_port: 4,
            payload: message[8..].to_vec(),
            ..container_frame(address(BLOG), db, ICMP, 0)
        };
        error.bytes()
    };
    assert_eq!(send(&mut lab, BLOG, &error_about(&request)), None);
    let to_web = frame(DB, DB_PORT, address(WEB), 40_000, TCP, ACK);
    assert_eq!(send(&mut lab, BLOG, &error_about(&to_web)), refused);

    // The first and a later fragment of one datagram. The programs do not check the IP checksum.
    for field in [0x2000_u16, 0x0001] {
        for (container, expected) in [(BLOG, refused), (WEB, None)] {
            let mut fragment = frame(container, 40_000, db, DB_PORT, UDP, 0).bytes();
            fragment[20..22].copy_from_slice(&field.to_be_bytes());
            assert_eq!(send(&mut lab, container, &fragment), expected);
        }
    }
}

#[test]
fn a_server_does_not_keep_a_forbidden_udp_exchange_open() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    lab.sync();
    protect_db(&mut lab);
    lab.sync();
    assert_eq!(
        send(
            &mut lab,
            DB,
            &frame(DB, 53, address(BLOG), 40_000, UDP, 0).bytes()
        ),
        None
    );
    let request = frame(BLOG, 40_000, address(DB), 53, UDP, 0);
    assert_eq!(
        send(&mut lab, BLOG, &request.bytes()),
        Some(DropReason::IngressRule)
    );
}

#[test]
fn a_confined_container_needs_a_rule_for_the_gateway() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    set_flags(&mut lab, DB, WorkloadFlags::GATEWAY);
    set_flags(&mut lab, BLOG, WorkloadFlags::CONFINED);
    set_flags(
        &mut lab,
        WEB,
        WorkloadFlags::CONFINED | WorkloadFlags::EGRESS_RULES,
    );
    allow(&mut lab, WEB, RuleKey::GATEWAY, 80);
    lab.sync();
    for (container, port, expected) in [
        (BLOG, 80, Some(DropReason::Isolated)),
        (WEB, 443, Some(DropReason::EgressRule)),
        (WEB, 80, None),
    ] {
        let request = frame(container, 40_000, address(DB), port, TCP, SYN);
        assert_eq!(send(&mut lab, container, &request.bytes()), expected);
    }
}

#[test]
fn router_does_not_bypass_rules() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    let routed = "192.168.7.0/24".parse().expect("a network");
    lab.tables.routers = vec![RouterEntry {
        vni: APP,
        address: address(BLOG),
        networks: vec![routed],
    }];
    protect_db(&mut lab);
    set_flags(&mut lab, WEB, WorkloadFlags::EGRESS_RULES);
    lab.sync();
    let behind = Ipv4Addr::new(192, 168, 7, 1);
    let router_mac = container_frame(address(BLOG), behind, TCP, 80).source_mac;
    let via_router = |container| Frame {
        destination_mac: router_mac,
        ..container_frame(address(container), behind, TCP, 80)
    };
    assert_eq!(
        send(&mut lab, WEB, &via_router(WEB).bytes()),
        Some(DropReason::EgressRule)
    );
    assert_eq!(send(&mut lab, DB, &via_router(DB).bytes()), None);
    let from_behind = Frame {
        source: behind,
        ..frame(BLOG, 40_001, address(DB), DB_PORT, TCP, SYN)
    };
    assert_eq!(
        send(&mut lab, BLOG, &from_behind.bytes()),
        Some(DropReason::IngressRule)
    );
}

#[test]
fn the_tasks_of_a_removed_service_keep_their_rules() {
    let mut lab = lab(Lab::with_passive_peer(), 0);
    protect_db(&mut lab);
    lab.sync();
    lab.tables.policy.rules.clear();
    lab.tables
        .policy
        .workloads
        .retain(|_, workload| workload.service != identity(DB));
    let unknown = [IpAddr::V4(address(DB)), IpAddr::V6(address_v6(DB))];
    lab.tables.policy.unknown.extend(unknown.map(|ip| (APP, ip)));
    lab.nodes[0].open();
    lab.sync();
    for (container, expected) in [(WEB, None), (BLOG, Some(DropReason::IngressRule))] {
        let request = frame(container, 40_000, address(DB), DB_PORT, TCP, SYN);
        assert_eq!(send(&mut lab, container, &request.bytes()), expected);
    }

    // Once the owner is known to have no rules, nothing is left of them.
    lab.tables.policy = Policy::default();
    lab.sync();
    assert_eq!(
        send(
            &mut lab,
            BLOG,
            &frame(BLOG, 40_001, address(DB), DB_PORT, TCP, SYN).bytes()
        ),
        None
    );
}
