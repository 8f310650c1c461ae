//! Tests tasks that send UDP first from the port that their service publishes. Only the service's own tasks
//! may use the published port, only from the target port, and never for a peer of another task.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address};
use crate::netns::command;
use crate::workloads::*;

const TARGET: u16 = 5060;
const PUBLISHED: u16 = 5061;
/// The containers of [`lab`]. All but `REMOTE` are on the first node, and all but `STRANGER` are tasks of
/// the service.
const FIRST: u8 = 0;
const SECOND: u8 = 1;
const REMOTE: u8 = 2;
const STRANGER: u8 = 3;

/// Two nodes. The routing mesh leads to the tasks in `serving`. The others count as starting.
fn lab(serving: &[u8]) -> Lab {
    let mut lab = Lab::new(2);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for at in [FIRST, SECOND, REMOTE, STRANGER] {
        let addresses = [(APP, app(10 + at)), (INGRESS, ingress(10 + at))];
        lab.container(usize::from(at == REMOTE), &addresses);
    }
    let tasks = serving
        .iter()
        .map(|&at| (ingress(10 + at), 1 + u32::from(at == REMOTE)));
    lab.tables.published = vec![PublishedEntry {
        protocol: Protocol::Udp,
        target_port: TARGET,
        ..published(PUBLISHED, tasks)
    }];
    lab.tables.source_ports = vec![SourcePortEntry {
        service: 7,
        containers: [FIRST, SECOND, REMOTE].map(number).into(),
        ports: [(TARGET, PUBLISHED)].into(),
    }];
    masquerade(&lab);
    lab.sync();
    lab
}

/// The container's number in the tables.
fn number(container: u8) -> u32 {
    1 + u32::from(container)
}

/// Gives the first node routes and NAT rules like those of the agent.
fn masquerade(lab: &Lab) {
    let host = &lab.nodes[0].space;
    host.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .expect("forwarding");
    for at in [FIRST, SECOND, STRANGER] {
        let (address, veth) = (app(10 + at), format!("v{}x0", number(at)));
        host.ip(&format!("link set {veth} mtu 1450"));
        host.ip(&format!("route add {address}/32 dev {veth}"));
        host.ip(&format!(
            "neighbour add {address} lladdr 02:42:0a:00:01:{:02x} dev {veth}",
            10 + at
        ));
    }
    let is_marked = format!("meta mark {SOURCE_PORT_MARK}");
    for line in [
        "add table ip test".to_string(),
        "add chain ip test zones { type filter hook prerouting priority raw ; }".to_string(),
        format!("add rule ip test zones {is_marked} ct original zone set 1"),
        "add chain ip test sources { type nat hook postrouting priority srcnat ; }".to_string(),
        format!("add rule ip test sources {is_marked} meta l4proto udp masquerade to :{PUBLISHED}"),
        "add rule ip test sources ip saddr 10.0.1.0/24 meta l4proto udp masquerade to :20000-30000"
            .to_string(),
    ] {
        command(&format!("ip netns exec {} nft {line}", host.name));
    }
}

fn with_timeout(socket: std::io::Result<UdpSocket>) -> UdpSocket {
    let socket = socket.expect("bind");
    socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    socket
}

fn task_socket(lab: &Lab, container: u8, address: Ipv4Addr, port: u16) -> UdpSocket {
    let space = &lab.containers[usize::from(container)].space;
    with_timeout(space.run(|| UdpSocket::bind((address, port))))
}

/// A socket that receives only at the address of the container's default route, not at its ingress address.
fn sender(lab: &Lab, container: u8) -> UdpSocket {
    task_socket(lab, container, app(10 + container), TARGET)
}

fn peer(lab: &Lab) -> UdpSocket {
    with_timeout(lab.client.run(|| UdpSocket::bind((CLIENT, 0))))
}

fn published_address() -> SocketAddr {
    SocketAddr::new(IpAddr::V4(node_address(1)), PUBLISHED)
}

/// Sends a datagram and its reply. Returns the source that the receiver has seen.
#[track_caller]
fn exchange(from: &UdpSocket, to: SocketAddr, receiver: &UdpSocket, length: usize) -> SocketAddr {
    let mut buffer = [0; 4096];
    from.send_to(&vec![7; length], to).expect("send");
    let (received, seen) = receiver.recv_from(&mut buffer).expect("the datagram");
    receiver.send_to(&buffer[..received], seen).expect("reply");
    assert_eq!(from.recv_from(&mut buffer).expect("the reply"), (length, to));
    seen
}

