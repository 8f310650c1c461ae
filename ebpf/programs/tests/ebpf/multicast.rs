//! Tests broadcast and multicast with real sockets: who gets a datagram, who may reply, and what is counted.
//! `multicast/policy.rs` has the tests with network policy.

mod policy;

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::Lab;
use crate::netns::NetNs;
use crate::packets::{Frame, UDP};
use crate::single_packets::container_frame;
use crate::workloads::{APP, INGRESS, IO_TIMEOUT, app, ingress, wait_until};

const PORT: u16 = 5353;
const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);
/// The containers' kernels choose a link-local source for the first group, and a global one for the second.
const GROUPS_V6: [Ipv6Addr; 2] = [
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb),
    Ipv6Addr::new(0xff05, 0, 0, 0, 0, 0, 0, 0xc),
];
/// The lengths of a datagram that fits one packet, and of one that needs three fragments.
const LENGTHS: [usize; 2] = [5, 4000];

/// The containers of [`lab`].
const SENDER: usize = 0;
const FIRST: usize = 1;
const SECOND: usize = 2;

fn address(container: usize) -> Ipv4Addr {
    app(10 + container as u8)
}

fn address_v6(container: usize) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 3, 0, 0, 0, 0, 0, 10 + container as u16)
}

fn destinations() -> [IpAddr; 5] {
    [
        GROUP.into(),
        Ipv4Addr::BROADCAST.into(),
        app(255).into(),
        GROUPS_V6[0].into(),
        GROUPS_V6[1].into(),
    ]
}

/// Adds three containers on the first node.
fn lab(mut lab: Lab) -> Lab {
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(APP, "fd00:3::/64", false);
    for _ in [SENDER, FIRST, SECOND] {
        add_container(&mut lab, 0, APP);
    }
    lab
}

/// Adds a container whose link-local address is usable at once.
fn add_container(lab: &mut Lab, node: usize, vni: u32) -> usize {
    let container = lab.containers.len();
    lab.container(node, &[(vni, address(container))]);
    let space = &lab.containers[container].space;
    let written = space.run(|| std::fs::write("/proc/sys/net/ipv6/conf/eth0/accept_dad", "0"));
    written.expect("switch duplicate address detection off");
    lab.add_ipv6_address(container, 0, address_v6(container));
    let link_local = link_local_address(address(container));
    let space = &lab.containers[container].space;
    let ifindex = space.ifindex("eth0");
    let own = SocketAddrV6::new(link_local, 0, 0, ifindex);
    wait_until("the link-local address is usable", || {
        space.run(|| UdpSocket::bind(own)).is_ok()
    });
    container
}

