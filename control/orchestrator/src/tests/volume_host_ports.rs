//! Tests the rename of a service whose host port keeps the new service off the node with the data.

use super::script::run_line;
use super::volume_findings::{confirm, findings};
use super::volume_sharing::nodes_after;
use super::world::World;

const DB: &str = "service create db --volume data --delay 0 --publish 5432:5432/host";
const RENAMED: &str = "advance 61 & service create new --volume data --program db --publish 5432:5432/host";

/// Runs the commands on two nodes, and settles after each.
fn world_after(mut world: World, commands: &[&str]) -> World {
    for command in ["node add n1 & node add n2"].iter().chain(commands) {
        command
            .split('&')
            .for_each(|line| drop(run_line(&mut world, line)));
        world.settle();
    }
    world
}

#[test]
fn a_renamed_service_waits_and_then_starts_on_the_data() {
    assert_eq!(nodes_after("new", &[DB, RENAMED]), "-");
    let waiting = findings(&world_after(World::new(), &[DB, RENAMED]));
    assert!(waiting.contains("service new is a duplicate of it"), "{waiting}");
    for event in ["task db.1 failed", "node down n1", "node drain n1"] {
        assert_eq!(nodes_after("new", &[DB, RENAMED, event]), "-", "{event}");
    }
    let once = format!("{DB} --restart none");
    for end in [
        "service rm db",
        "service update db --replicas 0",
        "task db.1 complete",
    ] {
        for commands in [[&once, RENAMED, end], [&once, end, RENAMED]] {
            assert_eq!(nodes_after("new", &commands), "n1", "{commands:?}");
            assert_eq!(
                findings(&world_after(World::new(), &commands)),
                "",
                "{commands:?}"
            );
        }
        let away = [&once, RENAMED, "node pause n1", end];
        assert_eq!(nodes_after("new", &away), "-", "{end}");
    }
}

#[test]
fn a_rename_with_another_change_is_reported_until_it_is_confirmed() {
    let changed = format!("{RENAMED} --env A=1");
    for commands in [
        [DB, &changed, "service rm db"],
        [DB, &changed, "service update db --replicas 0"],
        [DB, RENAMED, "service update db --env A=1"],
    ] {
        let mut world = world_after(World::new(), &commands);
        let found = findings(&world);
        assert!(
            found.contains("volume data on n2 started without the earlier data from n1"),
            "{commands:?}: {found}"
        );
        confirm(&mut world, "n2");
        assert_eq!(findings(&world), "");
    }
}

#[test]
fn services_that_are_meant_to_run_apart_neither_wait_nor_count_as_renamed() {
    let stack = "--label com.docker.stack.namespace=shop";
    let together = RENAMED.replace("61", "1");
    for (old, new) in [
        (format!("{DB} {stack}"), format!("{together} {stack}")),
        (
            format!("{DB} {stack}"),
            format!("{together} {stack} --env NAME=two"),
        ),
        (DB.into(), format!("{RENAMED} --constraint node.hostname==n2")),
        (DB.into(), format!("{RENAMED} --label skep.volume.shared=true")),
        (DB.into(), format!("{RENAMED} --unmount data --volume other")),
        (DB.into(), format!("{RENAMED} --unmount data --read data")),
        (DB.into(), format!("{RENAMED} --unmount data")),
    ] {
        let world = world_after(World::new(), &[&old, &new]);
        assert_eq!(world.task("new.1").unwrap().node_id, "n2", "{new}");
        let world = world_after(World::new(), &[&old, &new, "service rm db"]);
        assert_eq!(findings(&world), "", "{new}");
    }
    let labelled_later = [DB, RENAMED, "service update new --label skep.volume.shared=true"];
    assert_eq!(nodes_after("new", &labelled_later), "n2");
}

#[test]
fn another_member_does_not_take_the_data_of_one_that_is_scaled_to_zero() {
    let member = format!("{RENAMED} --env NAME=two");
    let commands = [DB, "service update db --replicas 0 & node pause n1", &member];
    assert_eq!(nodes_after("new", &commands), "n2");
}

#[test]
fn a_duplicate_from_the_first_level_keeps_running_on_its_own_data() {
    let mut world = world_after(World::at_level(1), &[DB, RENAMED]);
    assert_eq!(world.task("new.1").unwrap().node_id, "n2");
    world.raise_level();
    for line in [
        "advance 1",
        "service update new --image busybox:2",
        "service rm db",
    ] {
        run_line(&mut world, line);
        world.settle();
    }
    let task = world.task("new.1").unwrap();
    assert_eq!(
        (task.node_id.as_str(), task.spec.container.image.as_str()),
        ("n2", "busybox:2")
    );
}
