//! Tests that the eBPF programs report each packet's sender, receiver and drop reason while `skep flows`
//! runs. At other times, they must report nothing.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use aya::programs::{ProgramInfo, loaded_programs};
use skep_ebpf_loader::*;

use crate::lab::{CLIENT, Lab, node_address};
use crate::packets::{Frame, TCP, UDP};
use crate::single_packets::{
    FAR, HERE, NEIGHBOUR, TASK, VIP_HERE, VIP_NONE, client_frame, container_frame, lab,
};
use crate::workloads::{APP, INGRESS};

fn at(address: Ipv4Addr, port: u16) -> SocketAddr {
    (IpAddr::V4(address), port).into()
}

fn send(lab: &mut Lab, program: Program, ifindex: u32, frame: &Frame) -> TestOutcome {
    let packet = TestPacket {
        bytes: &frame.bytes(),
        ifindex,
        segment_size: 0,
        repeat: 1,
    };
    lab.nodes[0]
        .with(|d| d.test_run(program, &packet))
        .expect("a test run")
}

fn read(watch: &mut Watch) -> Vec<FlowSample> {
    let mut all = Vec::new();
    watch
        .read(|seen| all.push(seen))
        .expect("the next sampling window");
    all
}

/// Returns the first node's loaded monitor programs. They are recognized because they share maps with the
/// programs on its interfaces.
fn monitor_programs(lab: &Lab) -> BTreeSet<String> {
    let maps_of = |program: &ProgramInfo| program.map_ids().ok().flatten().unwrap_or_default();
    let mut maps: BTreeSet<u32> = lab.nodes[0].programs().iter().flat_map(maps_of).collect();
    let mut found = BTreeSet::new();
    // The IPv6 program may share maps only with the IPv4 program.
    for _ in 0..2 {
        for program in loaded_programs().flatten() {
            let name = program.name_as_str().unwrap_or_default();
            let own = maps_of(&program);
            if name.starts_with("sample_flow") && own.iter().any(|map| maps.contains(map)) {
                found.insert(name.to_string());
                maps.extend(own);
            }
        }
    }
    found
}

#[test]
fn monitor_sees_senders_receivers_and_reasons() {
    let mut lab = lab();
    let veth = lab.containers[0].endpoints[0]
        .local
        .expect("a local endpoint")
        .ifindex;
    let uplink = lab.nodes[0].uplink;
    let from_here = |to, protocol| container_frame(HERE, to, protocol, 80);
    let dialed = |port| client_frame(node_address(1), TCP, port);
    // These packets come before the monitor starts, so they are never reported.
    let silent = send(&mut lab, Program::Container, veth, &from_here(VIP_NONE, TCP));

    assert!(monitor_programs(&lab).is_empty(), "no monitor is running");

    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    let both = ["sample_flow", "sample_flow_v6"].map(str::to_string);
    assert_eq!(monitor_programs(&lab), BTreeSet::from(both));
    let refused = send(&mut lab, Program::Container, veth, &from_here(VIP_NONE, TCP));
    assert_eq!(
        (refused.verdict, refused.action),
        (silent.verdict, silent.action),
        "watching changes nothing"
    );
    for to in [VIP_HERE, NEIGHBOUR, FAR] {
        send(&mut lab, Program::Container, veth, &from_here(to, UDP));
    }
    for port in [8080, 8081, 8082] {
        send(&mut lab, Program::Uplink, uplink, &dialed(port));
    }
    let all = read(&mut watch);
    let seen: Vec<_> = all
        .iter()
        .map(|seen| {
            (
                seen.endpoints.expect("headers"),
                seen.task,
                seen.network,
                seen.dropped,
            )
        })
        .collect();
    let client = at(CLIENT, 40_000);
    let here = at(HERE, 40_000);
    let node = |port| at(node_address(1), port);
    assert_eq!(
        seen,
        [
            ((here, at(VIP_NONE, 80)), None, APP, Some(DropReason::NoBackend)),
            ((here, at(VIP_HERE, 80)), Some(at(NEIGHBOUR, 80)), APP, None),
            ((here, at(NEIGHBOUR, 80)), None, APP, None),
            ((here, at(FAR, 80)), None, APP, None),
            // The packet to 8081 is reported by its task's node.
            ((client, node(8080)), Some(at(TASK, 80)), INGRESS, None),
            ((client, node(8082)), None, INGRESS, Some(DropReason::NoBackend)),
        ]
    );
    let length = from_here(NEIGHBOUR, UDP).bytes().len() as u64 - 14;
    assert_eq!((all[2].packets, all[2].bytes, all[2].protocol), (1, length, UDP));

    drop(watch);
    assert!(monitor_programs(&lab).is_empty());
    send(&mut lab, Program::Container, veth, &from_here(VIP_NONE, TCP));
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a second watch");
    assert_eq!(read(&mut watch), [], "no samples in between");
    send(&mut lab, Program::Container, veth, &from_here(VIP_NONE, TCP));
    assert_eq!(read(&mut watch).len(), 1);
}

#[test]
fn first_sample_has_nothing_of_an_earlier_packet() {
    let mut lab = lab();
    let local = lab.containers[0].endpoints[0].local;
    let veth = local.expect("a local endpoint").ifindex;
    let from_here = |to| container_frame(HERE, to, UDP, 80);
    // Scratch data is per CPU, and the two packets of a round may run on different CPUs.
    for _ in 0..5 {
        send(&mut lab, Program::Container, veth, &from_here(VIP_HERE));
        let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
        send(&mut lab, Program::Container, veth, &from_here(FAR));
        let tasks: Vec<_> = read(&mut watch).iter().map(|seen| seen.task).collect();
        assert_eq!(tasks, [None]);
    }
}

/// The reused programs use unpinned maps. The next agent must find those maps.
#[test]
fn monitor_works_with_reused_programs() {
    let mut lab = lab();
    let uplink = lab.nodes[0].uplink;
    drop(lab.nodes[0].datapath.take());
    lab.nodes[0].open();
    let mut watch = lab.nodes[0].with(|d| d.watch()).expect("a watch");
    send(
        &mut lab,
        Program::Uplink,
        uplink,
        &client_frame(node_address(1), TCP, 8080),
    );
    let tasks: Vec<_> = read(&mut watch).iter().map(|seen| seen.task).collect();
    assert_eq!(tasks, [Some(at(TASK, 80))]);
}
