//! Tests which servers of clustered software get backups and standby copies.

use skep_model::*;

use super::script::run_line;
use super::volume_backups::{self, accept, report, tick};
use super::volume_records::record;
use super::world::World;
use crate::volume::backups::policy::Policy;
use crate::volume::replication::policy::groups_on_node;

const ETCD: &str = "service create db --volume data --image etcd:3";
const KAFKA: &str = "service create db --volume data --image apache/kafka";
const MONGO: &str = "service create db --volume data --image mongo --env FLAGS=--replSet=rs0";
const MEMBER: &str = "service create two --volume two --image etcd:3";

fn run(world: &mut World, commands: &[&str]) {
    for command in commands {
        run_line(world, command);
        world.settle();
    }
}

/// Whether the volume `data` on `n1` is backed up, and whether it is replicated.
fn protection(mut world: World, commands: &[&str]) -> [bool; 2] {
    let interval = 60 * SECOND;
    accept(
        &mut world,
        Change::SetReplicationInterval(SetReplicationInterval { interval }),
    );
    run(&mut world, &["node add n1"]);
    run(&mut world, commands);
    let node_id = "n1".into();
    let groups = groups_on_node(&world.state, &node_id);
    let group = groups.iter().find(|group| group.volumes == ["data"]).unwrap();
    let policy = Policy::for_node(&world.state, &node_id);
    let reasons = [
        policy.excluded.get("data"),
        group.settings.as_ref().err().map(|exclusion| &exclusion.reason),
    ];
    for reason in reasons.iter().flatten() {
        assert!(reason.contains("is a cluster"), "{commands:?}: {reason}");
    }
    [policy.group_of("data").is_some(), group.settings.is_ok()]
}

#[test]
fn the_only_server_of_its_software_is_protected() {
    for commands in [
        &[ETCD][..],
        &[KAFKA],
        &[MONGO],
        &[ETCD, "service update db --env A=1 --order start-first"],
        &[ETCD, MEMBER, "service rm two"],
        &[KAFKA, "service create zk --volume zk --image zookeeper"],
        &[
            KAFKA,
            "service create topics --image apache/kafka --restart on-failure",
        ],
        &[MONGO, "service create other --volume other --image mongo"],
        &[ETCD, "service create save --volume saved --image etcd:3 --job 1"],
        &[
            ETCD,
            "service create save --volume saved --image etcd:3 --replicas 0 --restart none --cron 0_3_*_*_*",
        ],
    ] {
        assert_eq!(protection(World::new(), commands), [true; 2], "{commands:?}");
    }
    assert_eq!(protection(World::at_level(1), &[ETCD]), [false; 2]);
}

#[test]
fn several_servers_are_a_cluster() {
    let once = format!("{MEMBER} --restart on-failure");
    for commands in [
        &[ETCD, MEMBER, "service create three --volume three --image etcd:3"][..],
        &[ETCD, "service update db --replicas 3"],
        &[ETCD, &once],
        &[ETCD, MEMBER, "service update two --replicas 0"],
        &[
            ETCD,
            MEMBER,
            "service update two --constraint node.hostname==none",
        ],
        &[
            KAFKA,
            "service create two --volume two --image confluentinc/cp-kafka",
        ],
        &[
            MONGO,
            "service create arbiter --image mongo --env MONGODB_REPLICA_SET_MODE=arbiter",
        ],
    ] {
        assert_eq!(protection(World::new(), commands), [false; 2], "{commands:?}");
    }
    for (label, expected) in [("backup", [true, false]), ("replication", [false, true])] {
        let labelled = format!("{ETCD} --label skep.volume.{label}=true");
        assert_eq!(
            protection(World::new(), &[&labelled, MEMBER]),
            expected,
            "{label}"
        );
    }
}

#[test]
fn a_global_service_has_a_server_on_each_node_that_it_allows() {
    for (constraint, is_backed_up) in [("node.hostname==n1", true), ("node.role==worker", false)] {
        let mut world = World::new();
        let global = format!("{ETCD} --global true --constraint {constraint}");
        run(
            &mut world,
            &["node add n1", "node add n2", &global, "node down n2"],
        );
        let node_id = "n1".into();
        let policy = Policy::for_node(&world.state, &node_id);
        assert_eq!(policy.group_of("data").is_some(), is_backed_up, "{constraint}");
    }
}

#[test]
fn a_backup_is_restored_only_while_the_server_is_alone() {
    for (events, is_restored) in [
        (&[][..], true),
        (
            &["service update db --replicas 0", "service update db --replicas 1"],
            true,
        ),
        (&[MEMBER], false),
    ] {
        let mut world = volume_backups::world();
        run(&mut world, &[ETCD]);
        assert_eq!(tick(&mut world), [(VolumeJobKind::Backup, "data".to_string())]);
        report(&mut world, "j1", VolumeJobPhase::Done);
        run(&mut world, events);
        run(
            &mut world,
            &["node add n2", "node down n1", "node rm n1", "advance 10"],
        );
        let record = record(&world, "data");
        assert_eq!(
            (record.node_id.as_str(), record.restored.is_some()),
            ("n2", is_restored),
            "{events:?}"
        );
    }
}