/// Returns a socket of the address family of `to`. The port 0 means any port.
fn bind(space: &NetNs, to: IpAddr, port: u16) -> UdpSocket {
    let any = match to {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    // A closed socket keeps its port while a child process of another test is between fork and exec.
    let mut bound = Err(ErrorKind::AddrInUse);
    wait_until("the port is free", || {
        bound = space.run(|| UdpSocket::bind((any, port)).map_err(|error| error.kind()));
        !matches!(bound, Err(ErrorKind::AddrInUse))
    });
    let socket = bound.expect("bind");
    socket.set_broadcast(true).expect("allow broadcast");
    socket
}

/// Returns a container's socket that receives the datagrams to `to`.
fn listen(lab: &Lab, container: usize, to: IpAddr) -> UdpSocket {
    let socket = bind(&lab.containers[container].space, to, PORT);
    let joined = match to {
        IpAddr::V4(group) if group.is_multicast() => socket.join_multicast_v4(&group, &Ipv4Addr::UNSPECIFIED),
        IpAddr::V4(_) => Ok(()),
        IpAddr::V6(group) => socket.join_multicast_v6(&group, 0),
    };
    joined.expect("join");
    socket
}

/// Sends a datagram from a new socket of `SENDER`. Multicast has the default TTL of 1.
fn query(lab: &Lab, to: IpAddr, length: usize) -> UdpSocket {
    let socket = bind(&lab.containers[SENDER].space, to, 0);
    socket.send_to(&vec![7; length], (to, PORT)).expect("send");
    socket
}

/// Expects a datagram of this length, and returns its source.
#[track_caller]
fn receive(socket: &UdpSocket, length: usize) -> SocketAddr {
    socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let (received, source) = socket.recv_from(&mut [0; 8192]).expect("a datagram");
    assert_eq!(received, length, "from {source}");
    source
}

#[track_caller]
fn assert_silent(socket: &UdpSocket) {
    let timeout = Duration::from_millis(50);
    socket.set_read_timeout(Some(timeout)).expect("timeout");
    let error = socket.recv_from(&mut [0; 8192]).expect_err("no datagram");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

/// Asserts that each of these containers gets one copy of each kind of datagram, and can reply.
fn assert_delivered(lab: &Lab, receivers: &[usize]) {
    for to in destinations() {
        let sockets: Vec<UdpSocket> = receivers.iter().map(|at| listen(lab, *at, to)).collect();
        for length in LENGTHS {
            println!("{length} bytes to {to}");
            let sender = query(lab, to, length);
            for socket in &sockets {
                let source = receive(socket, length);
                socket.send_to(&vec![8; length], source).expect("reply");
                receive(&sender, length);
            }
        }
        sockets.iter().for_each(assert_silent);
    }
}

/// Runs the program `repeat` times on a datagram to `GROUP`, and returns the last verdict.
fn run(lab: &mut Lab, endpoint: (usize, usize), source: Ipv4Addr, repeat: u32) -> Verdict {
    let frame = Frame {
        destination_mac: [1, 0, 0x5e, 0, 0, 251],
        ..container_frame(source, GROUP, UDP, PORT)
    };
    let local = lab.containers[endpoint.0].endpoints[endpoint.1].local;
    let packet = TestPacket {
        bytes: &frame.bytes(),
        ifindex: local.expect("local").ifindex,
        segment_size: 0,
        repeat,
    };
    let outcome = lab.nodes[0].with(|d| d.test_run(Program::Container, &packet));
    outcome.expect("run").verdict
}

#[test]
fn datagrams_reach_only_the_same_network_on_the_same_node() {
    let mut lab = lab(Lab::new(2));
    // The other network has the same subnets, so its container would accept the datagrams.
    lab.network(APP + 1, "10.0.1.0/24", false);
    lab.network(APP + 1, "fd00:3::/64", false);
    let others = [
        add_container(&mut lab, 0, APP + 1),
        add_container(&mut lab, 1, APP),
    ];
    lab.sync();
    assert_delivered(&lab, &[FIRST, SECOND]);
    for to in destinations() {
        let sockets = others.map(|other| listen(&lab, other, to));
        let host = bind(&lab.nodes[0].space, to, PORT);
        let neighbour = listen(&lab, FIRST, to);
        query(&lab, to, 5);
        receive(&neighbour, 5);
        sockets.iter().chain([&host]).for_each(assert_silent);
    }
    let node = &mut lab.nodes[0];
    wait_until("a membership report is counted", || {
        node.drops(DropReason::MembershipReport) > 0
    });
    for attack in [
        DropReason::SpoofedAddress,
        DropReason::SpoofedMac,
        DropReason::Martian,
    ] {
        assert_eq!(node.drops(attack), 0, "{attack:?}");
    }
}

#[test]
fn internal_and_encrypted_networks_carry_multicast() {
    let mut lab = lab(Lab::tunnelled(1));
    for network in &mut lab.tables.networks {
        network.internal = true;
        network.encrypted = true;
    }
    lab.sync();
    assert_delivered(&lab, &[FIRST, SECOND]);
}

#[test]
fn each_subnet_has_a_broadcast_address() {
    let mut lab = Lab::new(1);
    lab.network(APP, "10.0.2.0/24", false);
    lab.tables.networks[0].more_subnets = vec!["10.0.1.0/24".parse().expect("a subnet")];
    for container in [SENDER, FIRST] {
        lab.container(0, &[(APP, address(container))]);
    }
    lab.sync();
    let socket = listen(&lab, FIRST, app(255).into());
    query(&lab, app(255).into(), 5);
    receive(&socket, 5);
}

#[test]
fn ingress_and_forged_sources_get_no_multicast() {
    let mut lab = Lab::new(1);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.container(0, &[(APP, app(10)), (INGRESS, ingress(10))]);
    lab.container(0, &[(INGRESS, ingress(11))]);
    lab.sync();
    for (interface, source, reason) in [
        (1, ingress(10), DropReason::UnsupportedProtocol),
        (0, ingress(10), DropReason::UnsupportedProtocol),
        (0, app(10), DropReason::NoReceiver),
        (0, app(11), DropReason::SpoofedAddress),
    ] {
        let verdict = run(&mut lab, (SENDER, interface), source, 1);
        assert_eq!(verdict, Verdict::Drop(reason), "{source} on eth{interface}");
    }
}

#[test]
fn a_link_local_source_must_be_the_containers_own_and_stay_on_the_link() {
    let mut lab = lab(Lab::new(1));
    lab.sync();
    let space = &lab.containers[SENDER].space;
    let forged = link_local_address(address(SECOND));
    space.add_ipv6_address("eth0", forged);
    let ifindex = space.ifindex("eth0");
    let socket = listen(&lab, FIRST, GROUPS_V6[0].into());
    let own = link_local_address(address(SENDER));
    for (source, to) in [(forged, GROUPS_V6[0]), (own, address_v6(FIRST))] {
        let source = SocketAddrV6::new(source, 0, 0, ifindex);
        let sender = space.run(|| UdpSocket::bind(source)).expect("bind");
        sender.send_to(b"x", (to, PORT)).expect("send");
    }
    wait_until("both datagrams are dropped", || {
        lab.nodes[0].drops(DropReason::SpoofedAddress) == 2
    });
    assert_silent(&socket);
}

#[test]
fn receivers_follow_containers_and_survive_the_agent() {
    let mut lab = lab(Lab::new(1));
    lab.sync();
    let third = add_container(&mut lab, 0, APP);
    // A container has stopped, and the agent does not know it yet.
    lab.containers[FIRST].space.ip("link del eth0");
    let verdict = run(&mut lab, (SENDER, 0), address(SENDER), 1);
    assert!(matches!(verdict, Verdict::Redirect { .. }), "{verdict:?}");
    assert_eq!(lab.nodes[0].drops(DropReason::CopyFailed), 1);

    lab.containers[FIRST].endpoints.clear();
    lab.sync();
    lab.nodes[0]
        .datapath
        .take()
        .expect("open")
        .close(false)
        .expect("close");
    assert_delivered(&lab, &[SECOND, third]);
    lab.nodes[0].open();
    assert_eq!(lab.nodes[0].drops(DropReason::CopyFailed), 1);

    // The next agent has another layout of maps.
    drop(lab.nodes[0].datapath.take());
    lab.nodes[0].build.layout += 1;
    lab.nodes[0].open();
    assert_delivered(&lab, &[SECOND, third]);
    lab.sync();
    assert_delivered(&lab, &[SECOND, third]);
}

/// Writes the tables with further local endpoints, whose interfaces do not exist.
fn sync_with_absent_containers(lab: &mut Lab, count: u32) {
    let mut tables = lab.tables_of(0);
    tables.endpoints.extend((0..count).map(|number| EndpointEntry {
        vni: APP,
        address: Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 8, 0)) + number).into(),
        node: 1,
        local: Some(LocalEndpoint {
            ifindex: 100_000 + number,
            container: 100 + number,
            is_leaf: true,
        }),
    }));
    lab.nodes[0].with(|d| d.sync(&tables)).expect("sync");
}

