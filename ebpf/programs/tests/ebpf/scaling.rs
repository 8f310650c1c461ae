//! Tests that connections stay with their task while the service is scaled and the nodes get the new tables
//! one by one. The same must hold when the floating IP moves or its active node dies.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use aya::maps::{Array, HashMap, Map, MapData};
use skep_ebpf_common::{PublishedKey, PublishedValue, RouteKey, RouteValue, maps};
use skep_ebpf_loader::*;

use crate::lab::{Lab, Node};
use crate::workloads::*;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 200);
const LEASE: Duration = Duration::from_secs(60);
const CONNECTIONS: usize = 60;

/// Three nodes and eight tasks; six of them published.
fn lab() -> Lab {
    with_tasks(Lab::new(3), 8)
}

fn with_tasks(mut lab: Lab, tasks: u8) -> Lab {
    lab.network(INGRESS, "10.255.0.0/24", true);
    for at in 0..tasks {
        lab.container(usize::from(at) % lab.nodes.len(), &[(INGRESS, ingress(10 + at))]);
        echo(&lab, usize::from(at));
        serve_udp(&lab, usize::from(at));
    }
    lab.add_floating_ip(ADDRESS, false);
    publish(&mut lab, 6, &[]);
    lab.sync();
    lab.hold(ADDRESS, 2, LEASE);
    lab.announce(ADDRESS, 2);
    lab
}

/// Echoes lines, each with the task's name before it.
pub fn echo(lab: &Lab, at: usize) {
    let listener = lab.containers[at]
        .space
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .expect("listen");
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { return };
            std::thread::spawn(move || {
                let mut buffer = [0; 1];
                while stream.read_exact(&mut buffer).is_ok() && stream.write_all(&[at as u8]).is_ok() {}
            });
        }
    });
}

/// Responds to each datagram with the task's number.
fn serve_udp(lab: &Lab, at: usize) {
    let socket = lab.containers[at]
        .space
        .run(|| UdpSocket::bind("0.0.0.0:53"))
        .expect("bind");
    std::thread::spawn(move || {
        let mut buffer = [0; 16];
        while let Ok((_, peer)) = socket.recv_from(&mut buffer) {
            if socket.send_to(&[at as u8], peer).is_err() {
                return;
            }
        }
    });
}

/// The first `count` tasks are published, some of them draining.
fn publish(lab: &mut Lab, count: u8, draining: &[u8]) {
    let tasks = (0..count).map(|at| (ingress(10 + at), 1 + u32::from(at) % lab.nodes.len() as u32));
    let mut tcp = PublishedEntry {
        rows_log2: 12,
        ..published(8080, tasks)
    };
    for at in draining {
        Arc::make_mut(&mut tcp.tasks)[usize::from(*at)].draining = true;
    }
    let udp = PublishedEntry {
        protocol: Protocol::Udp,
        published_port: 5353,
        target_port: 53,
        ..tcp.clone()
    };
    lab.tables.published = vec![tcp, udp];
}

/// A connection and the task that serves it.
struct Session {
    stream: TcpStream,
    task: u8,
}

fn exchange(stream: &mut TcpStream) -> std::io::Result<u8> {
    stream.write_all(b"?")?;
    let mut buffer = [0; 1];
    stream.read_exact(&mut buffer)?;
    Ok(buffer[0])
}

fn sessions(lab: &Lab, count: usize) -> Vec<Session> {
    let open = || {
        let address = (IpAddr::V4(ADDRESS), 8080).into();
        let mut stream = TcpStream::connect_timeout(&address, IO_TIMEOUT).expect("connect");
        stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        let task = exchange(&mut stream).expect("a response");
        Session { stream, task }
    };
    lab.client.run(|| (0..count).map(|_| open()).collect())
}

/// Asserts that all sessions continue with their tasks, except those whose task is in `gone`.
fn assert_all_alive(sessions: &mut [Session], gone: &[u8], when: &str) {
    for (at, session) in sessions.iter_mut().enumerate() {
        if gone.contains(&session.task) {
            continue;
        }
        match exchange(&mut session.stream) {
            Ok(task) => assert_eq!(task, session.task, "session {at}, {when}"),
            Err(error) => panic!("session {at} of task {}, {when}: {error}", session.task),
        }
    }
}

fn enter_at(lab: &mut Lab, node: usize) {
    lab.hold(ADDRESS, node, LEASE);
    lab.announce(ADDRESS, node);
}

