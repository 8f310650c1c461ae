//! Tests a container that dials both a virtual IP and the address of the task behind it, from one source
//! port.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};

use aya::maps::{Array, Map, MapData};
use skep_ebpf_common::maps;
use skep_ebpf_loader::*;

use crate::forger::{self, Forger, Kind, TASK_ISN, forge};
use crate::lab::Lab;
use crate::packets::{ACK, FIN, RST, SYN};
use crate::workloads::{APP, IO_TIMEOUT, app, connect_from};

const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 2);
const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 10);
const TASK: Ipv4Addr = Ipv4Addr::new(10, 0, 1, 11);
const PORT: u16 = 80;

/// A client on the first node, and a service with one task on the node `task_node`.
fn lab(task_node: usize) -> Lab {
    let mut lab = Lab::new(2);
    lab.network(APP, "10.0.1.0/24", false);
    lab.container(0, &[(APP, CLIENT)]);
    lab.container(task_node, &[(APP, TASK)]);
    lab.tables.services = vec![ServiceEntry {
        vni: APP,
        vip: VIP.into(),
        backends: vec![TASK.into()],
        prefers_local: false,
    }];
    lab.sync();
    lab
}

/// Allows only connections from the client to the task, so that a reply passes only as part of its flow.
fn restrict(lab: &mut Lab) {
    for (service, address) in [(100, CLIENT), (101, TASK)] {
        let workload = Workload {
            service,
            stack: service,
            flags: WorkloadFlags::INGRESS_RULES,
            pad: 0,
        };
        lab.tables
            .policy
            .workloads
            .insert((APP, address.into()), workload);
    }
    let rule = RuleKey {
        subject: 101,
        peer: 100,
    };
    lab.tables
        .policy
        .rules
        .entry(rule)
        .or_default()
        .insert(PortRange {
            first: PORT,
            last: PORT,
            protocols: PortRange::TCP,
        });
    lab.sync();
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
    name: String,
}

impl Connection {
    fn open(lab: &Lab, listener: &TcpListener, port: u16, to: Ipv4Addr) -> Self {
        let name = format!("from port {port} to {to}");
        let client = connect_from(&lab.containers[0].space, port, to, PORT);
        let client = client.unwrap_or_else(|error| panic!("{name}: {error}"));
        let (server, peer) = listener.accept().expect("accept");
        assert_eq!(peer.ip(), CLIENT);
        server.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        let connection = Self { client, server, name };
        connection.assert_alive();
        connection
    }

    fn assert_alive(&self) {
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            let mut received = vec![0; self.name.len()];
            let result = from
                .write_all(self.name.as_bytes())
                .and_then(|()| to.read_exact(&mut received));
            assert_eq!(received, self.name.as_bytes(), "{}: {result:?}", self.name);
        }
    }

    /// The task closes first, so that the client's port is free at once.
    fn close(mut self) {
        drop(self.server);
        assert_eq!(self.client.read(&mut [0]).expect(&self.name), 0);
    }
}

fn listen(lab: &Lab) -> TcpListener {
    let space = &lab.containers[1].space;
    space.run(|| TcpListener::bind((TASK, PORT))).expect("listen")
}

