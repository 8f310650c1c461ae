//! Tests that no packet is lost while agents are killed, restarted or upgraded, or change how they attach
//! programs, or while maps grow. Also tests that idle connections survive an upgrade, and that the old programs stay if the
//! kernel refuses the new ones. See `traffic_generator.rs` for the traffic itself.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::ops::Range;
use std::thread::sleep;
use std::time::Duration;

use aya::maps::MapInfo;
use skep_ebpf_common::map_spec::Capacity;
use skep_ebpf_common::{LAYOUT, maps};
use skep_ebpf_loader::*;

use crate::lab::{Lab, Node, node_address};
use crate::netns::NetNs;
use crate::traffic_generator::{Load, LossReport, Route, capacity, serve};
use crate::workloads::*;

/// The ports for calls through a VIP or a published port, and for direct calls.
const SERVICE: u16 = 7;
const DIRECT: u16 = 8;
const HERE: u16 = 7001;
const ELSEWHERE: u16 = 7002;
const BOTH: u16 = 7003;
const VIP: u8 = 2;
/// The delay before, between and after the changes.
const STEP_DELAY: Duration = Duration::from_millis(300);

fn published_port(port: u16, protocol: Protocol, task: u8, node: u32) -> PublishedEntry {
    PublishedEntry {
        protocol,
        target_port: SERVICE,
        ..published(port, [(ingress(task), node)])
    }
}

/// Two nodes; a client container and a task on the first, a task on the second.
fn lab(hook: Hook) -> Lab {
    let mut lab = Lab::with_hook(2, hook);
    lab.network(APP, "10.0.1.0/24", false);
    lab.network(INGRESS, "10.255.0.0/24", true);
    for (at, node) in [(9, 0), (10, 0), (11, 1)] {
        let container = lab.container(node, &[(APP, app(at)), (INGRESS, ingress(at))]);
        serve(&lab.containers[container].space, SERVICE);
        serve(&lab.containers[container].space, DIRECT);
    }
    lab.tables.services.push(ServiceEntry {
        vni: APP,
        vip: IpAddr::V4(app(VIP)),
        backends: vec![IpAddr::V4(app(10)), IpAddr::V4(app(11))],
        prefers_local: false,
    });
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        lab.tables.published.push(published_port(HERE, protocol, 10, 1));
        lab.tables
            .published
            .push(published_port(ELSEWHERE, protocol, 11, 2));
    }
    lab.sync();
    lab
}

fn routes(lab: &Lab) -> Vec<Route<'_>> {
    let inside = &lab.containers[0].space;
    let route = |name, from, to, port| Route {
        name,
        from,
        to: SocketAddr::new(IpAddr::V4(to), port),
    };
    vec![
        route("local", inside, app(10), DIRECT),
        route("remote", inside, app(11), DIRECT),
        route("vip", inside, app(VIP), SERVICE),
        route("published here", &lab.client, node_address(1), HERE),
        route("published elsewhere", &lab.client, node_address(1), ELSEWHERE),
    ]
}

/// Stops all agents. Only their pinned objects remain.
fn kill_all(lab: &mut Lab) {
    for node in &mut lab.nodes {
        drop(node.datapath.take());
    }
}

fn start_all(lab: &mut Lab) {
    for node in &mut lab.nodes {
        node.open();
    }
    lab.sync();
}

/// Runs the same traffic without and with `change`. Where nothing is lost without, nothing may be lost with
/// it.
fn compare(what: &str, lab: &mut Lab, change: impl Fn(&mut Lab)) {
    let _lock = crate::traffic_generator::lock_cpus();
    let mut rate = capacity(&routes(lab)) / 2 / routes(lab).len() as u64;
    for _ in 0..4 {
        let load = Load::start(&routes(lab), rate);
        sleep(STEP_DELAY * 6);
        let control = load.finish();
        let load = Load::start(&routes(lab), rate);
        sleep(STEP_DELAY);
        change(lab);
        sleep(STEP_DELAY);
        let changed = load.finish();
        println!("{what}, {rate} datagrams a second on each path:");
        for (control, changed) in control.iter().zip(&changed) {
            println!(
                "  {}\n  {}",
                describe_loss("control", control),
                describe_loss("changed", changed)
            );
        }
        if control.iter().all(LossReport::is_empty) {
            let lost: Vec<&LossReport> = changed.iter().filter(|lost| !lost.is_empty()).collect();
            assert!(lost.is_empty(), "{what}: {lost:#?}");
            return;
        }
        println!("the control run lost packets: once more at half the rate");
        rate /= 2;
    }
    panic!("{what}: this machine loses packets at any rate");
}