#[track_caller]
fn send_first(task: &UdpSocket, peer: &UdpSocket) -> SocketAddr {
    exchange(task, peer.local_addr().expect("an address"), peer, 5)
}

#[test]
fn datagrams_leave_from_the_published_port_and_replies_reach_the_sender() {
    let mut lab = lab(&[FIRST, SECOND, REMOTE]);
    // An allow list does not apply to replies.
    lab.tables.published[0].allowed = ["198.51.100.0/24".parse().expect("a network")].into();
    lab.sync();
    let tasks = [FIRST, SECOND].map(|at| sender(&lab, at));
    let peers = Vec::from_iter((0..16).map(|_| peer(&lab)));
    for length in [5, 3000] {
        for (peer, task) in peers.iter().zip(tasks.iter().cycle()) {
            let seen = exchange(task, peer.local_addr().expect("an address"), peer, length);
            assert_eq!(seen, published_address(), "{length} bytes");
        }
    }
}

#[test]
fn replies_pass_the_rules_of_a_host_that_has_some() {
    let mut lab = lab(&[FIRST, SECOND, REMOTE]);
    lab.tables.published[0].flags = PublishedFlags::DOCKER_USER;
    lab.sync();
    let host = &lab.nodes[0].space.name;
    let nft = |line: &str| command(&format!("ip netns exec {host} nft {line}"));
    nft("add chain ip test user { type filter hook forward priority filter ; }");
    nft("add rule ip test user iifname eth0 ct state new drop");
    let (task, peer) = (sender(&lab, FIRST), peer(&lab));
    for length in [5, 3000] {
        let seen = exchange(&task, peer.local_addr().expect("an address"), &peer, length);
        assert_eq!(seen, published_address(), "{length} bytes");
    }

    nft(&format!("add rule ip test user ip saddr {CLIENT} drop"));
    peer.send_to(b"x", published_address()).expect("send");
    let timeout = Duration::from_millis(200);
    task.set_read_timeout(Some(timeout)).expect("timeout");
    let error = task.recv(&mut [0; 16]).expect_err("dropped");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
}

#[test]
fn other_services_and_other_ports_do_not_get_the_published_port() {
    let lab = lab(&[FIRST]);
    let peer = peer(&lab);
    for socket in [
        sender(&lab, STRANGER),
        task_socket(&lab, STRANGER, Ipv4Addr::UNSPECIFIED, PUBLISHED),
        task_socket(&lab, FIRST, Ipv4Addr::UNSPECIFIED, PUBLISHED),
    ] {
        assert_ne!(send_first(&socket, &peer), published_address(), "{socket:?}");
    }
    assert_eq!(send_first(&sender(&lab, FIRST), &peer), published_address());
}

#[test]
fn a_peer_stays_with_the_task_that_sent_first_until_that_task_is_removed() {
    let mut lab = lab(&[REMOTE]);
    let (first, second, peer) = (sender(&lab, FIRST), sender(&lab, SECOND), peer(&lab));
    assert_eq!(send_first(&first, &peer), published_address());
    assert_ne!(send_first(&second, &peer), published_address());
    exchange(&peer, published_address(), &first, 5);

    lab.tables.source_ports[0].containers.remove(&number(FIRST));
    lab.sync();
    let remote = task_socket(&lab, REMOTE, Ipv4Addr::UNSPECIFIED, TARGET);
    exchange(&peer, published_address(), &remote, 5);
}

#[test]
fn a_client_stays_with_its_task_on_another_node_until_that_task_is_removed() {
    let mut lab = lab(&[REMOTE]);
    let remote = task_socket(&lab, REMOTE, Ipv4Addr::UNSPECIFIED, TARGET);
    let (first, client) = (sender(&lab, FIRST), peer(&lab));
    exchange(&client, published_address(), &remote, 5);
    assert_ne!(send_first(&first, &client), published_address());
    exchange(&client, published_address(), &remote, 5);

    lab.tables.published[0].tasks = [].into();
    lab.sync();
    assert_eq!(send_first(&first, &client), published_address());
}
