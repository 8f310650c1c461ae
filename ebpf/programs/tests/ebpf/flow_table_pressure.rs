//! Tests full or flooded flow tables. Only the greediest client may lose open connections. New connections
//! must get in, possibly with their second SYN. Also tests idle timeouts and the memory per flow.
//! `syn_flood.rs` tests a flood over the wire.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aya::maps::{HashMap, Map, MapData};
use nix::sys::socket::Backlog;
use skep_ebpf_common::{Address, FLOW_MESH, FlowKey, FlowState, FlowValue, map_spec, maps};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address, uplink_mac};
use crate::netns::NetNs;
use crate::packets::{Frame, SYN, TCP};
use crate::workloads::*;

pub const PORT: u16 = 8080;

/// One node with a task behind a published port.
fn lab(max_flows: u32) -> Lab {
    let mut lab = Lab::with_flows(max_flows);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.container(0, &[(INGRESS, ingress(10))]);
    lab.tables.published.push(published(PORT, [(ingress(10), 1)]));
    lab.sync();
    lab
}

/// A client's end and the task's end of a connection.
pub type Pair = (TcpStream, TcpStream);

pub fn open(lab: &Lab, listener: &TcpListener) -> std::io::Result<Pair> {
    let mut stream = lab
        .client
        .run(|| TcpStream::connect_timeout(&(node_address(1), PORT).into(), IO_TIMEOUT))?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.write_all(b"hello")?;
    let (mut served, _) = listener.accept()?;
    served.set_read_timeout(Some(IO_TIMEOUT))?;
    served.read_exact(&mut [0; 5])?;
    Ok((stream, served))
}

/// [`lab`] with connections that must outlive a flood, and the task's listener.
pub fn lab_in_use() -> (Lab, TcpListener, Vec<Pair>) {
    let lab = lab(8192);
    let listener = lab.containers[0]
        .space
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .expect("listen");
    // Nobody accepts while the flood lasts.
    let backlog = Backlog::new(4096).expect("a number");
    nix::sys::socket::listen(&listener, backlog).expect("listen with a longer queue");
    let pairs = (0..32).map(|_| open(&lab, &listener).expect("open")).collect();
    (lab, listener, pairs)
}

pub fn assert_all_alive(pairs: &mut [Pair]) {
    for (stream, served) in pairs {
        stream.write_all(b"ping").expect("send");
        let mut buffer = [0; 4];
        served.read_exact(&mut buffer).expect("the task receives");
        served.write_all(b"pong").expect("reply");
        stream.read_exact(&mut buffer).expect("the client receives");
    }
}

/// Runs parallel clients that each open one connection after the other for `LENGTH`. The node does not know
/// their address yet, so a flood delays each of them by one second. Returns the number of attempts, and the
/// opened connections.
pub fn connect_in_parallel(client: &NetNs) -> (usize, Vec<TcpStream>) {
    // All connections stay open, and a process may have 1024 files.
    const CLIENTS: usize = 10;
    const LENGTH: Duration = Duration::from_secs(3);
    /// The SYN is retransmitted after one second and after three seconds.
    const TWO_MORE_SYNS: Duration = Duration::from_secs(5);
    let node = node_address(1);
    client.ip("address add 192.0.2.101/24 dev eth0");
    client.ip(&format!("route replace {node}/32 dev eth0 src 192.0.2.101"));
    let connect = || {
        let mut tried = 0;
        let mut opened = Vec::new();
        let start = Datapath::now().expect("a clock");
        while Datapath::now().expect("a clock") - start < LENGTH {
            tried += 1;
            opened.extend(TcpStream::connect_timeout(&(node, PORT).into(), TWO_MORE_SYNS));
            std::thread::sleep(Duration::from_millis(100));
        }
        (tried, opened)
    };
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|_| scope.spawn(|| client.run(connect)))
            .collect();
        let done = clients.into_iter().map(|client| client.join().expect("a client"));
        done.fold((0, Vec::new()), |(tried, mut opened), (more, theirs)| {
            opened.extend(theirs);
            (tried + more, opened)
        })
    })
}