fn describe_loss(run: &str, lost: &LossReport) -> String {
    format!(
        "{run} {:>19}: {} of {} datagrams lost, {} of {} connections failed, {} segments sent again",
        lost.path,
        lost.lost,
        lost.sent,
        lost.failed.len(),
        lost.connects,
        lost.again
    )
}

fn restart(hook: Hook) {
    let mut lab = lab(hook);
    compare("killed and started again", &mut lab, |lab| {
        for is_another_build in [true, false, true] {
            kill_all(lab);
            if is_another_build {
                lab.nodes.iter_mut().for_each(Node::rebuild);
            }
            sleep(STEP_DELAY);
            start_all(lab);
        }
    });
}

#[test]
fn a_restart_loses_no_packet_with_tcx() {
    restart(Hook::Tcx);
}

#[test]
fn a_restart_loses_no_packet_with_clsact() {
    restart(Hook::Clsact);
}

fn upgrade(hook: Hook) {
    let mut lab = lab(hook);
    compare("upgraded to another layout twice", &mut lab, |lab| {
        for _ in 0..2 {
            kill_all(lab);
            sleep(STEP_DELAY);
            lab.nodes.iter_mut().for_each(|node| node.build.layout += 1);
            start_all(lab);
        }
    });
}

#[test]
fn an_upgrade_loses_no_packet_with_tcx() {
    upgrade(Hook::Tcx);
}

#[test]
fn an_upgrade_loses_no_packet_with_clsact() {
    upgrade(Hook::Clsact);
}

/// Adds more backends, ports, tasks and rows than the maps hold at first.
fn fill_maps(lab: &mut Lab) {
    // A task replies with the virtual IP of its last service, which must remain the lab's.
    lab.tables.services.splice(
        0..0,
        (0..8200).map(|number| ServiceEntry {
            vni: APP,
            vip: Ipv4Addr::from_bits(0x0a64_0000 + number).into(),
            backends: vec![app(10).into(), app(11).into()],
            prefers_local: false,
        }),
    );
    let port = |number: u16| PublishedEntry {
        seed: (number / 50).into(),
        ..published_port(number, Protocol::Tcp, 11, 2)
    };
    lab.tables.published.extend((10_000..19_000).map(port));
    // Only a port with several tasks has rows.
    let with_rows = |number: u16| PublishedEntry {
        seed: number.into(),
        rows_log2: 12,
        ..published(number, [2, 3].map(|host| (Ipv4Addr::new(10, 255, 15, host), 2)))
    };
    lab.tables.published.extend((20_000..20_010).map(with_rows));
    let tasks = (0..17_000).map(|number| (Ipv4Addr::from_bits(0x0aff_1000 + number), 2));
    lab.tables.published.push(PublishedEntry {
        rows_log2: 4,
        ..published(BOTH, tasks)
    });
}

fn assert_grown(node: &Node) {
    for map in [
        maps::BACKENDS.spec,
        maps::PUBLISHED.spec,
        maps::ROWS.spec,
        maps::TASKS.spec,
    ] {
        let info = MapInfo::from_pin(node.pins().join(map.name)).expect("the pin");
        assert_eq!(
            Capacity::Growing(info.max_entries()),
            map.capacity,
            "{}",
            map.name
        );
    }
}

fn growth(hook: Hook) {
    let mut lab = lab(hook);
    let small = lab.tables.clone();
    compare("the maps grow, also during an upgrade", &mut lab, |lab| {
        // Only another layout has small maps again.
        for is_full in [true, false] {
            lab.tables = small.clone();
            if is_full {
                fill_maps(lab);
            }
            kill_all(lab);
            lab.nodes.iter_mut().for_each(|node| node.build.layout += 1);
            start_all(lab);
        }
        fill_maps(lab);
        lab.sync();
        lab.nodes.iter().for_each(assert_grown);
    });
}

#[test]
fn a_growth_loses_no_packet_with_tcx() {
    growth(Hook::Tcx);
}

#[test]
fn a_growth_loses_no_packet_with_clsact() {
    growth(Hook::Clsact);
}