#[test]
fn connections_to_a_vip_and_its_task_stay_distinct() {
    for (task_node, has_policy) in [(0, false), (1, false), (0, true), (1, true)] {
        println!("the task is on node {task_node}; policy: {has_policy}");
        let mut lab = lab(task_node);
        if has_policy {
            restrict(&mut lab);
        }
        let listener = listen(&lab);
        let open = |port, order: [Ipv4Addr; 2]| order.map(|to| Connection::open(&lab, &listener, port, to));
        // The second round finds the closed flows of the first.
        for orders in [[[VIP, TASK], [TASK, VIP]], [[TASK, VIP], [VIP, TASK]]] {
            for (port, order) in (40_000..).zip(orders) {
                let [first, second] = open(port, order);
                first.assert_alive();
                first.close();
                second.assert_alive();
                second.close();
            }
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Side {
    Client,
    Task,
}

/// Opens a connection, and ends it with these segments.
fn open_and_close(forger: &mut Forger<'_>, port: u16, to: Ipv4Addr, end: &[(Side, u8)]) {
    assert!(forger.container(port, to, Kind::Tcp(SYN, 0, 0)));
    assert_eq!(
        forger.reply_to_container(port, Kind::Tcp(SYN | ACK, TASK_ISN, 1)),
        to
    );
    for &(side, flags) in [(Side::Client, ACK)].iter().chain(end) {
        match side {
            Side::Client => assert!(forger.container(port, to, Kind::Tcp(flags, 1, TASK_ISN + 1))),
            Side::Task => assert_eq!(
                forger.reply_to_container(port, Kind::Tcp(flags, TASK_ISN + 1, 1)),
                to
            ),
        }
    }
}

/// A socket in TIME_WAIT may respond to a SYN with a bare ACK. The client then retransmits the SYN at once,
/// but only if the ACK comes from the address that it dialed. Otherwise the client waits for a second.
#[test]
fn the_response_to_a_syn_ignores_a_closed_connection_to_the_other_address() {
    use Side::{Client, Task};
    let ends: [&[(Side, u8)]; 4] = [
        &[(Task, FIN | ACK), (Client, FIN | ACK), (Task, ACK)],
        &[(Client, FIN | ACK), (Task, FIN | ACK), (Client, ACK)],
        &[(Task, RST)],
        &[(Client, RST)],
    ];
    let mut misdirected = Vec::new();
    forge(&mut forger::lab(8192), |forger| {
        let mut port = 40_000;
        for [first, second] in [[forger::VIP, app(10)], [app(10), forger::VIP]] {
            for end in ends {
                for response in [ACK, RST | ACK, SYN | ACK] {
                    port += 1;
                    open_and_close(forger, port, first, end);
                    assert!(forger.container(port, second, Kind::Tcp(SYN, 1 << 30, 0)));
                    if forger.reply_to_container(port, Kind::Tcp(response, TASK_ISN + 2, 2)) != second {
                        misdirected.push(format!("{first}, {end:?}, {second}, flags {response}"));
                    }
                }
            }
        }
    });
    assert!(misdirected.is_empty(), "{misdirected:#?}");
}

#[test]
fn a_substitute_port_survives_an_upgrade_and_is_not_used_twice() {
    let mut lab = lab(1);
    let listener = listen(&lab);
    let mut connections = Vec::new();
    for (port, order) in [(40_000, [VIP, TASK]), (40_001, [TASK, VIP])] {
        let [first, second] = order.map(|to| Connection::open(&lab, &listener, port, to));
        let substitute = second.server.peer_addr().expect("an address").port();
        assert_ne!(substitute, port);
        connections.extend([first, second]);
        connections.extend(order.map(|to| Connection::open(&lab, &listener, substitute, to)));
    }
    connections.iter().for_each(Connection::assert_alive);
    let node = &mut lab.nodes[0];
    drop(node.datapath.take());
    node.build.layout += 1;
    node.open();
    lab.sync();
    connections.iter().for_each(Connection::assert_alive);
}

#[test]
fn udp_replies_come_from_the_address_that_was_dialed_last() {
    for task_node in [0, 1] {
        let lab = lab(task_node);
        let bind = |container: usize, address: (Ipv4Addr, u16)| {
            let socket = lab.containers[container].space.run(|| UdpSocket::bind(address));
            let socket = socket.expect("bind");
            socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
            socket
        };
        let (client, server) = (bind(0, (CLIENT, 40_000)), bind(1, (TASK, PORT)));
        for to in [VIP, TASK, TASK, VIP, TASK] {
            client.send_to(b"ping", (to, PORT)).expect("send");
            let (_, peer) = server.recv_from(&mut [0; 4]).expect("the request");
            assert_eq!(peer, SocketAddr::from((CLIENT, 40_000)));
            server.send_to(b"pong", peer).expect("send");
            let (_, source) = client.recv_from(&mut [0; 4]).expect("the reply");
            assert_eq!(source, SocketAddr::from((to, PORT)));
        }
    }
}

/// Without its mark, a reply keeps the task's address. That shows that unmarked ports skip the search.
#[test]
fn only_packets_from_a_marked_port_are_searched() {
    let mut lab = forger::lab(8192);
    let pinned = MapData::from_pin(lab.nodes[0].pin(maps::VIP_PORTS)).expect("pinned");
    let mut marks: Array<_, [u8; 256]> = Map::Array(pinned).try_into().expect("typed");
    forge(&mut lab, |forger| {
        assert!(forger.container(40_000, forger::VIP, Kind::Udp));
        assert_eq!(forger.reply_to_container(40_000, Kind::Udp), forger::VIP);
        for row in 0..marks.len() {
            marks.set(row, &[0; 256], 0).expect("clear");
        }
        assert_eq!(forger.reply_to_container(40_000, Kind::Udp), app(10));
    });
}
