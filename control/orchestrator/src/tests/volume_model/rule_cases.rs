//! Histories in which a pinned service once lost its data, or an unpinned one waited where Swarm runs it.

use super::Model;
use super::events::Event::{self, *};
use super::services::Mode::{Job, Replicas};
use super::services::ServiceEvent::*;
use super::services::{OPT_OUT, PIN_ALL, Shape};

const ONE: Shape = Shape::new(Replicas(1), "a");
const THREE: Shape = Shape::new(Replicas(3), "a");

/// Settles after each event. Checks the rule, and returns the number of running tasks on each host.
fn running_after(has_backups: bool, shape: Shape, history: &[Event]) -> Vec<usize> {
    let mut model = Model::new(true);
    let protect = Protect {
        has_backups,
        has_copies: false,
    };
    for event in [protect, Service(Create(0, shape))].iter().chain(history) {
        model.handle(event);
        model.handle(&Settle);
    }
    assert_eq!(model.oracle.violations, [""; 0]);
    let running = model.hosts.iter().map(|host| host.running.len()).collect();
    assert_eq!(model.play(&[]), [""; 0]);
    running
}

#[test]
fn scaling_up_and_down_during_an_outage_keeps_the_data() {
    let history = [PowerOff(0), Scale(0, 2), Scale(0, 1), PowerOn(0)];
    assert_eq!(running_after(true, ONE, &history), [1, 0, 0, 0]);
}

#[test]
fn the_last_replica_keeps_its_data_whatever_its_slot() {
    // Slot 1 waits for a node, so the scale-down keeps slot 2.
    let shape = Shape {
        has_host_port: true,
        ..Shape::new(Replicas(2), "a")
    };
    let one = [PowerOff(2), PowerOff(3), PowerOff(0), Scale(0, 1), PowerOn(0)];
    let again = [
        PowerOff(1),
        Scale(0, 0),
        Scale(0, 1),
        Scale(0, 3),
        Scale(0, 1),
        PowerOn(1),
    ];
    assert_eq!(
        running_after(false, shape, &[&one[..], &again].concat()),
        [0, 1, 0, 0]
    );
}

#[test]
fn renaming_and_relabelling_keep_the_data() {
    let renamed = [
        Scale(0, 2),
        Scale(0, 1),
        PowerOff(0),
        Service(Rename(0, 1)),
        PowerOn(0),
    ];
    assert_eq!(running_after(true, ONE, &renamed), [1, 0, 0, 0]);
    let relabelled = [
        PowerOff(0),
        Service(Relabel(0, OPT_OUT)),
        PowerOn(0),
        Service(Relabel(0, None)),
    ];
    assert_eq!(running_after(true, ONE, &relabelled), [1, 0, 0, 0]);
}

#[test]
fn a_new_slot_does_not_wait_for_a_shared_volume_where_its_sibling_has_the_host_port() {
    let with_port = Shape {
        has_host_port: true,
        ..Shape::new(Replicas(1), "s{{.Task.Slot}}")
    };
    let other = Shape {
        host: Some(0),
        ..Shape::new(Replicas(2), "s{{.Task.Slot}}")
    };
    let history = [
        Service(Create(1, other)),
        Scale(0, 2),
        Service(Relabel(0, OPT_OUT)),
        Service(Relabel(0, None)),
    ];
    for length in [2, 4] {
        assert_eq!(running_after(false, with_port, &history[..length]), [3, 1, 0, 0]);
    }
}

#[test]
fn replicas_leave_a_node_that_is_drained_or_dead() {
    for event in [Service(Drain(0)), PowerOff(0)] {
        assert_eq!(running_after(false, THREE, &[event]), [0, 1, 1, 1]);
    }
}

#[test]
fn an_update_goes_on_while_a_node_is_dead() {
    let history = [PowerOff(0), Restart(0)];
    assert_eq!(running_after(false, THREE, &history), [0, 1, 1, 1]);
    let pinned = Shape {
        label: PIN_ALL,
        ..THREE
    };
    assert_eq!(running_after(false, pinned, &history), [0, 1, 1, 0]);
}

#[test]
fn replicas_that_began_on_one_node_spread() {
    let shape = Shape {
        host: Some(0),
        ..THREE
    };
    let history = [Service(Constrain(0, None)), Restart(0), Service(Drain(0))];
    assert_eq!(running_after(false, shape, &history), [0, 1, 1, 1]);
}

#[test]
fn services_with_one_name_and_one_host_port_both_run() {
    let shape = Shape {
        has_host_port: true,
        ..ONE
    };
    assert_eq!(
        running_after(false, shape, &[Service(Create(1, shape))]),
        [1, 1, 0, 0]
    );
}

#[test]
fn nothing_waits_for_data_that_is_gone() {
    let history = [Remove(0), Prune(0), Service(Drain(0)), Service(Create(0, ONE))];
    for has_backups in [false, true] {
        assert_eq!(running_after(has_backups, ONE, &history), [0, 1, 0, 0]);
    }
}

#[test]
fn a_job_with_a_scratch_volume_runs_during_a_drain() {
    running_after(false, Shape::new(Job, "a"), &[Service(Drain(0)), Restart(0)]);
}

#[test]
fn a_pinned_job_that_waits_gets_advice() {
    let shape = Shape {
        label: PIN_ALL,
        ..Shape::new(Job, "a")
    };
    running_after(false, shape, &[PowerOff(0), Restart(0)]);
}

#[test]
fn unpinned_volumes_have_backups_that_are_not_restored() {
    let shape = Shape {
        label: OPT_OUT,
        ..ONE
    };
    let mut model = Model::new(true);
    let protect = Protect {
        has_backups: true,
        has_copies: false,
    };
    for event in [
        protect,
        Service(Create(0, shape)),
        Backup(0),
        Scale(0, 0),
        Prune(0),
        Scale(0, 1),
    ] {
        model.handle(&event);
        model.handle(&Settle);
    }
    let saved = model.repository[0].contents["a"].unwrap();
    let running = model.hosts.iter().find(|host| !host.running.is_empty());
    assert_ne!(running.unwrap().data("a").unwrap().lineage, saved.lineage);
    assert_eq!(model.play(&[]), [""; 0]);
}

#[test]
fn replicas_are_not_pinned_for_a_deleted_volume_of_a_removed_service() {
    let history = [Remove(0), Prune(0), Service(Create(0, THREE)), PowerOff(0)];
    assert_eq!(running_after(false, ONE, &history), [0, 1, 1, 1]);
}

#[test]
fn replicas_may_part_when_their_shared_data_is_lost() {
    let shape = Shape {
        host: Some(0),
        label: PIN_ALL,
        ..ONE
    };
    let history = [PowerOff(1), Scale(0, 2), PowerOff(0), Service(Create(1, THREE))];
    assert_eq!(running_after(false, shape, &history), [0, 0, 1, 1]);
}
