//! Tests the ports that the node's firewall forwards to other hosts during a migration from Docker Swarm. A
//! server on the node stands in for the firewall.

use std::io::{Read, Write};
use std::net::TcpListener;

use skep_ebpf_loader::PublishedFlags;

use crate::lab::{CLIENT, Lab, node_address};
use crate::workloads::*;

#[test]
fn forwarded_connection_stays_with_stack_when_mesh_takes_port() {
    let mut lab = Lab::new(1);
    lab.network(INGRESS, "10.255.0.0/24", true);
    let task = lab.container(0, &[(INGRESS, ingress(10))]);
    serve(&lab.containers[task].space, 80, "task");
    let node = &lab.nodes[0].space;
    let listener = node.run(|| TcpListener::bind("0.0.0.0:8080")).expect("listen");
    lab.tables.published = vec![published(8080, [(ingress(10), 1)])];
    lab.tables.published[0].flags = PublishedFlags::PASSED;
    lab.sync();
    let to = node_address(1);
    let mut client = connect_from(&lab.client, 40_000, to, 8080).expect("connect");
    client.write_all(b"1").expect("send");
    listener.set_nonblocking(true).expect("set");
    // The server has the connection as soon as the last packet of the handshake has arrived.
    let accepted = (0..300).find_map(|_| {
        std::thread::sleep(IO_TIMEOUT / 300);
        listener.accept().ok()
    });
    let (mut served, _) = accepted.expect("the stack gets the connection");
    served.set_read_timeout(Some(IO_TIMEOUT)).expect("set");

    lab.tables.published[0].flags = PublishedFlags::WAS_PASSED;
    lab.sync();
    let output = fetch_from(&lab.client, 40_001, to, 8080).expect("a new connection");
    assert_eq!(output, format!("task {CLIENT}"));
    client.write_all(b"2").expect("send");
    let mut received = [0; 2];
    served
        .read_exact(&mut received)
        .expect("the open connection goes on");
    assert_eq!(&received, b"12");
}