#[test]
fn all_programs_follow_a_grown_map_and_keep_their_state() {
    let mut lab = lab(kernel_hook());
    let mut streams = idle_connections(&lab);
    let datapath = lab.nodes[0].datapath.as_mut().expect("an agent");
    lab.containers[0].space.run(|| datapath.add_task(1)).expect("add");
    let watch = lab.nodes[0].with(Datapath::watch).expect("watch");
    fill_maps(&mut lab);
    lab.sync();
    assert_grown(&lab.nodes[0]);
    assert!(watch.is_stale());
    assert!(lab.nodes[0].with(|d| d.has_task(1)).expect("read"));
    for is_restarted in [false, true] {
        if is_restarted {
            kill_all(&mut lab);
            start_all(&mut lab);
        }
        // The old map had no space for this port. The node itself reaches it through the socket programs.
        for from in [&lab.client, &lab.nodes[0].space] {
            let stream =
                from.run(|| TcpStream::connect_timeout(&(node_address(1), 18_999).into(), IO_TIMEOUT));
            streams.push(stream.expect("connect"));
        }
        for stream in &mut streams {
            stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
            let reply = exchange(stream).map_err(|error| error.kind());
            assert_eq!(
                reply.as_deref(),
                Ok("said\n"),
                "{stream:?}, restarted: {is_restarted}"
            );
        }
    }
}

fn attach_by(lab: &mut Lab, hook: Hook) {
    kill_all(lab);
    for node in &mut lab.nodes {
        node.hook = hook;
    }
    start_all(lab);
}

#[test]
fn changing_hook_type_loses_no_packet() {
    let mut lab = lab(Hook::Tcx);
    // The qdisc is created once and kept, because the kernel stops an interface for some milliseconds to
    // create it (`dev_deactivate` in qdisc_graft).
    attach_by(&mut lab, Hook::Clsact);
    attach_by(&mut lab, Hook::Tcx);
    compare("from tcx to clsact and back", &mut lab, |lab| {
        for hook in [Hook::Clsact, Hook::Tcx] {
            attach_by(lab, hook);
            sleep(STEP_DELAY);
        }
    });
}

/// Opens idle connections through the VIP and through a published port.
fn idle_connections(lab: &Lab) -> Vec<TcpStream> {
    let routes = routes(lab);
    let by_table = routes.iter().filter(|route| route.to.port() != DIRECT);
    by_table
        .flat_map(|route| {
            (0..8).map(|_| {
                let mut stream = route.from.run(|| TcpStream::connect(route.to)).expect("connect");
                stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
                assert_eq!(exchange(&mut stream).expect(route.name), "said\n");
                stream
            })
        })
        .collect()
}

fn exchange(stream: &mut TcpStream) -> std::io::Result<String> {
    stream.write_all(b"said\n")?;
    let mut output = String::new();
    BufReader::new(stream).read_line(&mut output)?;
    Ok(output)
}

fn established(lab: &mut Lab) -> u64 {
    let usage = |node: &mut Node| node.with(|d| d.flow_tables()?.usage()).expect("usage");
    lab.nodes
        .iter_mut()
        .map(|node| usage(node).established.used)
        .sum()
}

#[test]
fn idle_flows_survive_two_upgrades_and_a_downgrade() {
    for hook in BTreeSet::from([kernel_hook(), Hook::Clsact]) {
        let mut lab = lab(hook);
        let mut streams = idle_connections(&lab);
        let before = established(&mut lab);
        assert_eq!(before, streams.len() as u64);
        for layout in [LAYOUT + 1, LAYOUT + 2, LAYOUT] {
            kill_all(&mut lab);
            lab.nodes.iter_mut().for_each(|node| node.build.layout = layout);
            start_all(&mut lab);
            assert_eq!(established(&mut lab), before, "layout {layout}");
        }
        for stream in &mut streams {
            assert_eq!(exchange(stream).expect("still open"), "said\n");
        }
        assert_eq!(idle_connections(&lab).len(), streams.len(), "new ones open");
    }
}

/// Returns the programs with all their exit instructions replaced. The object is valid, but the verifier
/// rejects it.
fn unverifiable_object() -> &'static [u8] {
    let exit = [0x95, 0, 0, 0, 0, 0, 0, 0];
    let mut object = Build::EMBEDDED.object.to_vec();
    for section in code(&object) {
        for instruction in object[section]
            .as_chunks_mut::<8>()
            .0
            .iter_mut()
            .filter(|bytes| **bytes == exit)
        {
            // r0 = *(u64 *)(r9 + 0), and r9 was never written.
            instruction.copy_from_slice(&[0x79, 0x90, 0, 0, 0, 0, 0, 0]);
        }
    }
    object.leak()
}

