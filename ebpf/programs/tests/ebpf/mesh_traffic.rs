//! Tests published ports on three nodes with real TCP, UDP and fragmented traffic. Covers ports without a
//! task, a dead node and a draining task. Also covers connections that were opened before the service was
//! scaled.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, MESH, node_address};
use crate::workloads::*;

fn web(tasks: &[(u8, u32)]) -> PublishedEntry {
    let tasks = tasks.iter().map(|(last, node)| (ingress(*last), *node));
    published(8080, tasks)
}

/// Three nodes; tasks on the first two, port 8080 on all.
fn mesh() -> Lab {
    mesh_at(kernel_hook())
}

fn mesh_at(hook: Hook) -> Lab {
    let mut lab = Lab::with_hook(3, hook);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for (at, node) in [(10, 0), (11, 1)] {
        // The default route is the application network's: replies leave by the other interface.
        let task = lab.container(node, &[(APP, app(at)), (INGRESS, ingress(at))]);
        serve(&lab.containers[task].space, 80, &format!("task{at}"));
    }
    lab.tables.published.push(web(&[(10, 1), (11, 2)]));
    lab.tables.published.push(PublishedEntry {
        published_port: 8081,
        ..web(&[])
    });
    lab.sync();
    lab
}

#[test]
fn published_port_works_on_every_node_and_keeps_client_address() {
    let mut lab = mesh();
    for node in 1..=3 {
        let output: Vec<String> = (0..16)
            .map(|_| fetch(&lab.client, node_address(node), 8080).expect("published"))
            .collect();
        assert!(
            output.iter().all(|s| s.ends_with(&format!(" {CLIENT}"))),
            "{output:?}"
        );
        assert!(output.iter().any(|s| s.starts_with("task10")), "{output:?}");
        assert!(output.iter().any(|s| s.starts_with("task11")), "{output:?}");
        assert_refused(&lab.client, node_address(node), 8081);
    }
    // The third node has no task of the ingress network, and so does not know it.
    for node in &mut lab.nodes {
        assert_eq!(node.drops(DropReason::TooBig), 0, "node {}", node.index);
    }
}

/// For example an office behind a router that has the same 10.0.1.0/24 as a network of the swarm.
#[test]
fn clients_with_address_in_task_subnet_get_replies() {
    let lab = mesh();
    for source in [app(77), ingress(77)] {
        lab.client.ip(&format!("address add {source}/32 dev lo"));
        for node in &lab.nodes {
            let to = node.address;
            node.space.ip(&format!("route add {source}/32 via {CLIENT}"));
            lab.client
                .ip(&format!("route replace {to}/32 dev eth0 src {source}"));
            let output = fetch(&lab.client, to, 8080).expect("published");
            assert!(output.ends_with(&format!(" {source}")), "{output}");
        }
    }
}

#[test]
fn the_nodes_own_sockets_reach_published_ports() {
    let lab = mesh();
    for node in &lab.nodes[..3] {
        for _ in 0..8 {
            let output = fetch(&node.space, MESH, 8080).expect("published");
            assert!(output.ends_with(&format!(" {}", node.address)), "{output}");
        }
        assert_refused(&node.space, MESH, 8081);
    }
}

#[test]
fn unreachable_node_is_the_last_resort_and_keeps_its_connections() {
    let mut lab = mesh();
    let task = &lab.containers[0].space;
    let socket = task.run(|| UdpSocket::bind("0.0.0.0:90")).expect("bind");
    socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let task = &lab.containers[1].space;
    let listener = task.run(|| TcpListener::bind("0.0.0.0:90")).expect("listen");
    for (protocol, tasks) in [
        (Protocol::Tcp, &[(11, 2)][..]),
        (Protocol::Udp, &[(10, 1), (11, 2)][..]),
    ] {
        lab.tables.published.push(PublishedEntry {
            published_port: 9090,
            target_port: 90,
            protocol,
            ..web(tasks)
        });
    }
    lab.sync();
    let mut liveness = lab.nodes[2].liveness();
    let connect = || {
        let stream = lab.client.run(|| TcpStream::connect((node_address(3), 9090)));
        (stream.expect("connect"), listener.accept().expect("accept").0)
    };
    let older = connect();
    liveness.mark_unreachable(2).expect("mark");
    for (mut stream, mut served) in [older, connect()] {
        stream.write_all(b"here").expect("send");
        served.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        served.read_exact(&mut [0; 4]).expect("data");
    }
    for _ in 0..20 {
        let output = fetch(&lab.client, node_address(3), 8080).expect("published");
        assert!(output.starts_with("task10"), "{output}");
        let client = lab.client.run(|| UdpSocket::bind("0.0.0.0:0")).expect("bind");
        client.send_to(b"new", (node_address(3), 9090)).expect("send");
        socket
            .recv(&mut [0; 3])
            .expect("a datagram at the reachable task");
    }
}