#[test]
fn a_flood_is_limited_for_its_sender_only() {
    let mut lab = lab(Lab::new(1));
    lab.sync();
    // The quota now lasts for 48 datagrams per second.
    sync_with_absent_containers(&mut lab, 1021);
    run(&mut lab, (SENDER, 0), address(SENDER), 2000);
    let limited = lab.nodes[0].drops(DropReason::MulticastLimit);
    assert!((1..2000).contains(&limited), "{limited}");
    let verdict = run(&mut lab, (FIRST, 0), address(FIRST), 1);
    assert!(matches!(verdict, Verdict::Redirect { .. }), "{verdict:?}");

    sync_with_absent_containers(&mut lab, 1022);
    let verdict = run(&mut lab, (SECOND, 0), address(SECOND), 1);
    assert_eq!(verdict, Verdict::Drop(DropReason::MulticastLimit));
}

#[test]
fn the_monitor_sees_a_datagram_once() {
    let mut lab = lab(Lab::new(1));
    lab.sync();
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    let sockets = [FIRST, SECOND].map(|container| listen(&lab, container, GROUP.into()));
    query(&lab, GROUP.into(), 5);
    let sources = sockets.map(|socket| receive(&socket, 5));
    let mut seen = Vec::new();
    watch.read(|sample| seen.push(sample)).expect("samples");
    seen.retain(|sample| sample.protocol == UDP);
    let seen: Vec<_> = seen.iter().map(|s| (s.endpoints, s.network, s.dropped)).collect();
    let group = SocketAddr::from((GROUP, PORT));
    assert_eq!(seen, [(Some((sources[0], group)), APP, None)]);
}