#[test]
fn client_that_fills_table_loses_own_flows_and_none_is_refused() {
    const LIMIT: usize = 128;
    const MORE: usize = 16;
    let mut lab = lab(LIMIT as u32);
    let listener = lab.containers[0]
        .space
        .run(|| TcpListener::bind("0.0.0.0:80"))
        .expect("listen");
    let tables = lab.nodes[0].with(|d| d.flow_tables()).expect("tables");
    let now = || Datapath::now().expect("a clock");
    let many = |count: usize, source: &str| -> Vec<Pair> {
        let node = node_address(1);
        lab.client.ip(&format!("address replace {source}/24 dev eth0"));
        lab.client
            .ip(&format!("route replace {node}/32 dev eth0 src {source}"));
        (0..count)
            .map(|at| open(&lab, &listener).unwrap_or_else(|error| panic!("{at}: {error}")))
            .collect()
    };
    let mut light_client = many(8, "192.0.2.101");
    let mut heavy_client = many(LIMIT - 16, "192.0.2.102");
    assert_eq!(tables.collect(now()).expect("collect").evicted, 0, "not full yet");
    heavy_client.extend(many(8, "192.0.2.102"));
    assert!(!tables.is_under_pressure(now()).expect("pressure"));

    let mut late = many(MORE, "192.0.2.103");
    let checked_at = now();
    assert_all_alive(&mut late);
    assert!(tables.is_under_pressure(checked_at).expect("pressure"));
    let report = tables.collect(now()).expect("collect");
    let evicted = MORE + LIMIT / 16;
    assert_eq!(
        (report.evicted, report.established, report.others),
        (evicted as u64, (LIMIT - LIMIT / 16) as u64, 0)
    );
    assert_all_alive(&mut light_client);
    assert_all_alive(&mut late);
    let resets = heavy_client.iter().filter(|pair| is_reset(pair));
    assert_eq!(resets.count(), evicted);
}

/// Sends on a connection. Either the task receives the data, or the node responds with a reset.
fn is_reset(pair: &Pair) -> bool {
    let mut stream = &pair.0;
    let served = &pair.1;
    stream.write_all(b"ping").expect("send");
    served.set_nonblocking(true).expect("no waiting");
    for _ in 0..IO_TIMEOUT.as_millis() {
        if served.peek(&mut [0; 1]).is_ok() {
            return false;
        }
        if stream.take_error().expect("a socket").is_some() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    panic!("neither data nor a reset");
}

/// Sends the first packet of the client with this number.
fn flood(datapath: &mut Datapath, uplink: u32, number: u32) {
    let client = [198, 18, (number >> 16) as u8, (number >> 8) as u8];
    first_packet(datapath, uplink, client.into(), 1024 + (number & 0xff) as u16);
}

/// Returns the verdict for the first packet of a connection.
fn first_packet(datapath: &mut Datapath, uplink: u32, client: Ipv4Addr, port: u16) -> Verdict {
    let frame = Frame {
        source_mac: [2, 0xbb, 0, 0, 0, 1],
        destination_mac: uplink_mac(1),
        protocol: TCP,
        source: client,
        destination: node_address(1),
        source_port: port,
        destination_port: PORT,
        flags: SYN,
        dont_fragment: true,
        payload: Vec::new(),
    };
    let bytes = frame.bytes();
    let packet = TestPacket {
        bytes: &bytes,
        ifindex: uplink,
        segment_size: 0,
        repeat: 1,
    };
    datapath.test_run(Program::Uplink, &packet).expect("run").verdict
}

#[test]
fn only_unverified_clients_retransmit_during_flood() {
    const UNKNOWN_CLIENT: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 7);
    let (mut lab, _listener, _pairs) = lab_in_use();
    let task = lab.containers[0].endpoints[0].local.expect("local").ifindex;
    let limit = lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    let limit = limit.finished.limit;
    let uplink = lab.nodes[0].uplink;
    let [before, flooded, again, known] = lab.nodes[0].with(|datapath| {
        let mut send = |client, port| first_packet(datapath, uplink, client, port);
        let before = send(UNKNOWN_CLIENT, 1001);
        // If a new second begins during these packets, one of the two seconds still exceeds the limit.
        for number in 0..4 * limit {
            send([198, 18, (number >> 8) as u8, number as u8].into(), 2000);
        }
        let [flooded, again] = [(); 2].map(|()| send(UNKNOWN_CLIENT, 1002));
        [before, flooded, again, send(CLIENT, 1003)]
    });
    let is_admitted = |verdict| matches!(verdict, Verdict::Redirect { ifindex, .. } if ifindex == task);
    assert!(is_admitted(before), "{before:?}");
    assert_eq!(flooded, Verdict::Drop(DropReason::SynFlood));
    assert!(is_admitted(again), "{again:?}");
    assert!(is_admitted(known), "{known:?}");
}