#[test]
fn dead_node_is_skipped_and_flows_survive_agent_restart() {
    let mut lab = mesh();
    let listener = lab.containers[0]
        .space
        .run(|| TcpListener::bind("0.0.0.0:90"))
        .expect("listen");
    let entry = PublishedEntry {
        published_port: 9090,
        target_port: 90,
        ..web(&[(10, 1)])
    };
    lab.tables.published.push(entry);
    lab.sync();
    let mut stream = lab
        .client
        .run(|| TcpStream::connect("192.0.2.3:9090"))
        .expect("connect");
    let (mut served, _) = listener.accept().expect("accept");
    for node in &mut lab.nodes[..3] {
        node.liveness().mark(2, false).expect("mark");
    }
    for _ in 0..16 {
        let output = fetch(&lab.client, node_address(3), 8080).expect("published");
        assert!(output.starts_with("task10"), "{output}");
    }
    // A new agent takes over: programs are replaced, but maps and flows stay. An agent of another version ran
    // here before.
    for node in &mut lab.nodes {
        drop(node.datapath.take());
        std::fs::create_dir_all(node.config.pin_dir.join("v0/filter_from_uplink_9")).expect("leftovers");
        node.open();
    }
    let reports = lab.sync();
    assert!(
        reports
            .iter()
            .all(|r| r.attached.is_empty() && r.detached.is_empty()),
        "{reports:?}"
    );
    stream.write_all(b"still there").expect("send");
    let mut buffer = [0; 11];
    served.read_exact(&mut buffer).expect("receive");
    assert_eq!(&buffer, b"still there");
}

#[test]
fn bulk_transfer_through_published_ports() {
    let mut lab = mesh();
    for at in [0, 1] {
        serve_byte_count(&lab.containers[at].space, 90);
    }
    lab.tables.published.push(PublishedEntry {
        published_port: 9090,
        target_port: 90,
        ..web(&[(10, 1), (11, 2)])
    });
    lab.sync();
    for node in 1..=3 {
        for _ in 0..4 {
            upload(&lab.client, node_address(node), 9090).expect("published");
        }
    }
}

#[test]
fn a_flow_older_than_the_table_finds_its_task() {
    let mut lab = mesh();
    let third = lab.container(2, &[(INGRESS, ingress(12))]);
    serve(&lab.containers[third].space, 80, "task12");
    let listener = lab.containers[0]
        .space
        .run(|| TcpListener::bind("0.0.0.0:90"))
        .expect("listen");
    let entry = PublishedEntry {
        published_port: 9090,
        target_port: 90,
        ..web(&[(10, 1)])
    };
    lab.tables.published.push(entry.clone());
    lab.sync();
    let connect = |entry: u32| {
        let stream = lab
            .client
            .run(|| TcpStream::connect((node_address(entry), 9090)))
            .expect("connect");
        stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        stream
    };
    let mut streams: Vec<(TcpStream, TcpStream)> = (0..12)
        .map(|at| {
            let stream = connect(1 + at % 3);
            (stream, listener.accept().expect("accept").0)
        })
        .collect();
    // Two more tasks: most rows have another first rank now.
    let more = web(&[(10, 1), (11, 2), (12, 3)]);
    lab.tables.published.pop();
    lab.tables.published.push(PublishedEntry {
        tasks: more.tasks,
        ..entry.clone()
    });
    lab.sync();
    let check = |streams: &mut Vec<(TcpStream, TcpStream)>| {
        for (stream, served) in streams {
            stream.write_all(b"ping").expect("send");
            let mut buffer = [0; 4];
            served.read_exact(&mut buffer).expect("receive");
            served.write_all(b"pong").expect("reply");
            stream.read_exact(&mut buffer).expect("reply received");
            assert_eq!(&buffer, b"pong");
        }
    };
    check(&mut streams);
    // Their task drains. Open connections continue, and new ones go to other tasks.
    let mut draining = web(&[(10, 1), (11, 2), (12, 3)]);
    Arc::make_mut(&mut draining.tasks)[0].draining = true;
    lab.tables.published.pop();
    lab.tables.published.push(PublishedEntry {
        tasks: draining.tasks,
        ..entry
    });
    lab.sync();
    check(&mut streams);
    let flows = lab.nodes[0]
        .with(|d| d.flow_tables()?.established_to(INGRESS, IpAddr::V4(ingress(10))))
        .expect("flows");
    assert_eq!(flows, 12);
    drop(streams);
    std::thread::sleep(Duration::from_millis(100));
    let flows = lab.nodes[0]
        .with(|d| d.flow_tables()?.established_to(INGRESS, IpAddr::V4(ingress(10))))
        .expect("flows");
    assert_eq!(flows, 0, "closed connections are not a reason to wait");
    let later = Datapath::now().expect("a clock") + Duration::from_secs(90);
    let report = lab.nodes[0]
        .with(|d| d.flow_tables()?.collect(later))
        .expect("collect");
    assert!(report.expired >= 12 && report.established == 0, "{report:?}");
}

