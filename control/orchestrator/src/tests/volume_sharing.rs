//! Tests services and replicas that mount a volume of the same name.

use skep_model::*;

use super::script::{run, run_line, service};
use super::volume_backups::{accept, add_node};
use super::world::{World, service_spec};
use crate::volume::deploy_warnings::warnings;

/// Runs the commands on three nodes, and settles after each. Commands that are joined by `&` are planned
/// together. Returns the output of `show WHAT`.
pub fn shown_after(commands: &[&str], what: &str) -> String {
    let commands = commands.join("\nsettle\n").replace('&', "\n");
    let nodes = "node add n1\nnode add n2\nnode add n3";
    let transcript = run(&format!("{nodes}\n{commands}\nsettle\nshow {what}"));
    let (_, shown) = transcript.rsplit_once(&format!("show {what}")).unwrap();
    shown.to_string()
}

/// Returns the nodes of the service's slots after the commands, with `-` for a slot that waits.
pub fn nodes_after(service: &str, commands: &[&str]) -> String {
    let prefix = format!("    {service}.");
    let shown = shown_after(commands, "volumes");
    let slots = shown.lines().filter_map(|line| line.strip_prefix(&prefix));
    let mut slots = Vec::from_iter(slots.map(|line| line.split([' ', ',']).collect::<Vec<_>>()));
    slots.sort();
    let nodes = slots
        .iter()
        .map(|words| Some(words[2]).filter(|node| !node.is_empty()));
    Vec::from_iter(nodes.map(|node| node.unwrap_or("-"))).join(" ")
}

const DB: &str = "service create db --volume data --read certs";
const CERTBOT: &str = "service create certbot --volume certs";
const CERTBOT_ON_N2: &str = "service create certbot --volume certs --constraint node.hostname==n2";

#[test]
fn a_new_writer_starts_beside_its_reader() {
    for commands in [
        &[DB, CERTBOT][..],
        &[&format!(
            "service create a --volume data --read certs & {CERTBOT}"
        )],
    ] {
        let reader = commands[0].split(' ').nth(2).unwrap();
        assert_eq!(nodes_after(reader, commands), "n1");
        assert_eq!(nodes_after("certbot", commands), "n1");
    }
}

/// A node waits for a disk if an established volume has neither data nor a marker.
#[test]
fn only_the_start_of_a_writer_establishes_a_volume() {
    let mut world = World::new();
    let proxy = "service create proxy --read certs";
    for line in ["node add n1", proxy, "plan", CERTBOT, "plan"] {
        run_line(&mut world, line);
    }
    let established = ["proxy.1", "certbot.1"].map(|task| {
        world.report(task, TaskState::Running);
        Vec::from_iter(world.state.volumes.values().map(|record| record.is_established))
    });
    assert_eq!(established, [[false], [true]]);
}

#[test]
fn a_service_stays_with_its_own_data_if_a_volume_that_it_reads_is_elsewhere() {
    let proxy = "node pause n2 & node pause n3 & service create proxy --read certs";
    let restart = "service update db --env A=1";
    let commands = [DB, proxy, "node active n2", CERTBOT_ON_N2, restart];
    assert_eq!(nodes_after("db", &commands[..4]), "n1");
    assert_eq!(nodes_after("db", &commands), "n1");
    assert_eq!(nodes_after("proxy", &commands), "n2");
}

#[test]
fn a_reader_is_not_stopped_for_volumes_on_two_nodes() {
    let app = "service create app --volume static";
    let web = "service create web --read static --read certs";
    assert_eq!(nodes_after("web", &[app, web, CERTBOT_ON_N2]), "n1");
    let replicas = format!("{web} --replicas 3");
    assert!(!nodes_after("web", &[app, CERTBOT_ON_N2, &replicas]).contains('-'));
}

#[test]
fn a_replica_does_not_wait_for_a_volume_that_another_replica_reads() {
    for limit in ["--publish 80:80/host", "--max-replicas 1"] {
        let web = format!("service create web --read certs --replicas 3 {limit}");
        assert_eq!(nodes_after("web", &[&web, CERTBOT_ON_N2]), "n1 n2 n3", "{limit}");
    }
}

#[test]
fn a_returning_node_goes_to_the_slot_with_its_data_first() {
    for limit in ["--publish 80:80/host", "--max-replicas 1", "--cpus 2"] {
        for [leave, come_back] in [["down", "up"], ["drain", "active"]] {
            let commands = [
                "node drain n3",
                &format!("service create db --volume data --delay 0 {limit}"),
                "service update db --replicas 2",
                &format!("node {leave} n2"),
                &format!("advance 1 & node {leave} n1"),
                &format!("node {come_back} n1"),
                &format!("node {come_back} n2"),
            ];
            assert_eq!(nodes_after("db", &commands), "n1 n2", "{limit}, {leave}");
        }
    }
}