#[test]
fn a_flood_of_first_packets_costs_no_established_flow_and_few_new_ones() {
    let (mut lab, _listener, mut pairs) = lab_in_use();
    let over = AtomicBool::new(false);
    let Lab { nodes, client, .. } = &mut lab;
    let node = &mut nodes[0];
    let client = &*client;
    let (sent, (tried, opened)) = std::thread::scope(|scope| {
        let flooding = scope.spawn(|| {
            let uplink = node.uplink;
            node.with(|datapath| {
                let mut sent = 0;
                while !over.load(Ordering::Relaxed) {
                    flood(datapath, uplink, sent);
                    sent += 1;
                }
                sent
            })
        });
        let (tried, opened) = connect_in_parallel(client);
        over.store(true, Ordering::Relaxed);
        (flooding.join().expect("flood"), (tried, opened.len()))
    });
    println!("{sent} first packets, {opened} of {tried} connections opened beside them");
    let usage = lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    println!("{usage:?}");
    assert!(
        sent > 4 * u64::from(usage.finished.limit) as u32,
        "no flood: {sent}"
    );
    assert!(usage.finished.used <= u64::from(usage.finished.limit));
    assert!(opened * 10 >= tried * 9, "{opened} of {tried}");
    assert!(lab.nodes[0].drops(DropReason::SynFlood) > u64::from(sent) / 2);
    assert_all_alive(&mut pairs);
}

fn flow(number: u32, forward: FlowState, reverse: FlowState, last_seen_s: u32) -> (FlowKey, FlowValue) {
    let client = u32::from_ne_bytes(CLIENT.octets());
    let key = FlowKey {
        network: INGRESS,
        protocol: 6,
        kind: FLOW_MESH,
        client: Address::v4(client.wrapping_add((number >> 12).to_be())),
        client_port_be: ((number & 0xfff) as u16 + 1024).to_be(),
        server_port_be: 80_u16.to_be(),
        ..FlowKey::default()
    };
    let value = FlowValue {
        forward,
        reverse,
        last_seen_s,
        ..FlowValue::default()
    };
    (key, value)
}

fn write(
    lab: &Lab,
    map: map_spec::Map<FlowKey, FlowValue>,
    flows: impl IntoIterator<Item = (FlowKey, FlowValue)>,
) {
    let path = lab.nodes[0].pin(map);
    let data = MapData::from_pin(path).expect("pinned");
    let mut map: HashMap<MapData, FlowKey, FlowValue> = Map::HashMap(data).try_into().expect("typed");
    for (key, value) in flows {
        map.insert(&key, &value, 0).expect("insert");
    }
}

