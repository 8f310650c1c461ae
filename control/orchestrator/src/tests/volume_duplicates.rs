//! Tests services that run the same program on one volume, as after a rename in a stack file.

use super::volume_sharing::{nodes_after, shown_after};

const DB: &str = "service create db --volume data --delay 0";
const RENAMED: &str = "advance 61 & service create new --volume data --program db --image busybox:2";
const ERROR: &str = "service db uses volume data, and service new is a duplicate of it";

#[test]
fn a_duplicate_waits_while_the_original_has_replicas() {
    let tasks = shown_after(&[DB, RENAMED], "tasks");
    assert!(
        tasks.contains(ERROR) && tasks.contains("docker service rm db"),
        "{tasks}"
    );
    // The original has no running task for a while, or for good.
    for event in [
        "task db.1 failed",
        "service update db --constraint node.hostname==none",
    ] {
        assert_eq!(nodes_after("new", &[DB, RENAMED, event]), "-", "{event}");
    }
    let lost = [DB, RENAMED, "node down n1", "node rm n1"];
    assert_eq!(["db", "new"].map(|name| nodes_after(name, &lost)), ["n2", "-"]);
    for event in [
        "service rm db",
        "service update db --replicas 0",
        "service update new --label skep.volume.shared=true",
        "service update db --label skep.volume.shared=true",
    ] {
        assert_eq!(nodes_after("new", &[DB, RENAMED, event]), "n1", "{event}");
    }
}

#[test]
fn a_duplicate_waits_until_an_update_has_replaced_the_tasks_of_the_original() {
    for change in ["--unmount data", "--env A=1"] {
        let update = format!("service update db {change} --order start-first");
        assert_eq!(nodes_after("new", &[DB, RENAMED, &update]), "n1", "{change}");
        let stuck = format!("{update} --constraint node.hostname==none");
        assert_eq!(nodes_after("new", &[DB, RENAMED, &stuck]), "-", "{change}");
    }
}

#[test]
fn a_service_whose_tasks_have_ended_for_good_blocks_nothing() {
    let [complete, failed] = ["task db.1 complete", "task db.1 failed"];
    for (policy, ends, expected) in [
        ("--restart none", &[complete][..], "n1"),
        ("--restart none", &[failed], "n1"),
        (
            "--restart none",
            &[complete, "service update db --label a=b"],
            "n1",
        ),
        ("--restart on-failure", &[complete], "n1"),
        ("--attempts 1", &[failed, failed], "n1"),
        ("--attempts 1", &[failed], "-"),
        ("--restart on-failure --delay 600", &[failed], "-"),
        ("--restart any", &[complete], "-"),
        ("--restart none", &["node down n1"], "-"),
        ("--restart none", &["service update db --image busybox:3"], "-"),
    ] {
        let db = format!("{DB} {policy}");
        for commands in [
            [&[&db, RENAMED], ends].concat(),
            [&[db.as_str()], ends, &[RENAMED]].concat(),
        ] {
            assert_eq!(nodes_after("new", &commands), expected, "{commands:?}");
        }
    }
    let once = format!("{DB} --restart none");
    let again = [&once, complete, RENAMED, "service update db --image busybox:3"];
    assert_eq!(["db", "new"].map(|name| nodes_after(name, &again)), ["-", "n1"]);
}

#[test]
fn an_original_that_is_scaled_up_again_waits_for_the_running_duplicate() {
    let scale = |replicas| format!("service update db --replicas {replicas}");
    let commands = [DB, RENAMED, &scale(0), &scale(1)];
    assert_eq!(
        ["db", "new"].map(|name| nodes_after(name, &commands)),
        ["-", "n1"]
    );
}

#[test]
fn a_duplicate_waits_in_every_mode_and_says_why() {
    for options in [
        "--constraint node.hostname==n1",
        "--constraint node.hostname==n1 --label skep.volume.affinity=false",
        "--label skep.volume.affinity=false",
        "--replicas 2 --max-replicas 1",
        "--order start-first",
        "--replicas 3 --max-replicas 1",
        "--replicas 3 --label skep.volume.affinity=true",
        "--restart none",
        "--global true",
    ] {
        let commands = [DB, RENAMED].map(|command| format!("{command} {options}"));
        let tasks = shown_after(&[&commands[0], &commands[1]], "tasks");
        let mut new = tasks.lines().filter(|line| line.contains("  new.")).peekable();
        assert!(
            new.peek().is_some() && new.all(|line| line.contains(ERROR)),
            "{options}: {tasks}"
        );
    }
}

