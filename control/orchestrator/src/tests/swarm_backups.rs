//! Tests the status of the swarm's own backup, what counts as a change, and a restore after the loss of nodes.

use skep_model::recovery_requests::Losses;
use skep_model::*;

use super::volume_backups::{accept, add_node, create, report, tick, with_database, world};
use super::volume_records::scan;
use super::world::{World, node};
use crate::backup_file::{Backup, KEY_SECRET};
use crate::conditions::{Evidence, evaluate, issues};
use crate::restored_state::{Host, give_up, has_no_node, take_over};
use crate::swarm_backup::{Status, fingerprint};

/// Confirms the backup key, and records an upload.
pub fn record_swarm_backup(world: &mut World, error: &str) {
    if !world.state.secrets.contains_key("key") {
        let create = CreateSecretOrConfig {
            kind: SecretOrConfigKind::Secret.into(),
            id: "key".into(),
            spec: SecretOrConfigSpec {
                name: KEY_SECRET.to_string(),
                data: "key".into(),
                ..SecretOrConfigSpec::default()
            },
        };
        accept(world, Change::CreateSecretOrConfig(create));
    }
    let status = Status {
        confirmed_at: 0,
        saved_at: world.now,
        error: error.to_string(),
    };
    accept(world, status.store(&world.state).unwrap());
}

#[test]
fn the_status_asks_for_the_key_and_watches_the_age() {
    let mut world = world();
    let findings = |world: &World, hours: i64| {
        let evidence = Evidence {
            now: world.now / SECOND + hours * 3600,
            ..Evidence::default()
        };
        let ids = issues(&evaluate(&world.state, &evidence))
            .into_iter()
            .map(|issue| issue.finding.id.to_string());
        Vec::from_iter(ids.filter(|id| id.starts_with("swarm-backup")))
    };
    assert_eq!(findings(&world, 0), ["swarm-backup-key"]);
    record_swarm_backup(&mut world, "");
    assert_eq!(findings(&world, 29), [""; 0]);
    assert_eq!(findings(&world, 31), ["swarm-backup"]);
    record_swarm_backup(&mut world, "no room");
    assert_eq!(findings(&world, 0), ["swarm-backup"]);
}

#[test]
fn a_restart_or_an_upload_is_no_change() {
    let mut world = with_database();
    record_swarm_backup(&mut world, "");
    let before = fingerprint(&world.state);
    world.report("db.1", TaskState::Failed);
    world.now += 60 * SECOND;
    world.settle();
    record_swarm_backup(&mut world, "");
    assert_eq!(fingerprint(&world.state), before);
    create(&mut world, "web", &[], |_| ());
    assert_ne!(fingerprint(&world.state), before);
}

/// Restores the swarm as the node `manager`, which then reports an empty disk.
fn restore(world: &mut World, manager: &str, losses: &Losses) {
    take_over_after(world, manager, 0);
    give_up(&mut world.state, &manager.into(), losses, world.now).unwrap();
    world.set_state(manager, NodeState::Ready);
    scan(world, manager, &[], Vec::new());
    world.now += 60 * SECOND;
    world.plan();
}

fn take_over_after(world: &mut World, manager: &str, age: Nanos) {
    let backup = Backup {
        created_at: world.now - age,
        node_id: manager.into(),
        state: world.state.clone(),
    };
    let host = Host {
        address: "192.0.2.9".into(),
        data_path_address: "192.0.2.9".into(),
        manager_address: "192.0.2.9:2377".into(),
        description: node(manager).description.unwrap(),
        max_level: feature_level::LATEST,
    };
    world.state = take_over(backup, &host, vec![1; 32], vec![2; 32], world.now).unwrap();
}

fn losses(world: &World, nodes: &[&str], generation: impl Fn(u64) -> u64) -> Losses {
    let newest = world.state.volumes.values().map(|record| {
        let backup = BackupRef {
            id: "newest".to_string(),
            at: world.now,
            generation: generation(record.generation),
        };
        (record.id.clone(), backup)
    });
    Losses {
        nodes: nodes.iter().map(|id| (*id).into()).collect(),
        backups: newest.collect(),
        repository: None,
    }
}

