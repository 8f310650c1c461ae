//! Tests published ports with client affinity. A client must reach the same task on every port and through
//! every node. Open connections must survive when affinity is switched on or off.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use skep_ebpf_loader::*;

use crate::lab::{Lab, node_address};
use crate::scaling::echo;
use crate::workloads::*;

/// More tasks than a row can list.
const TASKS: u8 = 8;

/// The number of the connection's task.
fn task_of(mut stream: &TcpStream) -> u8 {
    let mut task = [0];
    stream.write_all(b"?").expect("send");
    stream.read_exact(&mut task).expect("the connection goes on");
    task[0]
}

/// Connections through both nodes to both ports, each with its task.
fn connect(lab: &Lab) -> Vec<(TcpStream, u8)> {
    let one = |number: u16| {
        let to = (node_address(1 + u32::from(number % 2)), 8080 + number / 2 % 2);
        let stream = TcpStream::connect_timeout(&to.into(), IO_TIMEOUT).expect("connect");
        stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        let task = task_of(&stream);
        (stream, task)
    };
    lab.client.run(|| (0..40).map(one).collect())
}

fn tasks(connections: &[(TcpStream, u8)]) -> BTreeSet<u8> {
    connections.iter().map(|(_, task)| *task).collect()
}

/// Updates the nodes one at a time. No connection may break.
fn switch(lab: &mut Lab, flags: PublishedFlags, open: &[(TcpStream, u8)]) {
    for entry in &mut lab.tables.published {
        entry.flags = flags;
    }
    for node in 0..2 {
        lab.sync_one(node);
        for (stream, task) in open {
            assert_eq!(task_of(stream), *task, "synced up to node {node}");
        }
    }
}

#[test]
fn client_stays_with_one_task_and_older_connections_survive() {
    let mut lab = Lab::new(2);
    lab.network(INGRESS, "10.255.0.0/24", true);
    let all = (0..TASKS).map(|at| (ingress(10 + at), 1 + u32::from(at % 2)));
    for (address, node) in all.clone() {
        let task = lab.container(node as usize - 1, &[(INGRESS, address)]);
        echo(&lab, task);
    }
    lab.tables.published = [8080, 8081].map(|port| published(port, all.clone())).into();
    lab.sync();
    let mut open = connect(&lab);
    assert!(tasks(&open).len() > 4);

    switch(&mut lab, PublishedFlags::BY_CLIENT, &open);
    let mut reached = BTreeSet::new();
    for last in 101..107 {
        let client = Ipv4Addr::new(192, 0, 2, last);
        lab.client.ip(&format!("address add {client}/24 dev eth0"));
        lab.client
            .ip(&format!("route replace 192.0.2.0/30 dev eth0 src {client}"));
        let connections = connect(&lab);
        assert_eq!(tasks(&connections).len(), 1, "{client}");
        reached.extend(tasks(&connections));
        open.extend(connections);
    }
    assert!(reached.len() > 1, "clients are spread");

    switch(&mut lab, PublishedFlags::empty(), &open);
    assert!(tasks(&connect(&lab)).len() > 4);
}

/// Only the entry node and the new task's node know the new task. Then the entry node changes the row of the
/// open connections. In some rows, the third node now comes before the new task, and knows no further node to
/// query.
#[test]
fn a_node_with_an_older_table_resets_no_connection() {
    let mut lab = Lab::new(3);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for at in 0..3 {
        let task = lab.container(usize::from(at), &[(INGRESS, ingress(10 + at))]);
        echo(&lab, task);
    }
    let publish = |lab: &mut Lab, tasks: &[u8], flags| {
        let tasks = tasks.iter().map(|at| (ingress(10 + at), 1 + u32::from(*at)));
        lab.tables.published = vec![PublishedEntry {
            flags,
            ..published(8080, tasks)
        }];
    };
    // The client's row has one of these orders.
    for [entry, behind, new] in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        publish(&mut lab, &[entry, behind], PublishedFlags::empty());
        lab.sync();
        publish(&mut lab, &[0, 1, 2], PublishedFlags::empty());
        lab.sync_one(usize::from(new));
        lab.sync_one(usize::from(entry));
        let to = (node_address(1 + u32::from(entry)), 8080);
        let to_new_task = || loop {
            let stream = TcpStream::connect_timeout(&to.into(), IO_TIMEOUT).expect("connect");
            stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
            if task_of(&stream) == new {
                break stream;
            }
        };
        let open: Vec<TcpStream> = lab.client.run(|| (0..10).map(|_| to_new_task()).collect());
        publish(&mut lab, &[0, 1, 2], PublishedFlags::BY_CLIENT);
        lab.sync_one(usize::from(entry));
        let assert_alive = |when: &str| {
            for stream in &open {
                assert_eq!(task_of(stream), new, "entered at node {}, {when}", entry + 1);
            }
        };
        assert_alive("the third node lacks the task");
        lab.sync();
        let mut liveness = lab.nodes[usize::from(behind)].liveness();
        liveness.mark(1 + u32::from(new), false).expect("mark");
        assert_alive("the third node marks the task's node dead");
        liveness.mark(1 + u32::from(new), true).expect("unmark");
    }
}