#[test]
fn scaling_while_entry_node_changes() {
    let mut lab = lab();
    let mut all = sessions(&lab, CONNECTIONS);
    let steps: [(u8, &[u8]); 4] = [(7, &[]), (7, &[6]), (6, &[]), (8, &[])];
    for (count, draining) in steps {
        publish(&mut lab, count, draining);
        // The nodes follow one by one, and the entry is a node with the old table, then one with the new.
        for node in 0..3 {
            lab.sync_one(node);
            for entry in [(node + 1) % 3, node] {
                enter_at(&mut lab, entry);
                let when = format!(
                    "{count} tasks, synced up to node {}, entered at {}",
                    node + 1,
                    entry + 1
                );
                // The seventh task's flows end when it has left the tables.
                let gone: &[u8] = if count == 6 { &[6] } else { &[] };
                assert_all_alive(&mut all, gone, &when);
            }
        }
        let gone = |session: &Session| count == 6 && session.task == 6;
        all.retain(|session| !gone(session));
        all.extend(sessions(&lab, 10));
    }
}

/// In most rows, three new tasks now rank above a session's task.
#[test]
fn connections_outlive_a_service_that_grows_fourfold() {
    let mut lab = lab();
    publish(&mut lab, 2, &[]);
    lab.sync();
    let mut all = sessions(&lab, CONNECTIONS);
    publish(&mut lab, 8, &[]);
    for node in 0..3 {
        lab.sync_one(node);
        for entry in 0..3 {
            enter_at(&mut lab, entry);
            let when = format!("synced up to node {}, entered at {}", node + 1, entry + 1);
            assert_all_alive(&mut all, &[], &when);
        }
    }
}

/// The entry node knows a new task first, and sends connections to that task's node. That node gives them to
/// an old task of any rank.
#[test]
fn connections_opened_while_tables_differ_survive() {
    let mut lab = lab();
    publish(&mut lab, 4, &[]);
    lab.sync();
    enter_at(&mut lab, 0);
    publish(&mut lab, 5, &[]);
    lab.sync_one(0);
    let mut all = sessions(&lab, 4 * CONNECTIONS);
    lab.sync();
    assert_all_alive(&mut all, &[], "all nodes have the new table");
}

#[test]
fn active_node_dies_right_after_scaling() {
    let mut lab = lab();
    let mut all = sessions(&lab, CONNECTIONS);
    publish(&mut lab, 8, &[]);
    // Only the dying node and the next active node have the new table.
    lab.sync_one(2);
    lab.sync_one(1);
    lab.kill(2);
    for at in [0, 1] {
        lab.nodes[at].liveness().mark(3, false).expect("mark");
    }
    enter_at(&mut lab, 1);
    let on_dead: Vec<u8> = (0..8).filter(|at| at % 3 == 2).collect();
    assert_all_alive(&mut all, &on_dead, "the entry has the new table");
    enter_at(&mut lab, 0);
    assert_all_alive(&mut all, &on_dead, "the entry has the old table");
    lab.sync_one(0);
    assert_all_alive(&mut all, &on_dead, "both have the new table");
    // Flows of the dead node's tasks end at once, and new flows reach live tasks.
    for session in all.iter_mut().filter(|session| on_dead.contains(&session.task)) {
        let error = exchange(&mut session.stream).expect_err("its task is gone");
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "{error}");
    }
    assert!(sessions(&lab, 20).iter().all(|s| !on_dead.contains(&s.task)));
}

#[test]
fn a_drained_task_keeps_its_flows_wherever_they_enter() {
    let mut lab = lab();
    let mut all = sessions(&lab, CONNECTIONS);
    publish(&mut lab, 8, &[0]);
    lab.sync();
    for entry in 0..3 {
        enter_at(&mut lab, entry);
        assert_all_alive(&mut all, &[], &format!("drained, entered at {}", entry + 1));
        assert!(sessions(&lab, 10).iter().all(|session| session.task != 0));
    }
}

#[test]
fn tasks_that_drain_one_after_the_other_keep_their_flows() {
    let mut lab = lab();
    let mut all = sessions(&lab, CONNECTIONS);
    for draining in [&[0][..], &[0, 1], &[0, 1, 2]] {
        publish(&mut lab, 8, draining);
        lab.sync();
        all.extend(sessions(&lab, CONNECTIONS));
        for entry in 0..3 {
            enter_at(&mut lab, entry);
            assert_all_alive(
                &mut all,
                &[],
                &format!("{draining:?} drain, entered at {}", entry + 1),
            );
        }
    }
}

/// Sends a datagram, and returns the number of the task that responds.
fn query_task(socket: &UdpSocket) -> std::io::Result<u8> {
    socket.send(b"?")?;
    let mut buffer = [0; 16];
    socket.recv(&mut buffer)?;
    Ok(buffer[0])
}

