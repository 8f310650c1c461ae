//! Tests who may connect to a restricted published port. Covers client networks, nodes, ports of the node's
//! Docker Engine, and connections that are open when the restriction changes.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_common::maps;
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, CLIENT_V6, Lab, node_address, node_address_v6};
use crate::workloads::*;

/// Another address of the same client.
const OTHER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 101);
const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
/// A blocked client gets no response within this time, and its packet is dropped with the right reason.
const DROP_TIMEOUT: Duration = Duration::from_millis(300);

fn networks(texts: &[&str]) -> Arc<[ipnet::IpNet]> {
    texts
        .iter()
        .map(|text| text.parse().expect("a network"))
        .collect()
}

/// Two nodes and a client with two addresses; a task on the first node serves port 8080 of both.
fn lab(allowed: &[&str]) -> Lab {
    let mut lab = Lab::new(2);
    lab.client.ip(&format!("address add {OTHER}/24 dev eth0"));
    lab.network(INGRESS, "10.255.0.0/24", true);
    let task = lab.container(0, &[(INGRESS, ingress(10))]);
    serve(&lab.containers[task].space, 80, "task");
    lab.tables.published = vec![PublishedEntry {
        allowed: networks(allowed),
        ..published(8080, [(ingress(10), 1)])
    }];
    lab.sync();
    lab
}

/// Makes the client use the address `source` for packets to `to`.
fn set_client_source(lab: &Lab, source: Ipv4Addr, to: Ipv4Addr) {
    lab.client
        .ip(&format!("route replace {to}/32 dev eth0 src {source}"));
}

fn assert_dropped(lab: &mut Lab, node: usize, to: impl Into<IpAddr>, port: u16) {
    let before = lab.nodes[node].drops(DropReason::NotAllowed);
    let to = SocketAddr::new(to.into(), port);
    let error = lab
        .client
        .run(|| TcpStream::connect_timeout(&to, DROP_TIMEOUT))
        .expect_err("not allowed");
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{to}: {error}");
    assert!(lab.nodes[node].drops(DropReason::NotAllowed) > before, "{to}");
}

/// Counts the entries of the first node's kernel map.
fn stored(lab: &Lab) -> usize {
    use aya::maps::lpm_trie::LpmTrie;
    use aya::maps::{Map, MapData};
    let pin = lab.nodes[0].pin(maps::ALLOWED);
    let map = Map::LpmTrie(MapData::from_pin(pin).expect("pinned"));
    let map: LpmTrie<_, skep_ebpf_common::AllowedKey, u32> = map.try_into().expect("typed");
    map.keys().count()
}

#[test]
fn clients_are_allowed_by_own_address_on_every_node() {
    let mut lab = lab(&["198.51.100.0/24", "192.0.2.100/31"]);
    for node in [0, 1] {
        let to = node_address(node as u32 + 1);
        for source in [CLIENT, OTHER] {
            set_client_source(&lab, source, to);
            let output = fetch(&lab.client, to, 8080).expect("allowed");
            assert_eq!(output, format!("task {source}"));
        }
    }
    lab.tables.published[0].allowed = networks(&["192.0.2.100/32"]);
    lab.sync();
    for node in [0, 1] {
        let to = node_address(node as u32 + 1);
        assert_dropped(&mut lab, node, to, 8080);
        set_client_source(&lab, CLIENT, to);
        fetch(&lab.client, to, 8080).expect("allowed");
        // Nodes and their containers are always allowed.
        let other = node_address(2 - node as u32);
        let output = fetch(&lab.nodes[node].space, other, 8080).expect("a node");
        assert_eq!(output, format!("task {to}"));
    }
    assert_eq!(stored(&lab), 1, "the set before is gone");
    // A restarted agent finds the existing set.
    lab.nodes[0].open();
    lab.sync();
    assert_eq!(stored(&lab), 1);
    lab.tables.published[0].allowed = networks(&[]);
    lab.sync();
    assert_eq!(stored(&lab), 0);
    set_client_source(&lab, OTHER, node_address(1));
    fetch(&lab.client, node_address(1), 8080).expect("everybody may");
}

#[test]
fn floating_ip_does_not_bypass_allow_list() {
    let mut lab = lab(&["192.0.2.100/32"]);
    lab.add_floating_ip(ADDRESS, false);
    lab.sync();
    lab.hold(ADDRESS, 1, Duration::from_secs(60));
    lab.announce(ADDRESS, 1);
    fetch(&lab.client, ADDRESS, 8080).expect("allowed");
    set_client_source(&lab, OTHER, ADDRESS);
    assert_dropped(&mut lab, 1, ADDRESS, 8080);
}