#[test]
fn unpinned_replicas_run_beside_their_duplicates() {
    let nodes =
        |old: &str, new: &str| nodes_after("new", &[&format!("{DB} {old}"), &format!("{RENAMED} {new}")]);
    assert_eq!(nodes("--replicas 2", "--replicas 2"), "n1 n2");
    assert_eq!(nodes("--replicas 3", "--replicas 3"), "n1 n2 n3");
    assert_eq!(nodes("--replicas 2", "--replicas 1"), "-");
    assert_eq!(nodes("--replicas 3", "--replicas 1"), "-");
    assert_eq!(nodes("--replicas 3 --max-replicas 1", "--replicas 2"), "- -");
    let slots = "--replicas 2 --unmount data --volume data{{.Task.Slot}}";
    assert_eq!(nodes(slots, slots), "- -");
    let unpinned = format!("{slots} --label skep.volume.affinity=false --constraint node.hostname==n1");
    assert_eq!(nodes(&unpinned, &unpinned), "- -");
}

#[test]
fn green_keeps_its_data_while_blue_is_scaled_down() {
    let [blue, green] = [DB, RENAMED].map(|command| format!("{command} --replicas 2"));
    let shrink = "service update db --replicas 1";
    assert_eq!(
        nodes_after(
            "new",
            &[&blue, &green, shrink, "service update new --image busybox:3"]
        ),
        "n1 n2"
    );
    // A database that once had two replicas by mistake is still protected from its rename.
    assert_eq!(nodes_after("new", &[&blue, shrink, RENAMED]), "-");
}

#[test]
fn other_services_follow_the_data() {
    for options in ["--image nginx", "--program backup", "--env A=1"] {
        assert_eq!(
            nodes_after("new", &[DB, &format!("{RENAMED} {options}")]),
            "n1",
            "{options}"
        );
    }
    let elsewhere = format!("{RENAMED} --constraint node.hostname==n2");
    assert_eq!(nodes_after("new", &[DB, &elsewhere]), "n2");
}

#[test]
fn services_of_one_deployment_are_no_duplicates() {
    let node = |first: &str, second: &str, seconds: u32| {
        let stack = "--volume data --program db --label com.docker.stack.namespace";
        let db = format!("service create db {stack}={first}");
        nodes_after(
            "new",
            &[
                &db,
                &format!("advance {seconds} & service create new {stack}={second}"),
            ],
        )
    };
    assert_eq!(
        [node("a", "a", 59), node("a", "a", 61), node("a", "b", 1)],
        ["n1", "-", "-"]
    );
    let [first, second] = [1, 2].map(|number| format!("a --label skep.stack.deployment={number}.0"));
    assert_eq!(
        [node(&first, &first, 600), node(&first, &second, 600)],
        ["n1", "-"]
    );
}

#[test]
fn configs_tell_services_apart_but_a_later_change_releases_no_duplicate() {
    let db = format!("config add a one & config add same one & config add other two & {DB} --config a");
    let [shared, same, other] = ["a", "same", "other"].map(|name| format!("{RENAMED} --config {name}"));
    assert_eq!(nodes_after("new", &[&db, &other]), "n1");
    assert_eq!(nodes_after("new", &[&db, RENAMED]), "n1");
    assert_eq!(nodes_after("new", &[&db, &same]), "-");
    assert_eq!(nodes_after("new", &[&db, "config label a three", &shared]), "-");
    for change in [
        "service update new --config other",
        "service update db --config other",
        "config label same three & service update new",
    ] {
        let commands = [&db, &same, change, "service update new --label a=b"];
        assert_eq!(
            ["db", "new"].map(|name| nodes_after(name, &commands)),
            ["n1", "-"],
            "{change}"
        );
    }
}

#[test]
fn renamed_replicas_each_take_the_volume_of_their_slot() {
    let [old, new] =
        [DB, RENAMED].map(|command| format!("{command} --replicas 3 --label skep.volume.affinity=true"));
    let remove = "service rm db";
    for slot in 1..=3 {
        let restart = format!("advance 10 & task db.{slot} failed");
        let before = nodes_after("db", &[&old, &restart]);
        assert_eq!(nodes_after("new", &[&old, &restart, &new, remove]), before);
        assert_eq!(nodes_after("new", &[&old, &restart, remove, &new]), before);
    }
}
