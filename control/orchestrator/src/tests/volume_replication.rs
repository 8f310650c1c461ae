//! Tests which standbys exist, when a standby may be removed, and how a failover moves the tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_model::*;

use super::volume_backups::{accept, add_node, create};
use super::volume_readers::{add_reader, running};
use super::world::World;
use crate::assign::assign;
use crate::conditions::{Evidence, evaluate, issues};
use crate::snapshot;
use crate::state::should_run;
use crate::volume::replication::{failover, plan, policy};
use crate::volume_data::replication_labels as labels;

const MINUTE: Nanos = 60 * SECOND;

/// `db` runs on n1, and n2 has a complete copy of its two volumes.
pub fn world(change: impl FnOnce(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    add_node(&mut world, "n1");
    create(&mut world, "db", &["data", "log"], change);
    world.settle();
    for id in ["n2", "n3"] {
        add_node(&mut world, id);
        Arc::make_mut(world.state.nodes.get_mut(id).unwrap()).address = "192.0.2.1".to_string();
    }
    set_interval(&mut world, MINUTE);
    copy_all(&mut world);
    world
}

fn set_interval(world: &mut World, every: Nanos) {
    accept(
        world,
        Change::SetReplicationInterval(SetReplicationInterval { interval: every }),
    );
    lead(world);
}

/// Applies the leader's decisions until it has no more.
fn lead(world: &mut World) {
    for _ in 0..5 {
        let mut number = world.state.index * 100;
        let mut new_id = || {
            number += 1;
            format!("id{number}")
        };
        match plan::plan(&world.state, world.now, &mut new_id) {
            Some(planned) => accept(world, Change::PlanReplication(planned)),
            None => return,
        }
    }
    panic!("the leader does not come to rest");
}

/// Each standby node that is up reports a new recovery point.
fn copy_all(world: &mut World) {
    for copy in world.state.volume_replications.clone().values() {
        let status = ReplicationStatus {
            port: Some(7947),
            times: Some(RecoveryTimes {
                newest_at: world.now,
                changed_at: world.now,
                oldest_at: copy.created_at,
            }),
            ..ReplicationStatus::default()
        };
        if world.state.may_run(&copy.to) {
            accept(
                world,
                Change::ReportReplication(ReportReplication {
                    id: copy.id.clone(),
                    node_id: copy.to.clone(),
                    status,
                }),
            );
        }
    }
    lead(world);
}

fn copies(world: &World) -> Vec<String> {
    let copies = world.state.volume_replications.values();
    copies
        .map(|copy| format!("{} {}>{}", copy.volumes.join(","), copy.from, copy.to))
        .collect()
}

fn faults(world: &World) -> String {
    let evidence = Evidence {
        now: world.now / SECOND,
        ..Evidence::default()
    };
    let found = issues(&evaluate(&world.state, &evidence))
        .into_iter()
        .filter(|fault| fault.finding.id.as_str().starts_with("volume-"));
    found.map(|fault| format!("{:?}\n", fault.finding)).collect()
}

pub fn fail_over(world: &mut World) {
    let of = failover::propose(&world.state, &"n1".into(), &["data".to_string()]).unwrap();
    accept(
        world,
        Change::StartMoves(StartMoves {
            moves: vec![VolumeMove { id: "m".into(), ..of }],
        }),
    );
}

fn report_move(world: &mut World, node_id: &str, status: MoveStatus) {
    let id = world.state.volume_moves.keys().next().unwrap().clone();
    accept(
        world,
        Change::ReportMove(ReportMove {
            id,
            node_id: node_id.into(),
            status,
        }),
    );
    world.settle();
}

fn task_node(world: &World) -> &str {
    &world
        .state
        .tasks
        .values()
        .find(|task| should_run(task))
        .unwrap()
        .node_id
}

fn update(world: &mut World, change: impl FnOnce(&mut ServiceSpec)) {
    let service = &world.state.services["db"];
    let mut spec = service.spec.clone();
    change(&mut spec);
    let update = UpdateService {
        id: "db".into(),
        version: service.meta.version,
        spec,
        rollback: false,
    };
    accept(world, Change::UpdateService(update));
    world.settle();
    lead(world);
}

fn label(name: &'static str, value: &'static str) -> impl FnOnce(&mut ServiceSpec) {
    move |spec| drop(spec.labels.insert(name.into(), value.into()))
}

#[test]
fn linked_volumes_share_one_replication_assigned_to_two_nodes() {
    let world = world(|_| ());
    assert_eq!(
        (copies(&world), faults(&world)),
        (vec!["data,log n1>n2".to_string()], String::new())
    );
    let reported = ["n1", "n2", "n3"].map(|id| {
        assign(&world.state, &id.into(), &BTreeSet::new())
            .replications
            .len()
    });
    assert_eq!(reported, [1, 1, 0]);
    assert_eq!(
        snapshot::decode(&snapshot::encode(&world.state)).unwrap(),
        world.state
    );
}

#[test]
fn caches_and_labelled_services_are_excluded() {
    let reason = |world: World| {
        assert_eq!(copies(&world), Vec::<String>::new());
        policy::groups_on_node(&world.state, &"n1".into())[0].no_standby_reason()
    };
    assert!(reason(world(label(labels::REPLICATION, "false"))).contains("skep.volume.replication=false"));
    assert!(reason(world(label("skep.volume.affinity", "false"))).contains("affinity=false"));
}

#[test]
fn standby_outlives_service_by_a_day_and_source_indefinitely() {
    let mut world = world(|_| ());
    accept(
        &mut world,
        Change::RemoveService(RemoveService { id: "db".into() }),
    );
    world.settle();
    lead(&mut world);
    world.now += 23 * 60 * MINUTE;
    lead(&mut world);
    world.set_state("n1", NodeState::Down);
    world.now += 1000 * 60 * MINUTE;
    lead(&mut world);
    assert_eq!(copies(&world).len(), 1);
    world.set_state("n1", NodeState::Ready);
    lead(&mut world);
    assert_eq!(copies(&world).len(), 0);
}

#[test]
fn disabling_removes_standby_unless_source_is_down() {
    let mut world = world(|_| ());
    world.set_state("n1", NodeState::Down);
    (0..2).for_each(|_| set_interval(&mut world, 0));
    assert_eq!(copies(&world).len(), 1);
    world.set_state("n1", NodeState::Ready);
    lead(&mut world);
    assert_eq!(copies(&world).len(), 0);
}

#[test]
fn absent_standby_is_kept_until_replacement_is_complete() {
    let mut world = world(|_| ());
    world.set_state("n2", NodeState::Down);
    world.now += 6 * MINUTE;
    lead(&mut world);
    assert!(
        faults(&world).contains("is 6 min old: n2 is down"),
        "{}",
        faults(&world)
    );
    assert_eq!(copies(&world), ["data,log n1>n2"]);
    world.now += 5 * MINUTE;
    lead(&mut world);
    assert_eq!(copies(&world).len(), 2);
    copy_all(&mut world);
    assert_eq!(
        (copies(&world), faults(&world)),
        (vec!["data,log n1>n3".to_string()], String::new())
    );
}

#[test]
fn recovery_points_survive_restart_and_are_bounded() {
    let mut world = world(|_| ());
    for _ in 0..1600 {
        world.now += 10 * SECOND;
        copy_all(&mut world);
    }
    let before = world.state.volume_replications.values().next().unwrap().clone();
    let report = ReportReplication {
        id: before.id.clone(),
        node_id: "n2".into(),
        ..ReportReplication::default()
    };
    accept(&mut world, Change::ReportReplication(report));
    assert_eq!(world.state.volume_replications[&before.id], before);
    let ends = (
        before.recovery_points[0],
        before.recovery_points[1499],
        before.recovery_points.len(),
        before.actual_interval,
    );
    let newest_at = before.newest_at().unwrap();
    assert_eq!(ends, (before.created_at, newest_at, 1500, 10 * SECOND));
}

#[test]
fn failover_starts_task_on_standby_and_reports_retained_data() {
    let mut world = world(|_| ());
    assert!(
        failover::propose(&world.state, &"n1".into(), &["data".into()])
            .unwrap_err()
            .message
            .contains("not down")
    );
    world.set_state("n1", NodeState::Down);
    world.settle();
    lead(&mut world);
    assert!(
        faults(&world).contains("skep volume failover --from n1"),
        "{}",
        faults(&world)
    );
    let first = issues(&evaluate(&world.state, &Evidence::default()))
        .remove(0)
        .finding;
    let first = format!("{first:?}");
    assert!(
        first.contains(" is on n1, which is down") && first.contains("failover --from n1"),
        "{first}"
    );
    let removal = Change::RemoveNode(RemoveNode {
        id: "n1".into(),
        force: true,
    });
    assert!(
        world
            .apply(removal)
            .rejection
            .unwrap()
            .message
            .contains("skep volume failover")
    );

    fail_over(&mut world);
    world.settle();
    assert_eq!(task_node(&world), "", "the copy is not unpacked yet");
    assert!(
        assign(&world.state, &"n2".into(), &BTreeSet::new())
            .replications
            .values()
            .all(|copy| copy.is_paused)
    );
    report_move(
        &mut world,
        "n2",
        MoveStatus {
            is_complete: true,
            ..MoveStatus::default()
        },
    );
    lead(&mut world);
    assert_eq!(
        (task_node(&world), copies(&world)),
        ("n2", vec!["data,log n2>n3".to_string()])
    );

    world.set_state("n1", NodeState::Ready);
    report_move(
        &mut world,
        "n1",
        MoveStatus {
            is_done: true,
            retained: vec!["data.newer".into()],
            ..MoveStatus::default()
        },
    );
    assert!(
        faults(&world).contains("n1 has kept data.newer"),
        "{}",
        faults(&world)
    );
    accept(
        &mut world,
        Change::ForgetVolume(ForgetVolume {
            node_id: NodeId::new(),
            volume: "data.newer".into(),
        }),
    );
    assert_eq!((faults(&world).as_str(), task_node(&world)), ("", "n2"));
}

#[test]
fn failover_aborts_if_source_returns_before_decision() {
    let mut world = world(|_| ());
    world.set_state("n1", NodeState::Down);
    world.settle();
    fail_over(&mut world);
    world.set_state("n1", NodeState::Ready);
    world.settle();
    lead(&mut world);
    assert!(world.state.volume_moves["m"].error.contains("n1 is back"));
    assert_eq!((task_node(&world), copies(&world).len()), ("n1", 1));
}

#[test]
fn a_failover_stops_the_reader_on_the_standby_node_first() {
    let mut world = world(|_| ());
    add_reader(&mut world, &[("global", "")]);
    lead(&mut world);
    world.set_state("n1", NodeState::Down);
    world.settle();
    fail_over(&mut world);
    let may_unpack = |world: &World| {
        !assign(&world.state, &"n2".into(), &BTreeSet::new())
            .moves
            .is_empty()
    };
    assert!(!may_unpack(&world));
    world.settle();
    assert!(may_unpack(&world) && running(&world, "reader", "n2").is_empty());
    let status = MoveStatus {
        is_complete: true,
        ..MoveStatus::default()
    };
    report_move(&mut world, "n2", status);
    assert_eq!(
        ["db", "reader"].map(|name| running(&world, name, "n2").len()),
        [1, 1]
    );
}

#[test]
fn pinned_service_replicates_but_does_not_fail_over() {
    let mut world = world(|spec| {
        spec.task.placement.get_or_insert_default().constraints = vec!["node.hostname==n1".into()]
    });
    world.set_state("n1", NodeState::Down);
    world.settle();
    assert!(
        faults(&world).contains("skep.volume.ignore-constraints=true"),
        "{}",
        faults(&world)
    );
}

#[test]
fn failover_needs_both_witness_votes_and_keeps_revoked_lease() {
    let mut world = world(label(labels::FAILOVER, "5m"));
    let id = world.state.volume_leases.keys().next().unwrap().clone();
    let report = |world: &mut World, node_id: &str, epoch| {
        accept(
            world,
            Change::ReportLease(ReportLease {
                id: id.clone(),
                node_id: node_id.into(),
                epoch,
                ..ReportLease::default()
            }),
        );
        lead(world);
        world.state.volume_moves.len()
    };
    report(&mut world, "n1", 1);
    report(&mut world, "n2", 1);
    assert_eq!(
        world.state.volume_leases[&id].terms.epoch, 2,
        "a vote against a ready node ends the epoch"
    );
    report(&mut world, "n1", 2);
    world.set_state("n1", NodeState::Down);
    world.settle();
    let started = [("n2", 1), ("n3", 2), ("n3", 2), ("n2", 2)]
        .map(|(node_id, epoch)| report(&mut world, node_id, epoch));
    assert_eq!(started, [0, 0, 0, 1]);

    report_move(
        &mut world,
        "n2",
        MoveStatus {
            is_complete: true,
            ..MoveStatus::default()
        },
    );
    world.set_state("n1", NodeState::Ready);
    lead(&mut world);
    assert!(assign(&world.state, &"n1".into(), &BTreeSet::new()).leases[&id].is_lost);
    report_move(
        &mut world,
        "n1",
        MoveStatus {
            is_done: true,
            ..MoveStatus::default()
        },
    );
    lead(&mut world);
    assert!(!world.state.volume_leases.contains_key(&id));
}

#[test]
fn stale_standby_does_not_displace_new_one() {
    let mut world = world(|_| ());
    world.set_state("n2", NodeState::Down);
    world.now += 60 * MINUTE;
    lead(&mut world);
    world.set_state("n2", NodeState::Ready);
    let new = world
        .state
        .volume_replications
        .values()
        .find(|copy| copy.to == "n3")
        .unwrap()
        .id
        .clone();
    let status = ReplicationStatus {
        port: Some(1),
        times: Some(RecoveryTimes {
            newest_at: world.now,
            ..RecoveryTimes::default()
        }),
        ..ReplicationStatus::default()
    };
    accept(
        &mut world,
        Change::ReportReplication(ReportReplication {
            id: new,
            node_id: "n3".into(),
            status,
        }),
    );
    lead(&mut world);
    assert_eq!(copies(&world), ["data,log n1>n3"]);
}

#[test]
fn stale_standby_needs_manual_failover() {
    for (silence, is_automatic) in [(5 * MINUTE, false), (59 * MINUTE, true)] {
        let mut world = world(label(labels::FAILOVER, "5m"));
        let id = world.state.volume_leases.keys().next().unwrap().clone();
        world.set_state("n1", NodeState::Down);
        world.settle();
        world.now += 60 * MINUTE;
        for node_id in ["n1", "n2", "n3"].map(String::from) {
            accept(
                &mut world,
                Change::ReportLease(ReportLease {
                    id: id.clone(),
                    node_id: node_id.into(),
                    epoch: 1,
                    silence,
                    is_expiring: false,
                }),
            );
        }
        lead(&mut world);
        assert_eq!(world.state.volume_moves.len(), usize::from(is_automatic));
        assert_eq!(
            faults(&world).contains("too old for automatic failover"),
            !is_automatic
        );
    }
}

#[test]
fn workers_can_renew_lease_and_witness_keys_are_distinct() {
    let mut world = world(label(labels::FAILOVER, "5m"));
    let witnesses = |world: &World| {
        world
            .state
            .volume_leases
            .values()
            .next()
            .unwrap()
            .witnesses
            .join(",")
    };
    for (id, raft_id) in [("n3", 3), ("n4", 4), ("n5", 5), ("n6", 0)] {
        if id != "n3" {
            add_node(&mut world, id);
        }
        let node = Arc::make_mut(world.state.nodes.get_mut(id).unwrap());
        (node.raft_id, node.address) = (raft_id, "192.0.2.1".to_string());
        lead(&mut world);
        assert_eq!(
            witnesses(&world),
            if id == "n6" { "n2,n3,n4,n6" } else { "n2,n3" }
        );
    }
    let key = |id: &NodeId| {
        assign(&world.state, id, &BTreeSet::new())
            .leases
            .into_values()
            .next()
            .unwrap()
            .terms
            .key
    };
    assert_eq!(
        BTreeSet::from(["n1", "n2", "n3"].map(|id| key(&id.into()))).len(),
        3
    );
}

#[test]
fn a_dead_source_is_not_removed_while_its_standby_reboots() {
    let mut world = world(|_| ());
    world.set_state("n1", NodeState::Down);
    world.set_state("n2", NodeState::Down);
    world.settle();
    lead(&mut world);
    let removal = Change::RemoveNode(RemoveNode {
        id: "n1".into(),
        force: true,
    });
    let error = world.apply(removal.clone()).rejection.unwrap().message;
    assert!(
        error.contains("Start n2") && error.contains("replication=false"),
        "{error}"
    );
    update(&mut world, label(labels::REPLICATION, "false"));
    accept(&mut world, removal);
}

#[test]
fn label_requested_standby_outlives_service_by_a_day() {
    let mut world = world(label(labels::REPLICATION, "true"));
    set_interval(&mut world, 0);
    accept(
        &mut world,
        Change::RemoveService(RemoveService { id: "db".into() }),
    );
    // The leader checks while the task is still running.
    lead(&mut world);
    world.settle();
    world.now += 23 * 60 * MINUTE;
    lead(&mut world);
    assert_eq!(copies(&world).len(), 1);
    world.now += 2 * 60 * MINUTE;
    lead(&mut world);
    assert_eq!(copies(&world).len(), 0);
}

#[test]
fn history_is_kept_for_a_day_after_volume_is_added() {
    let mut world = world(|_| ());
    update(&mut world, |spec| {
        let mounts = &mut spec.task.container.mounts;
        mounts.push(Mount {
            source: "new".into(),
            target: "/new".into(),
            ..mounts[0].clone()
        });
    });
    copy_all(&mut world);
    let sorted = |world: &World| Vec::from_iter(BTreeSet::from_iter(copies(world)));
    assert_eq!(sorted(&world), ["data,log n1>n2", "data,log,new n1>n3"]);
    world.now += 25 * 60 * MINUTE;
    copy_all(&mut world);
    assert_eq!(sorted(&world), ["data,log,new n1>n3"]);
}

#[test]
fn recovery_point_with_future_timestamp_ages_normally() {
    let mut world = world(|_| ());
    let id = world.state.volume_replications.keys().next().unwrap().clone();
    let status = ReplicationStatus {
        port: Some(1),
        times: Some(RecoveryTimes {
            newest_at: i64::MAX,
            ..RecoveryTimes::default()
        }),
        ..ReplicationStatus::default()
    };
    accept(
        &mut world,
        Change::ReportReplication(ReportReplication {
            id,
            node_id: "n2".into(),
            status,
        }),
    );
    world.now += 6 * MINUTE;
    assert!(faults(&world).contains("is 6 min old"), "{}", faults(&world));
}

#[test]
fn data_goes_only_to_allowed_nodes() {
    let mut world = world(label(labels::NODES, "node.hostname!=n2"));
    assert_eq!(copies(&world), ["data,log n1>n3"]);
    let is_paused = |world: &World| {
        let items = assign(&world.state, &"n1".into(), &BTreeSet::new());
        Vec::from_iter(items.replications.values().map(|copy| copy.is_paused))
    };

    update(
        &mut world,
        label(labels::NODES, "node.role==worker,node.hostname==n4"),
    );
    assert_eq!(is_paused(&world), [true]);
    assert!(
        faults(&world).contains("allows no other ready node"),
        "{}",
        faults(&world)
    );

    update(&mut world, label(labels::NODES, "all"));
    assert_eq!(is_paused(&world), [false]);

    update(&mut world, label(labels::NODES, "node.hostname==n2"));
    world.now += 25 * 60 * MINUTE;
    copy_all(&mut world);
    assert_eq!(copies(&world), ["data,log n1>n2"]);
}