/// Returns the ranges of a 64-bit ELF file that hold instructions (elf(5)). The same bytes mean something
/// else in other sections, such as the type information.
fn code(object: &[u8]) -> Vec<Range<usize>> {
    const EXECUTABLE: usize = 4;
    let number = |at: usize, bytes: usize| {
        let little_endian = object[at..at + bytes].iter().rev();
        little_endian.fold(0, |number, byte| number << 8 | usize::from(*byte))
    };
    let table = number(0x28, 8);
    let size = number(0x3a, 2);
    let count = number(0x3c, 2);
    let headers = (0..count).map(|at| table + at * size);
    let sections: Vec<_> = headers
        .filter(|header| number(header + 8, 8) & EXECUTABLE != 0)
        .map(|header| (number(header + 0x18, 8), number(header + 0x20, 8)))
        .map(|(offset, length)| offset..offset + length)
        .collect();
    assert!(!sections.is_empty(), "no code in the object");
    sections
}

/// The ids of the attached programs. The lab has no bridge.
fn programs(node: &Node) -> Vec<u32> {
    let mut programs = node.programs();
    programs.retain(|program| program.name_as_str() != Some(Program::BridgePort.name()));
    programs.iter().map(|program| program.id()).collect()
}

#[test]
fn programs_that_the_kernel_refuses_leave_the_old_ones_in_place() {
    for newer in [0, 1] {
        let mut lab = lab(kernel_hook());
        let mut streams = idle_connections(&lab);
        let before = programs(&lab.nodes[0]);
        kill_all(&mut lab);
        let node = &mut lab.nodes[0];
        let build = Build {
            layout: node.build.layout + newer,
            object: unverifiable_object(),
        };
        let config = node.config.clone();
        let error = node
            .space
            .run(|| Datapath::open_build(config, node.hook, build))
            .expect_err("nothing of it can run");
        assert!(error.to_string().starts_with("load program"), "{error}");
        assert_eq!(programs(node), before, "the same programs, by their ids");
        let newer_pins = node.config.pin_dir.join(format!("v{}", node.build.layout + 1));
        assert!(!newer_pins.exists(), "maps of programs that never ran");
        for stream in &mut streams {
            assert_eq!(exchange(stream).expect("still open"), "said\n");
        }
        start_all(&mut lab);
        for stream in &mut streams {
            assert_eq!(exchange(stream).expect("still open"), "said\n");
        }
    }
}

/// Opens 16 connections to a published port and 16 to the VIP. Returns how many of each reach the task on the
/// second node.
fn reach_the_second_node(lab: &Lab, port: u16) -> [usize; 2] {
    let task = &lab.containers[2].space;
    let paths = [
        (&lab.client, node_address(1), port),
        (&lab.containers[0].space, app(VIP), SERVICE),
    ];
    let opened = paths.map(|(from, to, port)| {
        let before = sockets(task, ESTABLISHED);
        let connect = |_| {
            let stream = from.run(|| TcpStream::connect_timeout(&(to, port).into(), IO_TIMEOUT));
            let mut stream = stream.expect("connect");
            stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
            assert_eq!(exchange(&mut stream).expect("a response"), "said\n");
            stream
        };
        let streams: Vec<TcpStream> = (0..16).map(connect).collect();
        (sockets(task, ESTABLISHED) - before, streams)
    });
    opened.map(|(count, _)| count)
}

#[test]
fn node_without_agent_keeps_flows_and_is_deprioritized() {
    let mut lab = lab(kernel_hook());
    let streams = idle_connections(&lab);
    let is_elsewhere = |stream: &TcpStream| stream.peer_addr().is_ok_and(|to| to.port() == ELSEWHERE);
    let (mut elsewhere, mut others): (Vec<TcpStream>, Vec<TcpStream>) =
        streams.into_iter().partition(is_elsewhere);
    let mut liveness = lab.nodes[0].with(|d| d.liveness()).expect("handles");
    liveness.mark_agent_down(2).expect("mark");
    for stream in elsewhere.iter_mut().chain(&mut others) {
        assert_eq!(exchange(stream).expect("still open"), "said\n");
    }
    let entry = node_address(1);
    lab.tables.published.push(PublishedEntry {
        target_port: SERVICE,
        ..published(BOTH, [(ingress(10), 1), (ingress(11), 2)])
    });
    lab.sync();
    assert_eq!(reach_the_second_node(&lab, BOTH), [0, 0]);
    lab.tables.services[0].backends = vec![IpAddr::V4(app(11))];
    lab.sync();
    assert_eq!(reach_the_second_node(&lab, ELSEWHERE), [16, 16]);
    liveness.mark(2, false).expect("mark");
    assert_refused(&lab.client, entry, ELSEWHERE);
    assert_refused(&lab.containers[0].space, app(VIP), SERVICE);
    for stream in &mut elsewhere {
        let error = exchange(stream).expect_err("its task is gone");
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "{error}");
    }
    liveness.mark(2, true).expect("unmark");
    assert_eq!(idle_connections(&lab).len(), elsewhere.len() + others.len());
}

