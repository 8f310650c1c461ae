//! Tests IPv6 with real traffic to containers, virtual IPs and published ports. Also covers large datagrams,
//! packets that exceed the MTU, and forged router advertisements and neighbour messages.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT_V6, Lab, node_address_v6};
use crate::netns::NetNs;
use crate::workloads::*;

fn app_v6(last: u16) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, last)
}

fn ingress_v6(last: u16) -> Ipv6Addr {
    Ipv6Addr::new(0xfd00, 0xff, 0, 0, 0, 0, 0, last)
}

/// The first node has a client and a task, and the second node has a task. VIP 2 leads to both tasks, and VIP
/// 3 to none.
fn application() -> Lab {
    let mut lab = Lab::new(2);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(APP, "fd00:1::/64", false);
    for (last, node) in [(10, 0), (11, 0), (12, 1)] {
        let container = lab.container(node, &[(APP, app(last))]);
        lab.add_ipv6_address(container, 0, app_v6(u16::from(last)));
    }
    for (last, backends) in [(2, vec![app_v6(11).into(), app_v6(12).into()]), (3, vec![])] {
        lab.tables.services.push(ServiceEntry {
            vni: APP,
            vip: app_v6(last).into(),
            backends,
            prefers_local: false,
        });
    }
    lab.sync();
    lab
}

/// A server that sends every datagram back.
fn echo(space: &NetNs, port: u16) {
    let socket = space.run(|| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)));
    let socket = socket.expect("bind");
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
            if socket.send_to(&buffer[..length], peer).is_err() {
                return;
            }
        }
    });
}

fn exchange(space: &NetNs, to: Ipv6Addr, port: u16, length: usize) -> std::io::Result<usize> {
    space.run(|| {
        let socket = UdpSocket::bind("[::]:0")?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.connect((to, port))?;
        socket.send(&vec![7; length])?;
        socket.recv(&mut [0; 4096])
    })
}

/// A raw socket for ICMPv6; the kernel fills in checksums.
fn raw(space: &NetNs) -> UdpSocket {
    let socket = space.run(|| {
        socket(
            AddressFamily::Inet6,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::IcmpV6,
        )
    });
    UdpSocket::from(socket.expect("raw socket"))
}

fn ping_v6(space: &NetNs, to: Ipv6Addr) -> bool {
    let socket = raw(space);
    socket
        .set_read_timeout(Some(Duration::from_secs(1)))
        .expect("timeout");
    socket
        .send_to(&[128, 0, 0, 0, 0x12, 0x34, 0, 1], (to, 0))
        .expect("send");
    let mut buffer = [0; 128];
    while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
        if length >= 8 && buffer[0] == 129 && buffer[4..6] == [0x12, 0x34] && peer.ip() == IpAddr::V6(to) {
            return true;
        }
    }
    false
}

#[test]
fn containers_reach_each_other() {
    let mut lab = application();
    for at in [1, 2] {
        serve(&lab.containers[at].space, 80, &format!("task{at}"));
        serve_byte_count(&lab.containers[at].space, 90);
    }
    let client = &lab.containers[0].space;
    for (at, last) in [(1, 11), (2, 12)] {
        let output = fetch(client, app_v6(last), 80).expect("the task");
        assert_eq!(output, format!("task{at} fd00:1::a"));
        // IPv4 keeps working.
        let output = fetch(client, app(last as u8), 80).expect("the task by IPv4");
        assert_eq!(output, format!("task{at} 10.0.1.10"));
        upload(client, app_v6(last), 90).expect("much data");
        assert!(ping_v6(client, app_v6(last)));
    }
    assert!(fetch(client, app_v6(99), 80).is_err(), "nobody has that address");
    let drops = lab.nodes[0].drops(DropReason::NeighbourUnknown);
    assert!(drops > 0, "the solicitation was counted under its drop reason");
    for node in &mut lab.nodes {
        assert_eq!(node.drops(DropReason::SpoofedNeighbour), 0);
        let counters = node.with(|d| d.counters()).expect("counters");
        assert_eq!(
            counters.received,
            counters.passed + counters.redirected + counters.dropped
        );
    }
}

/// Each socket has a random flow label, which overlaps the byte where IPv4 has its ECN bits.
#[test]
fn every_datagram_arrives_whatever_its_flow_label() {
    let lab = application();
    echo(&lab.containers[2].space, 5000);
    for _ in 0..32 {
        let response = exchange(&lab.containers[0].space, app_v6(12), 5000, 100);
        assert_eq!(response.expect("a response"), 100);
    }
}