/// The backups that the node is told to restore.
fn restored(world: &World, node_id: &str) -> Vec<String> {
    let volumes = crate::assign::assign(&world.state, &node_id.into(), &Default::default())
        .volumes
        .into_values();
    let restored = volumes.filter(|volume| volume.source() == VolumeSource::Backup);
    restored.map(|volume| volume.backup).collect()
}

fn saved() -> World {
    let mut world = with_database();
    tick(&mut world);
    report(&mut world, "j1", VolumeJobPhase::Done);
    add_node(&mut world, "n2");
    world
}

#[test]
fn the_volumes_of_lost_nodes_get_their_newest_backups() {
    // The volumes are on `n1`, which is once the replaced manager, and once another node.
    for manager in ["n1", "n2"] {
        for (change, expected) in [(0, "newest"), (5, "newest"), (-1, "b1")] {
            let mut world = saved();
            let losses = losses(&world, &["m1", "n1", "n2"], |old| {
                old.saturating_add_signed(change)
            });
            restore(&mut world, manager, &losses);
            assert_eq!(Vec::from_iter(world.state.nodes.keys()), [manager]);
            assert!(!world.state.removed_nodes.contains(&manager.into()));
            assert_eq!(restored(&world, manager), [expected; 2], "{manager} {change}");
        }
    }
}

#[test]
fn a_volume_that_waits_after_one_restore_gets_its_newest_backup_in_the_next() {
    let mut world = saved();
    let mut first = losses(&world, &["m1", "n1", "n2"], |generation| generation);
    first.backups.clear();
    take_over_after(&mut world, "n1", 0);
    give_up(&mut world.state, &"n1".into(), &first, world.now).unwrap();
    assert!(
        world
            .state
            .volumes
            .values()
            .all(|one| has_no_node(&world.state, one))
    );
    let second = losses(&world, &["n1"], |generation| generation + 5);
    restore(&mut world, "n1", &second);
    assert_eq!(restored(&world, "n1"), ["newest"; 2]);
}

#[test]
fn a_later_restore_of_a_backup_has_higher_indexes() {
    let indexes = [-SECOND, 0, 60 * SECOND, 3600 * SECOND].map(|age| {
        let mut world = saved();
        take_over_after(&mut world, "n2", age);
        world.state.index - saved().state.index
    });
    assert_eq!(
        indexes,
        [1_000_000_000, 1_000_000_000, 1_000_060_000, 1_003_600_000]
    );
}

#[test]
fn no_task_starts_while_a_survivor_may_have_newer_data_or_without_a_backup() {
    let mut survivor = saved();
    let some = losses(&survivor, &["m1", "n2"], |generation| generation);
    restore(&mut survivor, "n2", &some);

    let mut unsaved = with_database();
    add_node(&mut unsaved, "n2");
    let mut all = losses(&unsaved, &["m1", "n1", "n2"], |generation| generation);
    all.backups.clear();
    restore(&mut unsaved, "n2", &all);
    for world in [survivor, unsaved] {
        assert_eq!(world.state.volumes.len(), 2);
        assert!(world.state.tasks.values().all(|task| task.node_id != "n2"));
    }
}

#[test]
fn no_backup_replaces_a_volume_whose_standby_survives() {
    for manager in ["m1", "n1"] {
        let mut world = super::volume_replication::world(|_| ());
        let standby = world
            .state
            .volume_replications
            .values()
            .next()
            .unwrap()
            .to
            .clone();
        // The backups are newer than the recorded time of the standby.
        world.now += 3600 * SECOND;
        world.state.backup_repository = super::volume_backups::world().state.backup_repository;
        let losses = losses(&world, &["n1"], |generation| generation);
        restore(&mut world, manager, &losses);
        assert!(world.state.nodes.contains_key("n1") && world.state.nodes.contains_key(&standby));
        let is_kept = |record: &VolumeRecord| record.node_id == "n1" && record.has_unrecorded_backups;
        assert_eq!(
            world
                .state
                .volumes
                .values()
                .filter(|record| is_kept(record))
                .count(),
            2
        );
    }
}
