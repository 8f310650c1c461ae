//! Tests real connections to a floating IP while the address moves, its active node dies, or a task's node
//! dies. Also covers direct replies (mode `dsr`), and an address that several nodes have. See
//! `floating_ip_packets.rs` for single packets.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address};
use crate::workloads::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
const LEASE: Duration = Duration::from_secs(60);

/// Three nodes, with tasks on the first two. Port 8080 responds with the task's name. Port 9090 leads to the
/// first task, where the test listens.
fn lab() -> Lab {
    let mut lab = Lab::new(3);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for (at, node) in [(10, 0), (11, 1)] {
        let task = lab.container(node, &[(INGRESS, ingress(at))]);
        serve(&lab.containers[task].space, 80, &format!("task{at}"));
    }
    lab.add_floating_ip(ADDRESS, false);
    lab.tables.published = vec![port(8080, 80, &[(10, 1), (11, 2)]), port(9090, 90, &[(10, 1)])];
    for node in &lab.nodes {
        node.space
            .run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "1"))
            .expect("forwarding");
    }
    lab.sync();
    lab
}

fn port(published_port: u16, target_port: u16, tasks: &[(u8, u32)]) -> PublishedEntry {
    let tasks = tasks.iter().map(|(last, node)| (ingress(*last), *node));
    PublishedEntry {
        target_port,
        ..published(published_port, tasks)
    }
}

/// A connection of the client to the first task by port 9090 of this address.
fn connect(lab: &Lab, to: Ipv4Addr) -> (TcpStream, TcpStream) {
    let listener = lab.containers[0]
        .space
        .run(|| TcpListener::bind("0.0.0.0:90"))
        .expect("listen");
    let stream = lab
        .client
        .run(|| TcpStream::connect((to, 9090)))
        .expect("connect");
    let (served, _) = listener.accept().expect("accept");
    for end in [&stream, &served] {
        end.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    }
    (stream, served)
}

fn send(from: &mut TcpStream, to: &mut TcpStream, text: &[u8]) {
    from.set_write_timeout(Some(IO_TIMEOUT)).expect("timeout");
    // More than the buffers of both ends hold.
    std::thread::scope(|scope| {
        scope.spawn(|| from.write_all(text).expect("send"));
        let mut buffer = vec![0; text.len()];
        to.read_exact(&mut buffer).expect("receive");
        assert_eq!(buffer, text);
    });
}

#[test]
fn address_responds_only_on_active_node() {
    let mut lab = lab();
    for node in [2, 0, 1] {
        lab.hold(ADDRESS, node, LEASE);
        // The client resolves the address by ARP.
        lab.client.ip("neigh flush dev eth0");
        let output = fetch(&lab.client, ADDRESS, 8080).expect("held");
        assert!(output.ends_with(&format!(" {CLIENT}")), "{output}");
        assert!(ping(&lab.client, ADDRESS));
    }
    // The agent is stopped: its lease expires, and no other node has one.
    lab.hold(ADDRESS, 1, Duration::ZERO);
    lab.client.ip("neigh flush dev eth0");
    assert!(!ping(&lab.client, ADDRESS));
}

#[test]
fn unpublished_ports_reach_stack_of_active_node() {
    let mut lab = lab();
    lab.hold(ADDRESS, 2, LEASE);
    lab.nodes[2]
        .space
        .ip(&format!("address add {ADDRESS}/24 dev eth0 noprefixroute"));
    serve(&lab.nodes[2].space, 22, "sshd");
    assert!(
        fetch(&lab.client, ADDRESS, 22)
            .expect("on the active node")
            .starts_with("sshd")
    );
    assert_refused(&lab.client, ADDRESS, 23);
    // This packet goes to a passive node whose stack still has the address. Only the active node responds to
    // ARP.
    lab.hold(ADDRESS, 0, LEASE);
    lab.announce(ADDRESS, 2);
    assert_refused(&lab.client, ADDRESS, 22);
    lab.client.ip("neigh flush dev eth0");
    assert_refused(&lab.client, ADDRESS, 22);
}

#[test]
fn connection_outlives_its_entry_node() {
    let mut lab = lab();
    lab.hold(ADDRESS, 2, LEASE);
    let (mut client, mut task) = connect(&lab, ADDRESS);
    send(&mut client, &mut task, b"before");
    // The active node dies, and another takes over. The client is idle, and the task keeps sending.
    lab.kill(2);
    for at in [0, 1] {
        lab.nodes[at].liveness().mark(3, false).expect("mark");
    }
    lab.hold(ADDRESS, 1, LEASE);
    lab.announce(ADDRESS, 1);
    send(&mut task, &mut client, &[7; 100_000]);
    send(&mut client, &mut task, b"after");
    // The address moves once more, to the task's own node.
    lab.hold(ADDRESS, 0, LEASE);
    lab.announce(ADDRESS, 0);
    send(&mut task, &mut client, b"still");
    send(&mut client, &mut task, b"there");
}