#[test]
fn open_connection_ends_when_client_is_no_longer_allowed() {
    assert_open_connection_ends(|lab| lab.tables.published[1].allowed = networks(&["198.51.100.0/24"]));
}

#[test]
fn an_open_connection_ends_when_its_client_is_banned() {
    assert_open_connection_ends(|lab| {
        lab.tables.published[1].flags |= PublishedFlags::DENY_LIST;
        let datapath = lab.nodes[1].datapath.as_mut().expect("open");
        datapath
            .update_bans(&networks(&["192.0.2.0/24"]), &[])
            .expect("ban");
    });
}

/// Opens a connection through the second node, and checks that `close_port` ends it.
fn assert_open_connection_ends(close_port: impl FnOnce(&mut Lab)) {
    let mut lab = lab(&[]);
    lab.tables.published.push(PublishedEntry {
        target_port: 90,
        ..published(9090, [(ingress(10), 1)])
    });
    lab.sync();
    let task = &lab.containers[0].space;
    let listener = task.run(|| TcpListener::bind("0.0.0.0:90")).expect("listen");
    let to = node_address(2);
    let mut client = lab
        .client
        .run(|| TcpStream::connect((to, 9090)))
        .expect("connect");
    let (mut served, _) = listener.accept().expect("accept");
    for end in [&client, &served] {
        end.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    }
    client.write_all(b"x").expect("send");
    served.read_exact(&mut [0]).expect("receive");
    close_port(&mut lab);
    lab.sync();
    client.write_all(b"x").expect("a socket takes a byte");
    let error = client.read(&mut [0]).expect_err("not allowed any more");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    // The task notices when it next sends.
    served.write_all(b"x").expect("a socket takes a byte");
    let error = served.read(&mut [0]).expect_err("the client is gone");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
}

#[test]
fn address_families_are_limited_separately() {
    let mut lab = lab(&["::/0"]);
    lab.enable_ipv6();
    lab.network(INGRESS, "fd00:ff::/64", true);
    let task = "fd00:ff::a".parse().expect("an address");
    lab.add_ipv6_address(0, 0, task);
    let space = &lab.containers[0].space;
    space.ip("-6 route add default via fd00:ff::1 dev eth0");
    let mut v6 = lab.tables.published[0].clone();
    Arc::make_mut(&mut v6.tasks)[0].address = task.into();
    lab.tables.published_v6 = vec![v6];
    lab.sync();
    let output = fetch(&lab.client, node_address_v6(2), 8080).expect("every IPv6 client");
    assert_eq!(output, format!("task {CLIENT_V6}"));
    assert_dropped(&mut lab, 1, node_address(2), 8080);
    for entry in lab
        .tables
        .published
        .iter_mut()
        .chain(&mut lab.tables.published_v6)
    {
        entry.allowed = networks(&["0.0.0.0/0", "2001:db8:1::/48"]);
    }
    lab.sync();
    fetch(&lab.client, node_address(2), 8080).expect("every IPv4 client");
    assert_dropped(&mut lab, 1, node_address_v6(2), 8080);
}

/// Another program serves this port. Skep only enforces the allow list.
#[test]
fn host_port_is_limited_and_handled_by_kernel_stack() {
    let mut lab = lab(&[]);
    serve(&lab.nodes[0].space, 8090, "host");
    lab.tables.published.push(PublishedEntry {
        flags: PublishedFlags::HOST,
        allowed: networks(&["192.0.2.100/32"]),
        ..published(8090, [])
    });
    lab.sync();
    let to = node_address(1);
    let output = fetch(&lab.client, to, 8090).expect("allowed");
    assert_eq!(output, format!("host {CLIENT}"));
    let output = fetch(&lab.nodes[0].space, Ipv4Addr::LOCALHOST, 8090).expect("the node itself");
    assert_eq!(output, "host 127.0.0.1");
    set_client_source(&lab, OTHER, to);
    assert_dropped(&mut lab, 0, to, 8090);
    // Skep does not reserve the port, so other programs can bind it.
    let node = &lab.nodes[1].space;
    node.run(|| TcpListener::bind("0.0.0.0:8090"))
        .expect("a free port");
}
