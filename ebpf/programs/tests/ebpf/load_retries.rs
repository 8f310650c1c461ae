//! Tests that loading and attaching programs can be retried after a partial failure, and that a failure does
//! not keep the maps stale.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::path::PathBuf;

use aya::maps::{HashMap, Map, MapData};
use object::{Object, ObjectSection, ObjectSymbol};
use skep_ebpf_common::{EndpointKey, EndpointValue, maps};
use skep_ebpf_loader::*;

use crate::lab::{Lab, Node};
use crate::workloads::{APP, app, fetch, serve};

const IPV6_PROGRAMS: [&str; 4] = [
    "from_container_v6",
    "from_overlay_v6",
    "from_uplink_v6",
    "from_host_v6",
];

/// One node with one container. Nothing is synchronized yet.
fn lab() -> Lab {
    let mut lab = Lab::new(1);
    lab.network(APP, "10.0.1.0/24", false);
    lab.container(0, &[(APP, app(10))]);
    lab
}

fn try_sync(lab: &mut Lab) -> Result<SyncReport, DatapathError> {
    let tables = lab.tables_of(0);
    lab.nodes[0].with(|d| d.sync(&tables))
}

/// Makes the pinning of a program fail after the program was loaded. A dangling link does not count as a pin,
/// but takes its name. Returns the path of the link.
fn block_pin(node: &Node, program: &str) -> PathBuf {
    let path = node.pins().join(format!("program_{program}"));
    std::os::unix::fs::symlink("nowhere", &path).expect("a link");
    path
}

/// Returns the object with one program that the verifier rejects.
fn object_with_invalid(program: &str) -> &'static [u8] {
    let file = object::File::parse(Build::EMBEDDED.object).expect("an ELF file");
    let symbol = file.symbol_by_name(program).expect("a program");
    let section = file.section_by_index(symbol.section_index().expect("a section"));
    let (offset, _) = section.expect("a section").file_range().expect("code");
    let mut bytes = Build::EMBEDDED.object.to_vec();
    // The first instruction becomes r0 = *(u64 *)(r9 + 0), and r9 was never written.
    bytes[(offset + symbol.address()) as usize..][..8].copy_from_slice(&[0x79, 0x90, 0, 0, 0, 0, 0, 0]);
    bytes.leak()
}

fn program_ids(node: &Node) -> BTreeSet<u32> {
    node.programs().iter().map(|program| program.id()).collect()
}

fn endpoint_count(node: &Node) -> usize {
    let data = MapData::from_pin(node.pin(maps::ENDPOINTS)).expect("pinned");
    let map: HashMap<_, EndpointKey, EndpointValue> = Map::HashMap(data).try_into().expect("typed");
    map.keys().count()
}

#[test]
fn ipv6_programs_are_completed_after_a_partial_failure() {
    let address = |last| Ipv6Addr::new(0xfd00, 3, 0, 0, 0, 0, 0, last);
    for program in IPV6_PROGRAMS {
        let mut lab = lab();
        lab.network(APP, "fd00:3::/64", false);
        lab.container(0, &[(APP, app(11))]);
        lab.add_ipv6_address(0, 0, address(10));
        lab.add_ipv6_address(1, 0, address(11));
        let blocked = block_pin(&lab.nodes[0], program);
        for _ in 0..2 {
            let error = try_sync(&mut lab).expect_err("a blocked pin").to_string();
            assert!(error.starts_with(&format!("pin program {program}")), "{error}");
        }
        std::fs::remove_file(blocked).expect("a link");
        lab.sync();
        serve(&lab.containers[1].space, 80, "task");
        let response = fetch(&lab.containers[0].space, address(11), 80);
        assert_eq!(response.expect("IPv6 is forwarded"), "task fd00:3::a");
    }
}

#[test]
fn a_refused_ipv6_program_is_reported_and_leaves_no_map_stale() {
    let mut lab = lab();
    drop(lab.nodes[0].datapath.take());
    lab.nodes[0].build.object = object_with_invalid("from_uplink_v6");
    lab.nodes[0].open();
    lab.network(APP, "fd00:3::/64", false);
    for (last, endpoints) in [(11, 2), (12, 3)] {
        lab.container(0, &[(APP, app(last))]);
        let error = try_sync(&mut lab).expect_err("a refused program").to_string();
        assert!(error.starts_with("load program from_uplink_v6"), "{error}");
        assert_eq!(endpoint_count(&lab.nodes[0]), endpoints);
    }
}

#[test]
fn an_upgrade_waits_for_its_ipv6_programs() {
    let mut lab = lab();
    lab.network(APP, "fd00:3::/64", false);
    lab.sync();
    let node = &mut lab.nodes[0];
    let old_pins = node.pins();
    drop(node.datapath.take());
    node.build.layout += 1;
    node.open();
    let blocked = block_pin(node, "from_overlay_v6");
    try_sync(&mut lab).expect_err("a blocked pin");
    assert!(old_pins.exists(), "only the old programs can forward IPv6");
    std::fs::remove_file(blocked).expect("a link");
    lab.sync();
    assert!(!old_pins.exists());
}

#[test]
fn the_reload_after_an_upgrade_is_retried() {
    let mut lab = lab();
    lab.sync();
    let node = &mut lab.nodes[0];
    drop(node.datapath.take());
    node.build.layout += 1;
    node.open();
    let upgrading = program_ids(node);
    // A reload first removes the pins of all programs, and fails on a directory.
    let obstacle = node.pins().join("program_obstacle");
    std::fs::create_dir(&obstacle).expect("a directory");
    let loaded_by_sync = |lab: &mut Lab, before: &BTreeSet<u32>| {
        lab.sync();
        program_ids(&lab.nodes[0]).difference(before).count()
    };
    assert_eq!(loaded_by_sync(&mut lab, &upgrading), 0);
    std::fs::remove_dir(obstacle).expect("a directory");
    assert_eq!(loaded_by_sync(&mut lab, &upgrading), Program::ALL.len());
    let reloaded = program_ids(&lab.nodes[0]);
    assert_eq!(loaded_by_sync(&mut lab, &reloaded), 0);
}

#[test]
fn socket_programs_are_completed_after_a_partial_failure() {
    let mut lab = lab();
    let blocked = block_pin(&lab.nodes[0], "socket_bind6");
    let problems = lab.sync().remove(0).sockets;
    assert!(
        matches!(problems[..], [SocketProblem::NoBindGuard(_)]),
        "{problems:?}"
    );
    std::fs::remove_file(blocked).expect("a link");
    assert_eq!(lab.sync().remove(0).sockets, []);
}