#[test]
fn a_container_reaches_its_host_except_the_control_port() {
    let mut lab = application();
    lab.enable_ipv6();
    lab.sync();
    let (host, client) = (&lab.nodes[0].space, &lab.containers[0].space);
    for port in [80, 2377] {
        serve(host, port, "host");
    }
    client.ip("-6 route add default via fd00:1::1");
    // The host could not respond yet.
    assert_refused(client, node_address_v6(1), 80);

    // The agent does the same for each container with an IPv6 address.
    let veth = format!(
        "v{}x0",
        lab.containers[0].endpoints[0].local.expect("local").container
    );
    for (name, value) in [
        ("all/forwarding".to_string(), "1"),
        (format!("{veth}/disable_ipv6"), "0"),
    ] {
        let path = format!("/proc/sys/net/ipv6/conf/{name}");
        host.run(|| std::fs::write(&path, value)).expect(&path);
    }
    host.ip(&format!(
        "neighbour add fd00:1::a lladdr 02:42:0a:00:01:0a dev {veth}"
    ));
    host.ip(&format!("route add fd00:1::a/128 dev {veth}"));
    assert_eq!(
        fetch(client, node_address_v6(1), 80).expect("the host"),
        "host fd00:1::a"
    );
    assert_refused(client, node_address_v6(1), 2377);
    assert_refused(
        client,
        "2001:db8:98::1".parse::<Ipv6Addr>().expect("an address"),
        80,
    );
}

#[test]
fn vip_reaches_all_tasks_and_rejects_without_backends() {
    let lab = application();
    for at in [1, 2] {
        serve(&lab.containers[at].space, 80, &format!("task{at}"));
        serve_byte_count(&lab.containers[at].space, 90);
    }
    let client = &lab.containers[0].space;
    let output: Vec<String> = (0..24)
        .map(|_| fetch(client, app_v6(2), 80).expect("VIP"))
        .collect();
    assert!(output.iter().all(|s| s.ends_with(" fd00:1::a")), "{output:?}");
    for task in ["task1", "task2"] {
        assert!(output.iter().any(|s| s.starts_with(task)), "{output:?}");
    }
    for _ in 0..4 {
        upload(client, app_v6(2), 90).expect("much data");
    }
    assert!(ping_v6(client, app_v6(2)), "the VIP answers echo requests");
    // If nothing listens on the port, the task's own rejection is translated back.
    assert_refused(client, app_v6(2), 81);
    assert_refused(client, app_v6(3), 80);
    // A task that calls itself.
    let output = (0..24).map(|_| fetch(&lab.containers[1].space, app_v6(2), 80).expect("VIP"));
    assert!(output.into_iter().any(|s| s == "task1 fd00:1::2"));
}

#[test]
fn datagrams_and_their_fragments_and_refusals() {
    let lab = application();
    for at in [1, 2] {
        echo(&lab.containers[at].space, 53);
    }
    let client = &lab.containers[0].space;
    for length in [5, 5, 5, 5, 3000, 3000, 3000, 3000] {
        assert_eq!(exchange(client, app_v6(2), 53, length).expect("echo"), length);
    }
    for (to, port) in [(2, 54), (3, 53)] {
        let error = exchange(client, app_v6(to), port, 1).expect_err("nobody is there");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }
}

#[test]
fn sender_learns_path_mtu() {
    let mut lab = application();
    for (at, node) in [(0, 0), (2, 1)] {
        lab.containers[at].space.ip("link set eth0 mtu 1500");
        lab.nodes[node]
            .space
            .ip(&format!("link set v{}x0 mtu 1500", at + 1));
    }
    for at in [1, 2] {
        serve_byte_count(&lab.containers[at].space, 90);
    }
    for last in [12, 2, 2, 2, 2] {
        upload(&lab.containers[0].space, app_v6(last), 90).expect("much data");
    }
    assert!(lab.nodes[0].drops(DropReason::TooBig) > 0);
}

#[test]
fn router_and_neighbour_spoofing_is_dropped() {
    let mut lab = application();
    let space = &lab.containers[0].space;
    let socket = raw(space);
    let neighbour = (app_v6(11), 0);
    let advertisement = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    let mut redirect = vec![137, 0, 0, 0, 0, 0, 0, 0];
    redirect.extend([app_v6(1).octets(), app_v6(66).octets()].concat());
    // A forged advertisement for fd00:1::b.
    let mut claim = vec![136, 0, 0, 0, 0x20, 0, 0, 0];
    claim.extend(app_v6(11).octets());
    claim.extend([2, 1, 2, 0x42, 10, 0, 1, 10]);
    set_hop_limit(&socket, 255);
    for message in [&advertisement[..], &redirect, &claim] {
        socket.send_to(message, neighbour).expect("send");
    }
    space.ip("address add fd00:1::99/64 dev eth0 nodad");
    let sent = space.run(|| UdpSocket::bind("[fd00:1::99]:0")?.send_to(b"x", (app_v6(12), 80)));
    // The neighbour solicitation has the same forged source as the packet would have.
    sent.expect("send");
    std::thread::sleep(Duration::from_millis(200));
    assert_eq!(lab.nodes[0].drops(DropReason::RouterAdvertisement), 2);
    assert!(lab.nodes[0].drops(DropReason::SpoofedNeighbour) >= 2);
}

