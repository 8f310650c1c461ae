//! Tests a very large number of published ports and tasks. They must need little memory, and an update must
//! reach all of them. A port must choose the same task with or without a precomputed table.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;

use aya::maps::{HashMap, Map, MapData};
use skep_ebpf_common::hash::flow_hash;
use skep_ebpf_common::{Address, NO_ROWS, NO_TASK, PublishedKey, PublishedValue, maps};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address};
use crate::packets::{Frame, UDP};
use crate::single_packets::client_frame;
use crate::workloads::*;

const FIRST: u16 = 20_000;
const PORTS: u16 = 10_000;
/// The tasks are on this many other nodes, so a packet's next node shows which task was chosen.
const NODES: u32 = 9;
/// The source port of these tests, unless they try many.
const SOURCE: u16 = 40_000;

/// One node with programs, which knows of others.
fn lab() -> Lab {
    let mut lab = Lab::with_passive_peer();
    let peer = lab.tables.nodes[1].clone();
    lab.tables.nodes.extend((3..2 + NODES).map(|index| NodeEntry {
        index,
        underlay: node_address(index).into(),
        ..peer.clone()
    }));
    lab
}

/// A UDP port with so many tasks, which are numbered from `first` on. Each is on the next node.
fn service(port: u16, first: u32, tasks: u32) -> PublishedEntry {
    let task = |number: u32| (Ipv4Addr::from(0x0a00_0000 + number), 2 + number % NODES);
    PublishedEntry {
        protocol: Protocol::Udp,
        rows_log2: 12,
        ..published(port, (first..first + tasks).map(task))
    }
}

fn in_ipv6(entry: &PublishedEntry) -> PublishedEntry {
    let task = |task: &PublishedTask| PublishedTask {
        address: IpAddr::V6(Ipv6Addr::from((0xfd << 120) | u128::from(task.task_hash))),
        ..task.clone()
    };
    PublishedEntry {
        tasks: entry.tasks.iter().map(task).collect(),
        ..entry.clone()
    }
}

/// The index of the node that a client's packet is sent to.
fn next_node(lab: &mut Lab, frame: &Frame) -> Option<u32> {
    let bytes = frame.bytes();
    let packet = TestPacket {
        bytes: &bytes,
        ifindex: lab.nodes[0].uplink,
        segment_size: 0,
        repeat: 1,
    };
    let outcome = lab.nodes[0].with(|d| d.test_run(Program::Uplink, &packet));
    match outcome.expect("run").verdict {
        Verdict::Redirect { remote, .. } => Some(remote & 0xff),
        _ => None,
    }
}

fn chosen(lab: &mut Lab, source_port: u16, port: u16) -> Option<u32> {
    let frame = Frame {
        source_port,
        ..client_frame(node_address(1), UDP, port)
    };
    next_node(lab, &frame)
}

fn sync(lab: &mut Lab) -> SyncReport {
    let report = lab.sync().remove(0);
    assert_eq!(report.refused.first(), None);
    report
}

fn pinned(lab: &Lab, map: &str) -> MapData {
    let pin = lab.nodes[0].pins().join(map);
    MapData::from_pin(pin).expect("pinned")
}

/// Returns the size of all maps of published ports in bytes, as the kernel reports it.
fn memory(lab: &Lab) -> u64 {
    let of = |name| {
        let map = pinned(lab, name);
        let about = format!("/proc/self/fdinfo/{}", map.fd().as_fd().as_raw_fd());
        let about = std::fs::read_to_string(about).expect("fdinfo");
        let bytes = about.lines().find_map(|line| line.strip_prefix("memlock:"));
        bytes.expect("memlock").trim().parse::<u64>().expect("a number")
    };
    let names = [
        maps::PUBLISHED.name(),
        maps::ROWS.name(),
        maps::TASKS.name(),
        maps::ALLOWED.name(),
    ];
    let bytes = names.map(of).iter().sum();
    println!("the maps of published ports take {} MB", bytes / 1_000_000);
    bytes
}

/// Linux 6.1 reports the size of a full map, whatever the map holds. Kernels with tcx report what is in use.
fn assert_low_memory_use(lab: &Lab) {
    let bytes = memory(lab);
    assert!(bytes < 32_000_000 || kernel_hook() == Hook::Clsact, "{bytes}");
}

fn has_table(lab: &Lab, port: u16) -> bool {
    let map: HashMap<_, PublishedKey, PublishedValue> = Map::HashMap(pinned(lab, maps::PUBLISHED.name()))
        .try_into()
        .expect("typed");
    let key = PublishedKey {
        address: Address::default(),
        protocol: u16::from(UDP),
        port_be: port.to_be(),
    };
    map.get(&key, 0).expect("published").rows_base != NO_ROWS
}

/// The nodes of the serving tasks in the client's row, as the loader ranks them.
fn ranked(entry: &PublishedEntry, source_port: u16) -> Vec<u32> {
    let candidates = entry.tasks.iter().map(|task| backend_rows::Candidate {
        task_hash: task.task_hash,
        node: task.node,
        draining: task.draining,
    });
    let mut candidates: Vec<_> = candidates.collect();
    candidates.sort_unstable();
    let client = Address::v4(u32::from_ne_bytes(CLIENT.octets()));
    let hash = flow_hash(
        entry.seed,
        &client,
        source_port.to_be(),
        entry.published_port.to_be(),
        UDP,
    );
    let rows = backend_rows::build(entry.seed, entry.rows_log2, &candidates);
    let row = rows[hash as usize % rows.len()].tasks.into_iter();
    let tasks = row
        .filter(|index| *index != NO_TASK)
        .map(|index| candidates[usize::from(index)]);
    tasks
        .filter(|task| !task.draining)
        .map(|task| task.node)
        .collect()
}

