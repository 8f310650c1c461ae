//! Tests that the services with the same label `skep.volume.group` stay on one node.

use std::collections::BTreeSet;

use super::script::run;

const GROUP: &str = "--label skep.volume.group=a,b";

/// Runs the script on three nodes, and returns the number of running tasks and their nodes. `@` stands for
/// the label.
fn running(script: &str) -> (usize, String) {
    let script = format!("node add n1;node add n2;node add n3;{script};settle;show tasks");
    let transcript = run(&script.replace('@', GROUP).replace(';', "\n"));
    println!("{transcript}");
    let rows = transcript
        .lines()
        .rev()
        .map_while(|line| line.strip_prefix("    "));
    let rows = rows.filter(|row| row.contains("RUNNING/RUNNING"));
    let is_node = |word: &&str| ["n1", "n2", "n3"].contains(word);
    let nodes: Vec<&str> = rows
        .filter_map(|row| row.split_whitespace().find(is_node))
        .collect();
    (nodes.len(), BTreeSet::from_iter(nodes).into_iter().collect())
}

#[test]
fn members_meet_in_any_order_and_in_one_round() {
    let members = [
        "service create backup --read a --read b @",
        "service create db --volume a @",
        "service create web --volume b --replicas 2 @",
        "service create sidecar --bind /run @",
    ];
    for separator in [";", ";settle;"] {
        for first in 0..members.len() {
            let mut members = members;
            members.rotate_left(first);
            assert_eq!(running(&members.join(separator)), (5, "n1".to_string()));
        }
    }
}

#[test]
fn a_member_finds_the_data_of_a_service_that_does_not_exist_yet() {
    let old = "service create db --volume a --constraint node.hostname==n3;settle;service rm db;settle";
    let script = format!("{old};service create web --volume b @");
    assert_eq!(running(&script), (1, "n3".to_string()));
}

#[test]
fn a_member_finds_the_data_of_a_task_that_completed_at_once() {
    let init = "service create init --volume a --restart none --constraint node.hostname==n3 @";
    let script = format!("{init};step;step;step;task init.1 complete;service create web --read a @");
    assert_eq!(running(&script), (1, "n3".to_string()));
}

#[test]
fn a_group_waits_for_its_data_and_otherwise_moves_on_together() {
    let start = "service create web --bind /run --replicas 2 @;service create sidecar --bind /run @;settle";
    assert_eq!(running(&format!("{start};node drain n1")), (3, "n2".to_string()));
    let with_data = format!("{start};service create db --volume a @;settle;node drain n1");
    assert_eq!(running(&with_data), (0, String::new()));
    assert_eq!(
        running(&format!("{with_data};settle;node active n1")),
        (4, "n1".to_string())
    );
}

#[test]
fn a_running_service_that_joins_a_group_goes_to_its_data() {
    let start = "service create db --volume a @;settle;service create web --bind /run --restart none;settle";
    assert_eq!(running(start), (2, "n1n2".to_string()));
    assert_eq!(
        running(&format!("{start};service update web @")),
        (2, "n1".to_string())
    );
}

#[test]
fn a_move_takes_the_whole_group() {
    let script = "service create db --volume a --replicas 2 @;service create web --volume b @;\
        service create sidecar --bind /run @;settle;\
        move start m a n1 n3;settle;move report m n1 ready;move report m n3 ready;settle;\
        move report m n3 complete;settle;move report m n1 done;move report m n3 done";
    assert_eq!(running(script), (4, "n3".to_string()));
}

#[test]
fn the_first_task_leaves_room_for_later_members() {
    // No node has 9 CPUs, so the second case selects the node that lacks the least.
    for total in [6000, 9000] {
        let group = format!("@ --label skep.volume.group.millicpus={total}");
        let script = format!(
            "node cpus n1 2;node cpus n2 8;node cpus n3 4;service create db --volume a --cpus 1 {group};settle;\
            service create web --read a --cpus 5 {group}"
        );
        assert_eq!(running(&script), (2, "n2".to_string()));
    }
}

#[test]
fn the_first_task_selects_a_node_with_the_generic_resources_of_later_members() {
    let group = "@ --label skep.volume.group.generic-resources=gpu=2";
    let script = format!(
        "node generic n1 gpu=1;node generic n3 gpu=2;service create db --volume a {group};settle;\
        service create web --read a --generic gpu=2 {group}"
    );
    assert_eq!(running(&script), (2, "n3".to_string()));
}