fn set_hop_limit(socket: &UdpSocket, limit: libc::c_int) {
    use std::os::fd::AsRawFd;
    // SAFETY: setsockopt reads one int.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_IPV6,
            libc::IPV6_UNICAST_HOPS,
            std::ptr::from_ref(&limit).cast(),
            size_of::<libc::c_int>() as libc::socklen_t,
        )
    };
    assert_eq!(result, 0);
}

/// Three nodes; tasks on the first two, port 8080 on all.
fn mesh() -> Lab {
    let mut lab = Lab::new(3);
    lab.enable_ipv6();
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.network(INGRESS, "fd00:ff::/64", true);
    for (last, node) in [(10, 0), (11, 1)] {
        let task = lab.container(node, &[(APP, app(last)), (INGRESS, ingress(last))]);
        lab.add_ipv6_address(task, 1, ingress_v6(u16::from(last)));
        let space = &lab.containers[task].space;
        space.ip("-6 route add default via fd00:ff::1 dev eth1");
        serve(space, 80, &format!("task{last}"));
        echo(space, 53);
    }
    for (protocol, published_port, target_port) in [(Protocol::Tcp, 8080, 80), (Protocol::Udp, 5353, 53)] {
        let v4 = PublishedEntry {
            protocol,
            target_port,
            ..published(published_port, [(ingress(10), 1), (ingress(11), 2)])
        };
        let mut v6 = v4.clone();
        for (task, last) in Arc::make_mut(&mut v6.tasks).iter_mut().zip([10, 11]) {
            task.address = ingress_v6(last).into();
        }
        lab.tables.published.push(v4);
        lab.tables.published_v6.push(v6);
    }
    lab.tables.published_v6.push(PublishedEntry {
        published_port: 8081,
        tasks: [].into(),
        ..lab.tables.published[0].clone()
    });
    lab.sync();
    lab
}

#[test]
fn node_with_firewall_rules_refuses_only_its_own_clients() {
    let mut lab = mesh();
    lab.tables.published_v6[0].flags = PublishedFlags::DOCKER_USER;
    lab.sync_one(0);
    assert_refused(&lab.client, node_address_v6(1), 8080);
    let output: Vec<String> = (0..40)
        .map(|_| fetch(&lab.client, node_address_v6(3), 8080).expect("published"))
        .collect();
    assert!(output.iter().any(|s| s.starts_with("task10")), "{output:?}");
}

#[test]
fn published_port_works_on_every_node_and_keeps_client_address() {
    let lab = mesh();
    for node in 1..=3 {
        let address = node_address_v6(node);
        let output: Vec<String> = (0..16)
            .map(|_| fetch(&lab.client, address, 8080).expect("published"))
            .collect();
        assert!(
            output.iter().all(|s| s.ends_with(&format!(" {CLIENT_V6}"))),
            "{output:?}"
        );
        for task in ["task10", "task11"] {
            assert!(output.iter().any(|s| s.starts_with(task)), "{output:?}");
        }
        assert_refused(&lab.client, address, 8081);
        for length in [5, 5, 3000, 3000] {
            // The first large datagram may only teach the client the path MTU, because IPv6 routers do not
            // fragment.
            let echoed = exchange(&lab.client, address, 5353, length);
            let echoed = echoed.or_else(|_| exchange(&lab.client, address, 5353, length));
            assert_eq!(echoed.expect("published"), length);
        }
        // All other ports go to the node's own stack.
        assert!(ping_v6(&lab.client, address));
    }
}

/// The firewall translates a container's connection to its own node into one from the node's address to
/// [`MESH_ADDRESS_V6`]. The third node has no task.
#[test]
fn mesh_address_leads_from_each_node_to_all_tasks() {
    let lab = mesh();
    for node in &lab.nodes {
        let own = node_address_v6(node.index);
        let space = &node.space;
        space
            .run(|| std::fs::write("/proc/sys/net/ipv6/conf/skep0/disable_ipv6", "0"))
            .expect("switch IPv6 on");
        space.ip(&format!(
            "neighbour add {MESH_ADDRESS_V6} lladdr 02:42:00:00:00:01 dev skep0"
        ));
        space.ip(&format!("route add {MESH_ADDRESS_V6}/128 dev skep0 src {own}"));
        let output: Vec<String> = (0..40)
            .map(|_| fetch(space, MESH_ADDRESS_V6, 8080).expect("published"))
            .collect();
        assert!(
            output.iter().all(|s| s.ends_with(&format!(" {own}"))),
            "{output:?}"
        );
        for task in ["task10", "task11"] {
            assert!(output.iter().any(|s| s.starts_with(task)), "{output:?}");
        }
        assert_eq!(exchange(space, MESH_ADDRESS_V6, 5353, 5).expect("published"), 5);
        assert_refused(space, MESH_ADDRESS_V6, 8081);
    }
}