#[test]
fn a_hand_over_loses_nothing_in_either_direction() {
    let mut lab = lab();
    lab.hold(ADDRESS, 1, LEASE);
    lab.announce(ADDRESS, 1);
    let (mut client, mut task) = connect(&lab, ADDRESS);
    // The nodes learn of the new active node one at a time, and the client last. Traffic must flow at every
    // step.
    let until = (Datapath::now().expect("a clock") + LEASE).as_nanos() as u64;
    for at in [2, 0, 1] {
        let own = (at == 2).then_some(until);
        let mut liveness = lab.nodes[at].liveness();
        liveness
            .set_active_node(IpAddr::V4(ADDRESS), Some(3), own)
            .expect("hold");
        send(&mut client, &mut task, b"to");
        send(&mut task, &mut client, b"from");
    }
    lab.announce(ADDRESS, 2);
    send(&mut client, &mut task, b"to");
    send(&mut task, &mut client, b"from");
    let total: u64 = (0..3)
        .map(|at| lab.nodes[at].drops(DropReason::MeshReturnUnknown))
        .sum();
    assert_eq!(total, 0);
}

#[test]
fn multihomed_address_replies_from_task_node() {
    // Behind a router that hashes over the nodes: the address is on each node's `lo`.
    let mut lab = lab();
    let anycast = Ipv4Addr::new(203, 0, 113, 9);
    lab.anycast = Some(anycast);
    lab.sync();
    lab.client
        .ip(&format!("route add {anycast}/32 via {}", node_address(3)));
    let (mut client, mut task) = connect(&lab, anycast);
    send(&mut client, &mut task, b"before");
    lab.kill(2);
    lab.nodes[0].liveness().mark(3, false).expect("mark");
    // The client is idle, and still receives the task's data.
    send(&mut task, &mut client, b"leaves here");
    lab.client
        .ip(&format!("route replace {anycast}/32 via {}", node_address(2)));
    send(&mut client, &mut task, b"enters there");
    send(&mut task, &mut client, b"and back");
}

#[test]
fn replies_of_a_dsr_port_pass_no_other_node() {
    let mut lab = lab();
    lab.hold(ADDRESS, 2, LEASE);
    let mut packets = |flags| {
        lab.tables.published[1].flags = flags;
        lab.sync();
        let (mut client, mut task) = connect(&lab, ADDRESS);
        let before = lab.nodes[2].with(|d| d.counters()).expect("counters");
        send(&mut task, &mut client, &[7; 1 << 20]);
        let after = lab.nodes[2].with(|d| d.counters()).expect("counters");
        send(&mut client, &mut task, b"end");
        after.received - before.received
    };
    // The active node sees the client's acknowledgements in both modes, but the data in only one.
    let mesh = packets(PublishedFlags::empty());
    let direct = packets(PublishedFlags::DSR);
    assert!(mesh > direct, "{mesh} packets by the mesh, {direct} directly");
    assert_eq!(lab.nodes[0].drops(DropReason::NoRoute), 0);
}

#[test]
fn flows_of_a_dead_task_end_with_a_reset() {
    let mut lab = lab();
    // Another task's node is alive, and is queried for the flow.
    lab.tables.published[1] = port(9090, 90, &[(10, 1), (11, 2)]);
    Arc::make_mut(&mut lab.tables.published[1].tasks)[1].draining = true;
    lab.sync();
    lab.hold(ADDRESS, 2, LEASE);
    let (mut client, mut task) = connect(&lab, ADDRESS);
    send(&mut client, &mut task, b"before");
    lab.kill(0);
    for at in [1, 2] {
        lab.nodes[at].liveness().mark(1, false).expect("mark");
    }
    let before = retransmitted(&client);
    client.write_all(b"x").expect("a socket takes a byte");
    let mut buffer = [0; 1];
    let error = client.read(&mut buffer).expect_err("the task is gone");
    assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    assert_eq!(retransmitted(&client), before, "the first segment got no reset");
    // New connections go to a live task.
    for _ in 0..8 {
        let output = fetch(&lab.client, ADDRESS, 8080).expect("published");
        assert!(output.starts_with("task11"), "{output}");
    }
}