fn in_one_service(lab: &mut Lab) {
    for first in [0, 5] {
        let v4 = service(0, first, 3);
        let ports = FIRST..FIRST + PORTS;
        let all = |entry: &PublishedEntry| {
            let one = |published_port| PublishedEntry {
                published_port,
                ..entry.clone()
            };
            ports.clone().map(one).collect()
        };
        (lab.tables.published, lab.tables.published_v6) = (all(&v4), all(&in_ipv6(&v4)));
        assert!(sync(lab).written >= 2 * usize::from(PORTS));
        for at in [0, 255, 256, 9999] {
            let entry = lab.tables.published[at].clone();
            let node = chosen(lab, SOURCE, entry.published_port);
            assert_eq!(node, Some(ranked(&entry, SOURCE)[0]));
        }
    }
    assert_low_memory_use(lab);
    assert_eq!(sync(lab), SyncReport::default());
}

fn in_as_many_services(lab: &mut Lab) {
    let one = |number: u16| service(FIRST + number, u32::from(number) * 10, 1 + u32::from(number % 6));
    lab.tables.published = (0..PORTS).map(one).collect();
    lab.tables.published_v6 = lab.tables.published.iter().map(in_ipv6).collect();
    sync(lab);
    assert_low_memory_use(lab);
    // A service grows beyond all others, and takes a table from one of them.
    let port = FIRST + 4;
    assert!(!has_table(lab, port));
    lab.tables.published[4] = service(port, 1_000_000, 7);
    assert!(sync(lab).written <= 3, "other services stay as they are");
    assert!(has_table(lab, port));
    for at in (0..12).chain([255, 256, 5000, 9995, 9999]) {
        let entry = lab.tables.published[at].clone();
        let node = chosen(lab, SOURCE, entry.published_port);
        assert_eq!(node, Some(ranked(&entry, SOURCE)[0]), "service {at}");
    }
    assert_eq!(sync(lab), SyncReport::default());
}

/// One node may store a table that another node computes. The whole row must be equal: each node in it dies
/// in turn.
fn computed_rows_are_those_of_tables(lab: &mut Lab) {
    let mut entry = service(FIRST, 2_000_000, 5);
    entry.rows_log2 = 6;
    for drains in [false, true] {
        Arc::make_mut(&mut entry.tasks)[0].draining = drains;
        lab.tables.published[0] = entry.clone();
        sync(lab);
        assert!(!has_table(lab, FIRST));
        let mut liveness = lab.nodes[0].liveness();
        for source_port in SOURCE..SOURCE + 16 {
            let nodes = ranked(&entry, source_port);
            assert_eq!(nodes.len(), 4);
            for node in &nodes {
                assert_eq!(chosen(lab, source_port, FIRST), Some(*node));
                liveness.mark(*node, false).expect("mark");
            }
            for node in nodes {
                liveness.mark(node, true).expect("unmark");
            }
        }
    }
}

/// The lists nearly fill their array, so a new list does not fit beside the old one.
fn an_update_in_a_full_table_keeps_no_task_that_is_gone(lab: &mut Lab) {
    let on = |node: u32, port: u16, tasks: u32| {
        let first = 0x0a00_0000 + (u32::from(port) << 16);
        let tasks = (first..first + tasks).map(|address| (Ipv4Addr::from(address), node));
        PublishedEntry {
            protocol: Protocol::Udp,
            rows_log2: 4,
            ..published(port, tasks)
        }
    };
    (lab.tables.published, lab.tables.published_v6) = (Vec::new(), Vec::new());
    sync(lab);
    lab.tables.published = (1..=4).map(|port| on(2, port, 60_000)).collect();
    sync(lab);
    lab.tables.published[0] = on(3, 1, 60_000);
    sync(lab);
    assert_eq!([1, 2].map(|port| chosen(lab, SOURCE, port)), [Some(3), Some(2)]);
    lab.tables.published[0] = on(4, 1, 60_001);
    let refused = lab.sync().remove(0).refused;
    assert!(
        matches!(&refused[..], [(1, why)] if why.contains("60000 of")),
        "{refused:?}"
    );
    assert_eq!([1, 2].map(|port| chosen(lab, SOURCE, port)), [Some(4), Some(2)]);
}

fn a_port_that_becomes_refused_is_withdrawn(lab: &mut Lab) {
    lab.tables.published = vec![service(FIRST, 0, 2)];
    sync(lab);
    assert!(chosen(lab, SOURCE, FIRST).is_some());
    lab.tables.published[0].algorithm += 1;
    let refused = lab.sync().remove(0).refused;
    assert!(matches!(&refused[..], [(FIRST, _)]), "{refused:?}");
    assert_eq!(chosen(lab, SOURCE, FIRST), None);
}

#[test]
fn ten_thousand_ports_are_served_and_updated() {
    let mut lab = lab();
    in_one_service(&mut lab);
    in_as_many_services(&mut lab);
    computed_rows_are_those_of_tables(&mut lab);
    an_update_in_a_full_table_keeps_no_task_that_is_gone(&mut lab);
    a_port_that_becomes_refused_is_withdrawn(&mut lab);
}