#[test]
fn idle_flow_lifetime_depends_on_state() {
    const HOUR: u64 = 3600;
    let mut lab = lab(8192);
    let now_s = Datapath::now().expect("a clock").as_secs();
    let stamp = now_s as u32;
    let (none, seen, fin) = (FlowState::empty(), FlowState::SEEN, FlowState::FIN);
    let half_closed = flow(6, seen, seen | fin, stamp);
    write(&lab, maps::FLOWS, [flow(1, seen, seen, stamp), half_closed]);
    let udp = |number, reverse| {
        let (key, value) = flow(number, seen, reverse, stamp);
        (FlowKey { protocol: 17, ..key }, value)
    };
    write(
        &lab,
        maps::WAITING_MESH,
        [flow(2, none, seen, stamp), udp(4, none)],
    );
    write(&lab, maps::FINISHED_TCP, [flow(3, seen | fin, seen | fin, stamp)]);
    write(&lab, maps::FINISHED_UDP, [udp(5, seen)]);
    let tables = lab.nodes[0].with(|d| d.flow_tables()).expect("tables");
    // Each case has a time, and the numbers of established and other flows that remain then.
    for (later_s, established, others) in [
        (0, 2, 4),
        (31, 2, 2),
        (61, 2, 1),
        (121, 2, 0),
        (301, 1, 0),
        (24 * HOUR - 1, 1, 0),
        (24 * HOUR + 1, 0, 0),
    ] {
        let report = tables
            .collect(Duration::from_secs(now_s + later_s))
            .expect("collect");
        assert_eq!(
            (report.established, report.others),
            (established, others),
            "after {later_s} s"
        );
    }
}

/// Verifies [`BYTES_PER_FLOW`], and measures the cost of reading a full table.
#[test]
fn memory_per_flow_matches_estimate() {
    let mut lab = lab(max_flows(0));
    let tables = lab.nodes[0].with(|d| d.flow_tables()).expect("tables");
    let empty = tables.usage().expect("usage");
    let count = empty.established.limit;
    let now = Datapath::now().expect("a clock");
    let stamp = now.as_secs() as u32;
    write(
        &lab,
        maps::FLOWS,
        (0..count).map(|number| flow(number, FlowState::SEEN, FlowState::SEEN, stamp)),
    );
    let full = tables.usage().expect("usage");
    let total = |usage: FlowUsage| {
        usage.established.bytes + usage.waiting_mesh.bytes + usage.waiting_vip.bytes + usage.finished.bytes
    };
    let bytes = total(full);
    let each = bytes as f64 / f64::from(count);
    println!(
        "{count} flows and {} finished ones have {bytes} bytes: {each:.0} each; without a flow {}",
        full.finished.limit,
        total(empty)
    );
    let estimate = BYTES_PER_FLOW as f64;
    assert!(
        (each - estimate).abs() < estimate * 0.15,
        "{each:.0} bytes, not {estimate:.0}"
    );
    assert!(empty.established.bytes * 4 < full.established.bytes);

    let start = Datapath::now().expect("a clock");
    assert_eq!(tables.usage().expect("usage").established.used, u64::from(count));
    let counted = Datapath::now().expect("a clock");
    let report = tables.collect(now).expect("collect");
    let kept = Datapath::now().expect("a clock");
    let left = u64::from(count - count / 16);
    assert_eq!((report.established, report.expired), (left, 0));
    let report = tables
        .collect(now + Duration::from_secs(25 * 3600))
        .expect("collect");
    let emptied = Datapath::now().expect("a clock");
    assert_eq!((report.established, report.expired), (0, left));
    println!(
        "{count} flows: counted in {:.0?}, evicted in {:.0?}, all removed in {:.0?}",
        counted - start,
        kept - counted,
        emptied - kept
    );
}

#[test]
fn closed_flow_reopens_on_tuple_reuse() {
    let mut lab = lab(8192);
    serve(&lab.containers[0].space, 80, "task");
    for time in 0..6 {
        let output = fetch_from(&lab.client, 40_000, node_address(1), PORT);
        assert_eq!(
            output.expect("published"),
            format!("task {CLIENT}"),
            "time {time}"
        );
    }
    let usage = lab.nodes[0].with(|d| d.flow_tables()?.usage()).expect("usage");
    assert_eq!(
        (
            usage.established.used,
            usage.waiting_mesh.used + usage.waiting_vip.used,
            usage.finished.used
        ),
        (0, 0, 1),
        "{usage:?}"
    );
}