/// Sends more than it reads, so that the close sends a reset. The client's port is then free at once.
fn close_with_reset(mut stream: TcpStream) {
    stream.write_all(b"unread\n").expect("write");
    while stream.peek(&mut [0; 7]).expect("a response") < 7 {}
}

#[test]
fn new_connection_is_not_mistaken_for_old_on_node_without_agent() {
    let mut lab = lab(kernel_hook());
    lab.tables.published.push(PublishedEntry {
        target_port: SERVICE,
        ..published(BOTH, [(ingress(10), 1), (ingress(11), 2)])
    });
    lab.sync();
    // There are so few ports that each is reused.
    let few = || std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", "41000 41031");
    lab.client.run(few).expect("ports");
    let connect = || {
        let mut stream = lab
            .client
            .run(|| TcpStream::connect((node_address(1), BOTH)))
            .expect("connect");
        stream.set_read_timeout(Some(IO_TIMEOUT)).expect("timeout");
        assert_eq!(exchange(&mut stream).expect("a response"), "said\n");
        stream
    };
    let mut liveness = lab.nodes[0].with(|d| d.liveness()).expect("handles");
    for gone in [false, true] {
        for _ in 0..64 {
            close_with_reset(connect());
        }
        let marked = if gone {
            liveness.mark(2, false)
        } else {
            liveness.mark_agent_down(2)
        };
        marked.expect("mark");
        let mut streams: Vec<TcpStream> = (0..16).map(|_| connect()).collect();
        liveness.mark(2, true).expect("unmark");
        for stream in &mut streams {
            assert_eq!(exchange(stream).expect("still open"), "said\n");
        }
        streams.into_iter().for_each(close_with_reset);
    }
}

#[test]
fn new_connection_is_not_mistaken_for_one_that_the_task_closed() {
    const CLOSING: u16 = 9;
    let mut lab = lab(kernel_hook());
    for container in &lab.containers[1..] {
        crate::workloads::serve(&container.space, CLOSING, "task");
    }
    lab.tables.published.push(PublishedEntry {
        target_port: CLOSING,
        ..published(BOTH, [(ingress(10), 1), (ingress(11), 2)])
    });
    lab.sync();
    // The tasks' sequence numbers are random. With this many ports, some are close to an old flow's.
    let fetch_from_each_port = || {
        for port in 20_000..23_000 {
            let output = fetch_from(&lab.client, port, node_address(1), BOTH);
            output.unwrap_or_else(|error| panic!("from port {port}: {error}"));
        }
    };
    let mut liveness = lab.nodes[0].liveness();
    fetch_from_each_port();
    liveness.mark_agent_down(2).expect("mark");
    fetch_from_each_port();
}

/// States of TCP sockets (include/net/tcp_states.h).
const ESTABLISHED: &str = "01";
const LAST_ACK: &str = "09";

/// How many connections of the task are in this state.
fn sockets(task: &NetNs, expected: &str) -> usize {
    let sockets = task.run(|| std::fs::read_to_string("/proc/thread-self/net/tcp"));
    let text = sockets.expect("procfs");
    let states = text
        .lines()
        .filter_map(|line| line.split_ascii_whitespace().nth(3));
    states.filter(|state| *state == expected).count()
}

#[test]
fn node_marked_dead_receives_final_acks() {
    let mut lab = lab(kernel_hook());
    let streams = idle_connections(&lab);
    let mut liveness = lab.nodes[0].liveness();
    liveness.mark(2, false).expect("mark");
    liveness.mark(2, true).expect("unmark");
    for mut stream in streams {
        stream.shutdown(Shutdown::Write).expect("the client ends first");
        stream.read_to_end(&mut Vec::new()).expect("the task ends, too");
    }
    let task = &lab.containers[2].space;
    for _ in 0..100 {
        if sockets(task, LAST_ACK) == 0 {
            return;
        }
        sleep(Duration::from_millis(10));
    }
    panic!(
        "{} connections of the task have not ended",
        sockets(task, LAST_ACK)
    );
}