#[test]
fn no_replica_takes_the_node_of_a_pinned_slot_that_restarts() {
    for limit in ["--publish 80:80/host", "--max-replicas 1"] {
        for restart in ["task db.1 failed", "node drain n1 & plan & node active n1 & plan"] {
            let commands = [
                "node drain n3",
                &format!("service create db --volume data --delay 0 {limit}"),
                "service update db --replicas 3",
                restart,
                "node active n3",
            ];
            assert_eq!(nodes_after("db", &commands), "n1 n2 n3", "{limit}, {restart}");
        }
    }
}

#[test]
fn constraints_that_rule_out_a_pinned_slot_block_no_other_slot() {
    let update = "service update db --env A=1 --constraint node.hostname!=n1";
    let crash = format!("{update} & task db.1 failed");
    for volume in ["data", "data-{{.Task.Slot}}"] {
        for update in [update, &crash] {
            let create = format!("service create db --volume {volume} --delay 0");
            let commands = [&create, "service update db --replicas 3", update];
            let tasks = shown_after(&commands, "tasks");
            let count = |states: &str| tasks.matches(states).count();
            // Each slot has lost its old task, and only the first slot waits.
            let counts = ["SHUTDOWN/", "RUNNING/RUNNING", "/PENDING"].map(count);
            assert_eq!(counts, [3, 2, 1], "{volume}, {update}: {tasks}");
        }
    }
}

#[test]
fn constraints_that_rule_out_all_pinned_slots_stop_only_one() {
    let commands = [
        "service create db --volume data-{{.Task.Slot}} --replicas 3",
        "node add n4 & service update db --constraint node.hostname==n4",
    ];
    assert_eq!(nodes_after("db", &commands), "- n2 n3");
}

#[test]
fn a_service_that_does_not_fit_beside_its_volume_waits_and_displaces_nothing() {
    let commands = [
        "service create db --volume data --cpus 2 --delay 0",
        "service create dump --volume data --cpus 1",
    ];
    let tasks = shown_after(&commands, "tasks");
    let error = "volume data is on n1, which lacks the resources that the task reserves. Choices: reserve less for \
                 db or dump, or for other tasks on n1; or see which data exists: skep volume choose data; \
                 or if the task must run elsewhere, move the data, which replaces any volume of that name on NODE: \
                 skep volume move data --from n1";
    assert!(tasks.contains(error), "{tasks}");
    for restart in [
        "advance 1 & task db.1 failed",
        "advance 1 & service update db --env A=1",
    ] {
        let commands = [&commands[..], &[restart]].concat();
        assert_eq!(
            ["db", "dump"].map(|name| nodes_after(name, &commands)),
            ["n1", "-"],
            "{restart}"
        );
    }
}

#[test]
fn a_renamed_service_keeps_its_data_if_another_service_has_a_volume_of_that_name() {
    let on = |name: &str, node: &str| {
        format!("service create {name} --volume data --constraint node.hostname=={node}")
    };
    let commands = [
        &on("other", "n1"),
        &on("db", "n2"),
        "service rm db",
        "service create renamed --volume data",
    ];
    assert_eq!(nodes_after("renamed", &commands), "n2");
}

#[test]
fn a_further_rename_takes_the_volume_that_was_used_last() {
    let commands = [
        "service create first --volume data",
        "advance 1 & service rm first & service create second --volume data --constraint node.hostname==n2",
        "advance 1 & service rm second & service create third --volume data",
    ];
    assert_eq!(nodes_after("third", &commands), "n2");
}

#[test]
fn a_deployment_warns_about_volumes_on_other_nodes() {
    let spec = |line: &str| {
        let mut words = line.split(' ');
        let mut spec = service_spec(words.next().unwrap(), 1);
        while let (Some(option), Some(value)) = (words.next(), words.next()) {
            service::set(&mut spec, option, value);
        }
        spec
    };
    let mut world = World::new();
    add_node(&mut world, "n1");
    add_node(&mut world, "n2");
    let mut deploy = |line: &str| {
        let spec = spec(line);
        let warned = warnings(&world.state, &spec, world.now).concat();
        let id = spec.name.as_str().into();
        if world.state.service_named(&spec.name).is_none() {
            accept(&mut world, Change::CreateService(CreateService { id, spec }));
            world.settle();
        }
        warned
    };
    let mut check = |line: &str, text: &str| {
        let warned = deploy(line);
        assert!(
            warned.contains(text) && warned.is_empty() == text.is_empty(),
            "{line}: {warned}"
        );
    };
    check("db volume data read certs", "");
    check(
        "certbot volume certs constraint node.hostname==n2",
        "cannot run with service db",
    );
    check(
        "db volume data read certs",
        "certs on n2 because of its other volumes",
    );
    check(
        "other volume data constraint node.hostname==n2",
        "its constraints",
    );
    check(
        "third volume data",
        "volume data exists on n1 and n2. Service third uses the one on n1",
    );
    check("third volume data", "");
}