fn announce_flows(lab: &mut Lab) -> usize {
    let nodes = lab.nodes.iter_mut();
    nodes
        .map(|node| node.with(|d| d.flow_routes()?.announce()).expect("announce"))
        .sum()
}

fn routes(lab: &Lab) -> usize {
    let count = |node: &Node| {
        let pin = node.pin(maps::ROUTES);
        let map = Map::HashMap(MapData::from_pin(pin).expect("pinned"));
        let map: HashMap<_, RouteKey, RouteValue> = map.try_into().expect("typed");
        map.keys().count()
    };
    lab.nodes.iter().map(count).sum()
}

/// Announces the displaced flows and makes the nodes forget that their ports changed, so that only routes
/// lead to these flows.
fn settle(lab: &mut Lab) {
    let announced = announce_flows(lab);
    let has_arrived = (0..500).any(|_| {
        std::thread::sleep(Duration::from_millis(20));
        routes(lab) >= announced
    });
    assert!(has_arrived, "{} of {announced} routes", routes(lab));
    for node in &lab.nodes {
        let pin = node.pin(maps::PUBLISHED);
        let map = Map::HashMap(MapData::from_pin(pin).expect("pinned"));
        let mut map: HashMap<_, PublishedKey, PublishedValue> = map.try_into().expect("typed");
        let ports: Vec<_> = map.iter().collect::<Result<_, _>>().expect("read");
        for (key, value) in ports {
            let old = PublishedValue { version: 0, ..value };
            map.insert(&key, &old, 0).expect("write");
        }
    }
}

fn open(lab: &Lab, count: usize) -> Vec<(UdpSocket, u8)> {
    let one = |_| {
        let socket = UdpSocket::bind("0.0.0.0:0").expect("bind");
        socket.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        socket.connect((ADDRESS, 5353)).expect("connect");
        let task = query_task(&socket).expect("a response");
        (socket, task)
    };
    lab.client.run(|| (0..count).map(one).collect())
}

fn assert_same_tasks(flows: &[(UdpSocket, u8)], when: &str) {
    for (at, (socket, task)) in flows.iter().enumerate() {
        let now =
            query_task(socket).unwrap_or_else(|error| panic!("flow {at} of task {task}, {when}: {error}"));
        assert_eq!(now, *task, "flow {at}, {when}");
    }
}

#[test]
fn datagrams_stay_with_their_task_too() {
    let mut lab = lab();
    let mut flows = open(&lab, CONNECTIONS);
    publish(&mut lab, 8, &[]);
    for node in 0..3 {
        lab.sync_one(node);
        enter_at(&mut lab, (node + 1) % 3);
        assert_same_tasks(&flows, &format!("synced up to node {}", node + 1));
    }
    // New flows begin while all nodes search their history. All flows must continue after the search has
    // ended.
    flows.extend(open(&lab, CONNECTIONS));
    assert!(flows[CONNECTIONS..].iter().any(|(_, task)| *task >= 6));
    assert_same_tasks(&flows, "the rows are new");
    settle(&mut lab);
    for entry in 0..3 {
        enter_at(&mut lab, entry);
        assert_same_tasks(&flows, &format!("the rows are old, entered at {}", entry + 1));
    }
}

/// With seven nodes, a row no longer names every node.
#[test]
fn flows_are_found_by_history_and_then_by_routes() {
    let mut lab = with_tasks(Lab::new(7), 20);
    let mut tcp = Vec::new();
    let mut udp = Vec::new();
    let steps: [(u8, &[u8]); 5] = [(1, &[]), (2, &[]), (7, &[]), (20, &[]), (20, &[0, 1, 2, 3, 4, 5])];
    for (entry, (count, draining)) in steps.into_iter().enumerate() {
        // The history must survive a restart of the agent.
        lab.nodes[entry].open();
        publish(&mut lab, count, draining);
        lab.sync();
        enter_at(&mut lab, entry);
        assert_all_alive(&mut tcp, &[], &format!("{count} tasks"));
        assert_same_tasks(&udp, &format!("{count} tasks"));
        tcp.extend(sessions(&lab, 20));
        udp.extend(open(&lab, 20));
    }
    assert_eq!(routes(&lab), 0);
    settle(&mut lab);

    let victim = 4;
    lab.kill(victim);
    for node in &mut lab.nodes {
        node.liveness().mark(victim as u32 + 1, false).expect("mark");
    }
    tcp.retain(|session| usize::from(session.task) % 7 != victim);
    udp.retain(|(_, task)| usize::from(*task) % 7 != victim);
    for entry in [0, 6] {
        enter_at(&mut lab, entry);
        assert_all_alive(&mut tcp, &[], "settled");
        assert_same_tasks(&udp, "settled");
    }

    let now = Datapath::now().expect("a clock");
    let later = now + Duration::from_secs(600);
    for node in &mut lab.nodes {
        let handle = node.with(|d| d.flow_routes()).expect("open");
        assert_eq!(handle.expire(now).expect("expire"), 0);
        handle.expire(later).expect("expire");
    }
    assert_eq!(routes(&lab), 0);
    assert!(
        tcp.iter_mut()
            .any(|session| exchange(&mut session.stream).is_err()),
        "the routes were not needed"
    );
}

