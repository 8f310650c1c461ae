//! Tests the ports whose new connections must pass the node's firewall. A short table stands in for the
//! agent's, which the oracle's `host_configurations` tests.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address};
use crate::netns::{NetNs, command};
use crate::workloads::*;

const FLOATING_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
const LEASE: Duration = Duration::from_secs(60);

fn nft(space: &NetNs, line: &str) {
    space.run(|| command(&format!("nft {line}")));
}

fn add_firewall(space: &NetNs) {
    space
        .run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
        .expect("forwarding");
    space.ip("link add docker_gwbridge up type bridge");
    space.ip("address add 172.18.0.1/16 dev docker_gwbridge");
    space.ip("neighbour add 169.254.1.1 lladdr 02:00:00:00:00:01 dev skep0");
    let without_df = ADMITTED_MARK | ADMITTED_WITHOUT_DF;
    nft(
        space,
        &format!(
            "table ip test {{
                chain skep_dnat {{
                    type nat hook prerouting priority dstnat;
                    meta mark {UNFILTERED_MARK} dnat to 172.18.0.2;
                }};
                chain skep_user {{ type filter hook forward priority filter; }};
                chain skep_admit {{
                    type filter hook forward priority 100;
                    meta mark set {ADMITTED_MARK};
                    ip frag-off & 0x4000 == 0 meta mark set {without_df};
                    ip daddr set ct original ip daddr dup to 169.254.1.1 drop;
                }};
            }}"
        ),
    );
}

/// Three nodes with a firewall. A task on the first one is behind port 8080, for TCP and UDP. Port 8081 has
/// no task.
fn lab() -> Lab {
    let mut lab = Lab::new(3);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.container(0, &[(INGRESS, ingress(10))]);
    lab.add_floating_ip(FLOATING_IP, false);
    let tcp = PublishedEntry {
        flags: PublishedFlags::DOCKER_USER,
        ..published(8080, [(ingress(10), 1)])
    };
    let udp = PublishedEntry {
        protocol: Protocol::Udp,
        ..tcp.clone()
    };
    let empty = PublishedEntry {
        flags: PublishedFlags::DOCKER_USER,
        ..published(8081, [])
    };
    lab.tables.published = vec![tcp, udp, empty];
    for node in &lab.nodes {
        add_firewall(&node.space);
    }
    lab.sync();
    lab
}

/// Makes the node's firewall refuse everything for the routing mesh.
fn close(lab: &Lab, node: usize) {
    let rule = "add rule ip test skep_user oifname docker_gwbridge reject";
    nft(&lab.nodes[node].space, rule);
}

#[test]
fn firewall_of_the_entry_node_decides() {
    let lab = lab();
    serve(&lab.containers[0].space, 80, "task");
    for index in [1, 2] {
        let output = fetch(&lab.client, node_address(index), 8080).expect("admitted");
        assert_eq!(output, format!("task {CLIENT}"));
    }
    close(&lab, 0);
    let error = fetch(&lab.client, node_address(1), 8080).expect_err("closed");
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{error}");
    fetch(&lab.client, node_address(2), 8080).expect("admitted by the second node");
}

#[test]
fn port_without_tasks_refuses_an_admitted_client() {
    let lab = lab();
    assert_refused(&lab.client, node_address(2), 8081);
}

#[test]
fn admitted_connection_survives_a_failover() {
    let mut lab = lab();
    let task = &lab.containers[0].space;
    let listener = task.run(|| TcpListener::bind("0.0.0.0:80")).expect("listen");
    lab.hold(FLOATING_IP, 1, LEASE);
    lab.announce(FLOATING_IP, 1);
    let mut client: TcpStream = connect_from(&lab.client, 40_000, FLOATING_IP, 8080).expect("connect");
    let (mut served, _) = listener.accept().expect("accept");
    served.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");

    // The next active node has never seen the connection, and would refuse any packet that it filters.
    close(&lab, 2);
    lab.kill(1);
    lab.hold(FLOATING_IP, 2, LEASE);
    lab.announce(FLOATING_IP, 2);
    // The task sends first, which works only if the flow is known to use a floating IP.
    let mut byte = [0];
    served.write_all(b"1").expect("send");
    client.read_exact(&mut byte).expect("from the task");
    client.write_all(b"2").expect("send");
    served.read_exact(&mut byte).expect("from the client");
    assert_eq!(&byte, b"2");
}

#[test]
fn every_datagram_passes_the_firewall() {
    let lab = lab();
    let task = &lab.containers[0].space;
    let server = task.run(|| UdpSocket::bind("0.0.0.0:80")).expect("bind");
    let client = lab.client.run(|| {
        // The client sends without DF, so the mesh must fragment what exceeds the overlay's MTU.
        std::fs::write("/proc/sys/net/ipv4/ip_no_pmtu_disc", "1").expect("a setting");
        UdpSocket::bind("0.0.0.0:0").expect("bind")
    });
    client.connect((node_address(2), 8080)).expect("connect");
    for socket in [&client, &server] {
        socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    }
    let mut buffer = [0; 4000];
    for size in [1, 1472, 3000] {
        client.send(&vec![7; size]).expect("send");
        let received = server.recv_from(&mut buffer);
        let (length, peer) = received.unwrap_or_else(|error| panic!("{size} bytes: {error}"));
        assert_eq!(length, size);
        assert_eq!(peer.ip(), CLIENT);
    }
    close(&lab, 1);
    client.send(b"x").expect("send");
    let error = client.recv(&mut buffer).expect_err("closed");
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "{error}");
}
