//! Tests that a restarted agent reuses the loaded eBPF programs if its build and constants are unchanged, and
//! otherwise reloads them.

use std::collections::BTreeSet;

use skep_ebpf_common::maps;
use skep_ebpf_loader::*;

use crate::lab::{Lab, Node};
use crate::workloads::{APP, app};

fn lab(hook: Hook) -> Lab {
    let mut lab = Lab::with_hook(1, hook);
    lab.network(APP, "10.0.1.0/24", false);
    lab.container(0, &[(APP, app(10))]);
    lab.sync();
    lab
}

/// The ids of the node's programs for packets. The kernel gives each load a new id.
fn programs(lab: &Lab) -> BTreeSet<u32> {
    lab.nodes[0]
        .programs()
        .iter()
        .map(|program| program.id())
        .collect()
}

/// Ends the agent, changes something and starts another agent. Returns how many programs that agent loads.
fn restart(lab: &mut Lab, change: impl FnOnce(&mut Node)) -> usize {
    let before = programs(lab);
    drop(lab.nodes[0].datapath.take());
    change(&mut lab.nodes[0]);
    lab.nodes[0].open();
    lab.sync();
    programs(lab).difference(&before).count()
}

#[test]
fn the_same_build_loads_nothing() {
    for hook in BTreeSet::from([kernel_hook(), Hook::Clsact]) {
        let mut lab = lab(hook);
        assert_eq!(restart(&mut lab, |_| {}), 0);
        // A reused program can be attached to a new interface.
        lab.container(0, &[(APP, app(11))]);
        assert_eq!(lab.sync()[0].attached.len(), 1);
        // The IPv6 programs are loaded later, and are reused like the others.
        lab.network(APP, "fd00:3::/64", false);
        assert_eq!(restart(&mut lab, |_| {}), 4);
        assert_eq!(restart(&mut lab, |_| {}), 0);
    }
}

#[test]
fn another_build_constant_or_map_loads_all_programs() {
    let mut lab = lab(kernel_hook());
    let all = Program::ALL.len();
    assert_eq!(restart(&mut lab, Node::rebuild), all);
    assert_eq!(restart(&mut lab, |node| node.config.control_port += 1), all);
    let remove_map = |node: &mut Node| {
        std::fs::remove_file(node.pin(maps::ENDPOINTS)).expect("a pinned map");
    };
    assert_eq!(restart(&mut lab, remove_map), all);
    assert_eq!(restart(&mut lab, |_| {}), 0);
}

/// The programs' quotas derive from the number of flows, and must not outgrow the pinned maps.
#[test]
fn another_number_of_flows_waits_for_new_maps() {
    let mut lab = lab(kernel_hook());
    let limit = |lab: &mut Lab| {
        let usage = lab.nodes[0].with(|d| d.flow_tables()?.usage());
        usage.expect("usage").established.limit
    };
    let before = limit(&mut lab);
    assert_eq!(restart(&mut lab, |node| node.config.max_flows *= 2), 0);
    assert_eq!(limit(&mut lab), before);

    let node = &mut lab.nodes[0];
    let datapath = node.datapath.take().expect("open");
    node.space.run(|| datapath.close(true)).expect("close");
    node.open();
    assert_eq!(limit(&mut lab), 2 * before);
}