#[test]
fn routes_work_in_an_encrypted_mesh_on_a_dedicated_address_with_affinity() {
    let mut lab = with_tasks(Lab::tunnelled(3), 6);
    lab.tables.mesh_encrypted = true;
    lab.tables.floating_ips[0].dedicated = true;
    for port in &mut lab.tables.published {
        port.floating_ip = Some(ADDRESS.into());
    }
    lab.sync();
    let mut tcp = sessions(&lab, 30);
    let udp = open(&lab, 30);
    for port in &mut lab.tables.published {
        port.flags |= PublishedFlags::BY_CLIENT;
    }
    assert!(lab.sync().iter().all(|report| report.rows_changed));
    assert_same_tasks(&udp, "unsettled");
    settle(&mut lab);
    assert_all_alive(&mut tcp, &[], "settled");
    assert_same_tasks(&udp, "settled");
}

#[test]
fn a_one_way_udp_flow_is_announced_only_if_it_continues() {
    let mut lab = lab();
    let sink = lab.containers[0]
        .space
        .run(|| UdpSocket::bind("0.0.0.0:514"))
        .expect("bind");
    let sync = |lab: &mut Lab, count, draining: &[u8]| {
        publish(lab, count, draining);
        lab.tables.published[1].target_port = 514;
        lab.sync();
    };
    sync(&mut lab, 1, &[]);
    let client = lab.client.run(|| UdpSocket::bind("0.0.0.0:0")).expect("bind");
    sink.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
    let send = || {
        client.send_to(b"log", (ADDRESS, 5353)).expect("send");
        sink.recv(&mut [0; 16]).expect("the first task receives it");
    };
    send();
    sync(&mut lab, 8, &[0]);
    assert_eq!(announce_flows(&mut lab), 0);
    std::thread::sleep(Duration::from_millis(1100));
    send();
    settle(&mut lab);
    send();
}

#[test]
fn a_node_cannot_announce_flows_for_the_task_of_another_node() {
    let mut lab = lab();
    publish(&mut lab, 1, &[]);
    lab.sync();
    let _sessions = sessions(&lab, 5);
    publish(&mut lab, 2, &[0]);
    lab.sync_one(0);
    for port in &mut lab.tables.published {
        Arc::make_mut(&mut port.tasks)[0].node = 3;
    }
    lab.sync_one(1);
    assert_eq!(announce_flows(&mut lab), 5);
    // This exchange gives the announcements time to arrive.
    enter_at(&mut lab, 0);
    sessions(&lab, 1);
    assert_eq!(routes(&lab), 0);
}

#[test]
fn a_node_cannot_announce_more_flows_than_its_quota() {
    let mut lab = lab();
    publish(&mut lab, 1, &[]);
    lab.sync();
    let _sessions = sessions(&lab, 5);
    publish(&mut lab, 2, &[0]);
    lab.sync();
    // The handle first finds the table empty. It must still notice the later counts and routes.
    let handle = lab.nodes[1].with(|d| d.flow_routes()).expect("open");
    handle.recount().expect("recount");
    let map = Map::Array(MapData::from_pin(lab.nodes[1].pin(maps::ROUTE_COUNTS)).expect("pinned"));
    let mut counts: Array<_, u32> = map.try_into().expect("typed");
    counts.set(1, &u32::MAX, 0).expect("write");
    assert_eq!(announce_flows(&mut lab), 5);
    // This exchange gives the announcements time to arrive.
    enter_at(&mut lab, 0);
    sessions(&lab, 1);
    assert_eq!(routes(&lab), 0);

    handle.recount().expect("recount");
    settle(&mut lab);
    assert_eq!(counts.get(&1, 0).expect("read"), 5);
    handle.recount().expect("recount");
    let later = Datapath::now().expect("a clock") + Duration::from_secs(600);
    assert_eq!(handle.expire(later).expect("expire"), 5);
}
