//! Tests single cases of the rule for volumes. `volume_model.rs` tests random histories.

use skep_model::*;

use super::script::run_line;
use super::volume_backups::{accept, add_node, create, faults, items, report, tick, with_database};
use super::world::World;
use crate::state::should_run;
use crate::volume::data_choice::{self, Choice};
use crate::volume_data::local_volumes;
use crate::volume_data::records::candidates;
use crate::volume_data::records::verify_on_node::{DiskState, Step, step};

/// `db` has run with `data` and `log` on `n1`, and both are in the backup `b1`. `n2` is empty.
pub fn saved() -> World {
    let mut world = with_database();
    tick(&mut world);
    report(&mut world, "j1", VolumeJobPhase::Done);
    add_node(&mut world, "n2");
    world
}

pub fn record(world: &World, name: &str) -> VolumeRecord {
    data_choice::find(&world.state, name).unwrap().clone()
}

/// The node reports these states, and these markers.
pub fn scan(world: &mut World, node_id: &str, states: &[(&str, VolumeState)], markers: Vec<VolumeMarker>) {
    let status = |(name, state): &(&str, VolumeState)| {
        let VolumeRecord { id, generation, .. } = record(world, name);
        let state = (*state).into();
        VolumeStatus {
            id,
            generation,
            state,
        }
    };
    let report = ReportVolumes {
        node_id: node_id.into(),
        scan: world.state.volume_scans.get(node_id).copied().unwrap_or(0),
        statuses: states.iter().map(status).collect(),
        markers,
        ..ReportVolumes::default()
    };
    accept(world, Change::ReportVolumes(report));
}

/// Lets the task of `db` fail, and returns the error of the next one.
fn restart(world: &mut World) -> String {
    world.report("db.1", TaskState::Failed);
    world.plan();
    error(world)
}

fn error(world: &World) -> String {
    let mut tasks = world.state.tasks.values();
    tasks.find(|task| should_run(task)).unwrap().status.err.clone()
}

fn sources(world: &World, node_id: &str) -> Vec<VolumeSource> {
    items(world, node_id)
        .volumes
        .values()
        .map(VolumeAssignment::source)
        .collect()
}

pub fn choose(world: &mut World, name: &str, choice: Choice) -> Option<Rejection> {
    let change = data_choice::change(&world.state, &record(world, name), choice, "id".to_string());
    world.apply(change.unwrap()).rejection
}

fn remove_node(world: &mut World, id: &str) {
    world.set_state(id, NodeState::Down);
    let id = id.to_string();
    accept(
        world,
        Change::RemoveNode(RemoveNode {
            id: id.into(),
            force: false,
        }),
    );
    world.plan();
}