#[test]
fn published_udp_port_replies_from_dialed_address() {
    let mut lab = mesh();
    for at in [0, 1] {
        let socket = lab.containers[at]
            .space
            .run(|| UdpSocket::bind("0.0.0.0:53"))
            .expect("bind");
        std::thread::spawn(move || {
            let mut buffer = [0; 2048];
            while let Ok((length, peer)) = socket.recv_from(&mut buffer) {
                if socket.send_to(&buffer[..length], peer).is_err() {
                    return;
                }
            }
        });
    }
    let entry = PublishedEntry {
        protocol: Protocol::Udp,
        published_port: 5353,
        target_port: 53,
        ..web(&[(10, 1), (11, 2)])
    };
    lab.tables.published.push(entry.clone());
    lab.tables.published.push(PublishedEntry {
        published_port: 5354,
        target_port: 54,
        ..entry.clone()
    });
    lab.tables.published.push(PublishedEntry {
        published_port: 5355,
        tasks: [].into(),
        ..entry
    });
    lab.sync();
    let send = |node: u32, port: u16, payload: &[u8]| {
        lab.client.run(|| {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.set_read_timeout(Some(Duration::from_secs(1)))?;
            socket.connect((node_address(node), port))?;
            socket.send(payload)?;
            let mut buffer = [0; 2048];
            socket.recv(&mut buffer)
        })
    };
    for node in 1..=3 {
        for _ in 0..4 {
            assert_eq!(send(node, 5353, b"hello").expect("echo"), 5);
            assert_eq!(send(node, 5353, &[3; 1900]).expect("echo in fragments"), 1900);
        }
        // The task's own ICMP rejection (its kernel sends only a few per second), and the rejection for a
        // port without a task.
        for port in [5354, 5355] {
            let error = send(node, port, b"x").expect_err("nobody listens");
            assert_eq!(
                error.kind(),
                ErrorKind::ConnectionRefused,
                "{port} on node {node}"
            );
        }
    }
}

#[test]
fn clsact_filters_behave_the_same() {
    let mut lab = mesh_at(Hook::Clsact);
    let assert_all_respond = |lab: &Lab| {
        for node in 1..=3 {
            let output = fetch(&lab.client, node_address(node), 8080).expect("published");
            assert!(output.ends_with(&format!(" {CLIENT}")), "{output}");
        }
    };
    assert_all_respond(&lab);
    for node in &mut lab.nodes {
        drop(node.datapath.take());
    }
    assert_all_respond(&lab);
    for node in &mut lab.nodes {
        node.open();
    }
    let reports = lab.sync();
    assert!(
        reports
            .iter()
            .all(|r| r.attached.is_empty() && r.detached.is_empty()),
        "{reports:?}"
    );
    assert_all_respond(&lab);
    // Leaving the swarm takes the filters away.
    let node = &mut lab.nodes[0];
    let datapath = node.datapath.take().expect("open");
    node.space.run(|| datapath.close(true)).expect("close");
    assert_refused(&lab.client, node_address(1), 8080);
}

#[test]
fn a_task_finishes_its_response_after_its_port_is_removed() {
    let mut lab = Lab::new(2);
    lab.network(INGRESS, "10.255.0.0/24", true);
    let task = lab.container(1, &[(INGRESS, ingress(10))]);
    lab.tables.published = vec![published(8080, [(ingress(10), 2)])];
    lab.sync();
    let listener = lab.containers[task].space.run(|| TcpListener::bind("0.0.0.0:80"));
    let listener = listener.expect("listen");
    let mut client = connect_from(&lab.client, 40_000, node_address(1), 8080).expect("connect");
    let (mut server, _) = listener.accept().expect("accept");
    lab.tables.published.clear();
    lab.sync();
    server.write_all(b"x").expect("send");
    client.read_exact(&mut [0]).expect("the response");
}
