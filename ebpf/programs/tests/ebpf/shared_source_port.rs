//! Tests a client or load balancer that connects to several nodes at once from the same source port. The task
//! must see separate connections, and each connection must get its own replies.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address};
use crate::workloads::*;

const PORT: u16 = 8080;
const NODES: [u32; 3] = [1, 2, 3];

/// Three nodes; one task on the first.
fn lab() -> Lab {
    let mut lab = Lab::new(3);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for at in 0..3_u8 {
        let task = lab.container(usize::from(at), &[(INGRESS, ingress(10 + at))]);
        echo(&lab.containers[task].space);
    }
    publish(&mut lab, 1);
    lab.sync();
    lab
}

fn publish(lab: &mut Lab, tasks: u8) {
    let tasks = (0..tasks).map(|at| (ingress(10 + at), 1 + u32::from(at)));
    let entry = |protocol, port, target_port| PublishedEntry {
        protocol,
        target_port,
        ..published(port, tasks.clone())
    };
    lab.tables.published = vec![
        entry(Protocol::Tcp, PORT, 80),
        entry(Protocol::Udp, PORT, 80),
        entry(Protocol::Udp, PORT + 1, 81),
    ];
}

/// Starts a server that sends the client address that it sees, and then echoes lines. Each datagram gets that
/// address as its reply.
fn echo(space: &crate::netns::NetNs) {
    let (listener, socket) = space.run(|| {
        let any = (Ipv4Addr::UNSPECIFIED, 80);
        (
            TcpListener::bind(any).expect("listen"),
            UdpSocket::bind(any).expect("bind"),
        )
    });
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            std::thread::spawn(move || -> std::io::Result<()> {
                let peer = stream.peer_addr()?;
                writeln!(stream, "{peer}")?;
                let mut lines = BufReader::new(stream.try_clone()?);
                let mut line = String::new();
                while lines.read_line(&mut line)? > 0 {
                    stream.write_all(line.as_bytes())?;
                    line.clear();
                }
                Ok(())
            });
        }
    });
    std::thread::spawn(move || {
        while let Ok((_, peer)) = socket.recv_from(&mut [0; 2048]) {
            if socket.send_to(peer.to_string().as_bytes(), peer).is_err() {
                return;
            }
        }
    });
}

struct Session {
    stream: BufReader<TcpStream>,
    port: u16,
    node: u32,
    /// The client address that the task sees.
    seen: SocketAddr,
}

impl Session {
    fn open(lab: &Lab, port: u16, node: u32) -> Self {
        let stream = connect_from(&lab.client, port, node_address(node), PORT)
            .unwrap_or_else(|error| panic!("from {port} to node {node}: {error}"));
        let mut stream = BufReader::new(stream);
        let mut output = String::new();
        stream.read_line(&mut output).expect("greeted");
        let seen = output.trim().parse().expect("an address");
        Self {
            stream,
            port,
            node,
            seen,
        }
    }

    fn assert_alive(&mut self, when: &str) {
        let line = format!("{} {}\n", self.port, self.node);
        let mut output = String::new();
        let result = self
            .stream
            .get_mut()
            .write_all(line.as_bytes())
            .and_then(|()| self.stream.read_line(&mut output));
        assert_eq!(
            output, line,
            "from {} to node {}, {when}: {result:?}",
            self.port, self.node
        );
    }
}

#[test]
fn connections_from_one_port_to_several_nodes_stay_distinct() {
    let mut lab = lab();
    let mut sessions: Vec<Session> = (40_000..40_016)
        .flat_map(|port| NODES.map(|node| (port, node)))
        .map(|(port, node)| Session::open(&lab, port, node))
        .collect();
    let assert_all_alive = |sessions: &mut Vec<Session>, when: &str| {
        sessions.iter_mut().for_each(|session| session.assert_alive(when));
    };
    assert_all_alive(&mut sessions, "opened");
    let mut seen: Vec<SocketAddr> = sessions.iter().map(|session| session.seen).collect();
    assert!(
        seen.iter().all(|seen| seen.ip() == IpAddr::V4(CLIENT)),
        "{seen:?}"
    );
    let kept = sessions.iter().filter(|s| s.seen.port() == s.port).count();
    assert_eq!(kept, 16, "the first of each port keeps it");
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), sessions.len());
    // The rows now rank tasks on other nodes first, and the flows are still found.
    publish(&mut lab, 3);
    lab.sync();
    assert_all_alive(&mut sessions, "the service was scaled");
    // A new agent, and then an agent with new maps.
    for layout in [0, 1] {
        for node in &mut lab.nodes {
            drop(node.datapath.take());
            node.build.layout += layout;
            node.open();
        }
        lab.sync();
        assert_all_alive(&mut sessions, &format!("a new agent, layout + {layout}"));
    }
    // Without the flow that had the port first.
    sessions.retain(|session| session.seen.port() != session.port);
    assert_all_alive(&mut sessions, "the first of each port closed");
    assert_eq!(lab.nodes[0].drops(DropReason::FlowCollision), 0);
}

/// The task closes first, so its socket is in TIME_WAIT. It would mistake a new connection with the same
/// tuple for the old one.
#[test]
fn port_just_used_for_another_node_connects_immediately() {
    let mut lab = lab();
    serve(&lab.containers[0].space, 90, "task");
    lab.tables.published[0].target_port = 90;
    lab.sync();
    for port in 41_000..41_040 {
        for node in NODES {
            let start = Datapath::now().expect("a clock");
            let mut stream = connect_from(&lab.client, port, node_address(node), PORT).expect("published");
            let elapsed = Datapath::now().expect("a clock") - start;
            // A delay without a retransmission comes from the scheduler.
            assert!(
                retransmitted(&stream) == 0 || elapsed < Duration::from_millis(900),
                "a SYN from port {port} timed out"
            );
            let mut response = String::new();
            stream.read_to_string(&mut response).expect("a response");
            assert_eq!(response, format!("task {CLIENT}"));
        }
    }
}

#[test]
fn datagrams_from_one_port_get_reply_from_each_node() {
    let lab = lab();
    let socket = lab.client.run(|| UdpSocket::bind("0.0.0.0:40000")).expect("bind");
    socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let mut seen = Vec::new();
    for payload in [5, 5, 1900] {
        for node in NODES {
            let to = SocketAddr::new(IpAddr::V4(node_address(node)), PORT);
            socket.send_to(&vec![1; payload], to).expect("send");
            let mut buffer = [0; 64];
            let (length, from) = socket.recv_from(&mut buffer).expect("a response");
            assert_eq!(from, to);
            seen.push(String::from_utf8_lossy(&buffer[..length]).into_owned());
        }
    }
    assert!(seen[..3] == seen[3..6] && seen[..3] == seen[6..], "{seen:?}");
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(seen.len(), 3, "{seen:?}");
}

/// The task's ICMP rejection names the translated port, and must reach the socket that has the original port.
#[test]
fn refusals_reach_socket_with_substitute_port() {
    let lab = lab();
    // One socket for all nodes: a program that another test is starting may hold a closed socket, and so its
    // port, for a moment.
    let socket = lab.client.run(|| UdpSocket::bind("0.0.0.0:40001")).expect("bind");
    for node in NODES {
        let error = lab.client.run(|| {
            socket.set_read_timeout(Some(IO_TIMEOUT))?;
            socket.connect((node_address(node), PORT + 1))?;
            socket.send(b"x")?;
            socket.recv(&mut [0; 1])
        });
        let error = error.expect_err("nobody listens");
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused, "node {node}");
    }
}