pub fn both(state: VolumeState) -> [(&'static str, VolumeState); 2] {
    [("data", state), ("log", state)]
}

#[test]
fn missing_volumes_are_restored_on_demand_and_reported() {
    let mut world = saved();
    assert_eq!(sources(&world, "n1"), [VolumeSource::Wait; 2]);
    scan(&mut world, "n1", &both(VolumeState::Missing), Vec::new());
    world.plan();
    assert!(items(&world, "n1").repositories.is_empty());

    assert_eq!(restart(&mut world), "");
    assert_eq!(sources(&world, "n1"), [VolumeSource::Backup; 2]);
    assert_eq!(items(&world, "n1").volumes["data"].backup, "b1");
    assert_eq!(items(&world, "n1").repositories.len(), 1);
    let restored = |name| VolumeMarker {
        is_restored: true,
        ..record(&world, name).marker()
    };
    let markers = vec![restored("data"), restored("log")];
    scan(&mut world, "n1", &both(VolumeState::InPlace), markers);
    assert!(items(&world, "n1").repositories.is_empty());
    assert!(
        faults(&world)
            .concat()
            .contains("volume data on n1 was restored from backup b1")
    );
    assert_eq!(choose(&mut world, "data", Choice::Node("n1".to_string())), None);
    assert_eq!(faults(&world), [""; 0]);
}

#[test]
fn one_of_two_volumes_is_not_restored_alone() {
    let mut world = saved();
    let states = [("data", VolumeState::Missing), ("log", VolumeState::InPlace)];
    scan(&mut world, "n1", &states, Vec::new());
    assert_eq!(
        restart(&mut world),
        "volume data is missing on n1, and its backup is from another time than log. Choices: use one of: \
         backup (b1, from 1970-01-01 00:16 UTC); node:n1 (keeps log, and starts with data empty); \
         empty (no data in data and log). See how to choose: skep volume choose data"
    );
    assert_eq!(faults(&world).len(), 1);
    world.now += 2 * 24 * 3600 * SECOND;
    assert!(
        tick(&mut world)
            .iter()
            .all(|(kind, _)| *kind != VolumeJobKind::Backup)
    );

    let backup = record(&world, "data").backup.unwrap();
    let names = vec!["data".to_string(), "log".to_string()];
    assert_eq!(choose(&mut world, "data", Choice::Backup(backup, names)), None);
    assert_eq!(sources(&world, "n1"), [VolumeSource::Backup; 2]);
}

#[test]
fn the_choice_that_keeps_an_intact_volume_comes_before_empty() {
    // After a migration, the intact volume has no marker yet.
    for intact in [VolumeState::InPlace, VolumeState::Unmarked] {
        let mut world = with_database();
        scan(
            &mut world,
            "n1",
            &[("data", intact), ("log", VolumeState::Absent)],
            Vec::new(),
        );
        let all = candidates::list_with_unrecorded(&world.state, &record(&world, "log"));
        let listed = Vec::from_iter(all.iter().map(|candidate| candidate.describe(None)));
        let expected = [
            "node:n1 (keeps data, and starts with what is in log now, which may be older files or none)",
            "empty (no data in log and data)",
        ];
        assert_eq!(listed, expected);
        assert!(restart(&mut world).contains(expected[0]));
        assert_eq!(choose(&mut world, "log", Choice::Node("n1".to_string())), None);
        world.plan();
        assert_eq!(error(&world), "");
        assert!(!sources(&world, "n1").contains(&VolumeSource::Empty));
    }
}

#[test]
fn choosing_data_is_refused_while_task_runs() {
    let refused = choose(&mut saved(), "data", Choice::Empty).unwrap();
    assert!(
        refused.message.contains("service db runs on these volumes"),
        "{refused:?}"
    );
}

#[test]
fn choosing_empty_does_not_replace_an_empty_directory() {
    let item = VolumeAssignment {
        source: VolumeSource::Empty.into(),
        ..VolumeAssignment::default()
    };
    let disk = DiskState {
        exists: true,
        ..DiskState::default()
    };
    assert_eq!(step(&item, &disk), Step::Mark);
}

#[test]
fn a_forgotten_volume_starts_empty() {
    let mut world = saved();
    for volume in ["data", "log"].map(str::to_string) {
        let node_id = "n1".to_string();
        accept(
            &mut world,
            Change::ForgetVolume(ForgetVolume {
                volume,
                node_id: node_id.into(),
            }),
        );
    }
    assert_eq!(restart(&mut world), "");
    assert_eq!(sources(&world, "n1"), [VolumeSource::Adopt; 2]);
}

#[test]
fn a_clone_of_the_host_does_not_replace_the_backup() {
    let mut world = saved();
    let markers = ["data", "log"].map(|name| record(&world, name).marker());
    scan(&mut world, "n2", &[], markers.to_vec());
    world.now += 3600 * SECOND;
    remove_node(&mut world, "n1");
    assert_eq!(sources(&world, "n2"), [VolumeSource::Backup; 2]);
}

#[test]
fn a_worker_cannot_claim_a_newer_generation() {
    let mut world = saved();
    let mut marker = record(&world, "data").marker();
    marker.generation += 1000;
    scan(&mut world, "n2", &[], vec![marker]);
    assert_eq!(
        (restart(&mut world), record(&world, "data").node_id),
        (String::new(), "n1".into())
    );
}

#[test]
fn a_restore_does_not_replace_another_volume_of_that_name() {
    let mut world = saved();
    create(&mut world, "other", &["data"], |spec| {
        spec.task.placement.get_or_insert_default().constraints = vec!["node.hostname==n2".to_string()];
    });
    world.settle();
    let other = local_volumes::record(&world.state, &"n2".into(), "data")
        .unwrap()
        .clone();
    remove_node(&mut world, "n1");
    assert_eq!(
        local_volumes::record(&world.state, &"n2".into(), "data"),
        Some(&other)
    );
    assert!(
        faults(&world)
            .concat()
            .contains("each node has another volume of that name")
    );
    add_node(&mut world, "n3");
    world.plan();
    assert_eq!(sources(&world, "n3"), [VolumeSource::Backup; 2]);
}

#[test]
fn the_advice_names_a_global_tool_that_prevents_a_restore() {
    for remedy in [
        "service update tool --unmount data --read data",
        "service rm tool",
    ] {
        let mut world = saved();
        run_line(&mut world, "service create tool --global --volume data");
        world.settle();
        remove_node(&mut world, "n1");
        let error = String::from_iter(world.state.tasks.values().map(|task| task.status.err.as_str()));
        assert!(
            error.contains("the global service tool can write to data"),
            "{error}"
        );
        assert_eq!(run_line(&mut world, remedy), "");
        world.settle();
        assert_eq!(sources(&world, "n2"), [VolumeSource::Backup; 2], "{remedy}");
    }
}

#[test]
fn a_new_swarm_takes_over_the_volumes_of_a_lost_one() {
    let old = saved();
    let volumes = ["data", "log"].map(|name| record(&old, name)).to_vec();
    for has_survivor in [false, true] {
        let mut world = super::volume_backups::world();
        add_node(&mut world, "n2");
        let volumes = volumes.clone();
        let markers = volumes
            .iter()
            .filter(|_| has_survivor)
            .map(VolumeRecord::marker)
            .collect();
        accept(&mut world, Change::ImportVolumes(ImportVolumes { volumes }));
        create(&mut world, "db", &["data", "log"], |_| ());
        world.plan();
        assert!(error(&world).contains("has not reported"), "{}", error(&world));
        scan(&mut world, "m1", &[], Vec::new());
        scan(&mut world, "n1", &[], Vec::new());
        scan(&mut world, "n2", &[], markers);
        world.plan();
        match has_survivor {
            true => assert_eq!(world.task("db.1").unwrap().node_id, "n2"),
            false => assert_eq!(sources(&world, "n1"), [VolumeSource::Backup; 2]),
        }
    }
}

#[test]
fn a_node_uses_only_data_with_the_expected_marker() {
    let marker = |id: &str, generation, version| VolumeMarker {
        id: id.into(),
        generation,
        version,
        ..VolumeMarker::default()
    };
    let with = |marker| DiskState {
        exists: true,
        has_data: true,
        marker,
        ..DiskState::default()
    };
    let disks = [
        DiskState::default(),
        with(None),
        with(Some(marker("other", 9, 9))),
        with(Some(marker("id", 5, 2))),
        // A disk that was rolled back, an old generation, the lost generation, and a newer one.
        with(Some(marker("id", 5, 1))),
        with(Some(marker("id", 3, 2))),
        with(Some(marker("id", 4, 2))),
        with(Some(marker("id", 6, 2))),
    ];
    let steps = |source: VolumeSource| {
        let item = VolumeAssignment {
            expected: marker("id", 5, 2),
            source: source.into(),
            resumes: 4,
            ..VolumeAssignment::default()
        };
        let word = |disk| match step(&item, disk) {
            Step::Wait(_) => "Wait".to_string(),
            step => format!("{step:?}"),
        };
        Vec::from_iter(disks.iter().map(word)).join(" ")
    };
    assert_eq!(
        steps(VolumeSource::Wait),
        "Wait Wait Wait Use Wait Wait Mark Wait"
    );
    assert_eq!(
        steps(VolumeSource::Adopt),
        "Create Mark Mark Use Wait Wait Mark Wait"
    );
    assert_eq!(
        steps(VolumeSource::Existing),
        "Wait Mark Mark Use Mark Mark Mark Wait"
    );
    assert_eq!(
        steps(VolumeSource::Empty),
        "Reset Reset Reset Use Reset Reset Mark Wait"
    );
    assert_eq!(
        steps(VolumeSource::Backup),
        "Restore Restore Restore Use Restore Restore Mark Wait"
    );
}

#[test]
fn an_empty_directory_is_missing_unless_it_was_empty_before() {
    let item = VolumeAssignment {
        is_established: true,
        state: VolumeState::InPlace.into(),
        ..VolumeAssignment::default()
    };
    // A migrated volume has no marker, and a copied one has that of another directory.
    for (marker, expected) in [(None, Step::Mark), (Some(item.expected.clone()), Step::Use)] {
        let mut disk = DiskState {
            exists: true,
            is_other_dir: marker.is_some(),
            marker,
            ..DiskState::default()
        };
        assert!(matches!(step(&item, &disk), Step::Wait(_)));
        disk.was_empty = true;
        assert_eq!(step(&item, &disk), expected);
    }
}
