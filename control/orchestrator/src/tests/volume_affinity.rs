//! Tests how a task stays with its local volumes when nothing is moved.

use skep_model::*;

use super::script::{run, service};
use super::volume_backups::{accept, add_node, create};
use super::world::{World, service_spec};
use crate::state::should_run;
use crate::volume::deploy_warnings::warnings;

/// Runs a script in which `db` has run on `n1` before `n2` joined. Returns the output of the last command.
fn after(options: &str, script: &str) -> String {
    let setup = format!(
        "node add n1;service create db {options};settle;node add n2;service create load --constraint node.hostname==n1;settle"
    );
    let transcript = run(&format!("{setup};{script}").replace(';', "\n"));
    let output = transcript
        .lines()
        .rev()
        .map_while(|line| line.strip_prefix("    "));
    output
        .filter(|line| !line.starts_with("load"))
        .collect::<Vec<_>>()
        .join("; ")
}

#[test]
fn a_task_returns_to_its_data_when_its_node_comes_back() {
    let back = "node down n1;settle;node up n1;plan";
    assert_eq!(
        after("--volume data", &format!("{back};settle;show volumes")),
        "db.1 on n1, data on n1"
    );
}

#[test]
fn a_service_finds_its_data_after_it_had_no_task() {
    let scaled = "service update db --replicas 0;settle;service update db --replicas 1;settle;show volumes";
    assert_eq!(after("--volume data", scaled), "db.1 on n1, data on n1");
    let again = |service: &str| {
        after(
            "--volume data",
            &format!("service rm db;settle;service create {service};settle;show volumes"),
        )
    };
    assert_eq!(again("db --volume data"), "db.1 on n1, data on n1");
    assert_eq!(
        again("db --volume data --constraint node.hostname==n2"),
        "db.1 on , data on n1"
    );
    assert_eq!(again("other --volume data"), "other.1 on n1, data on n1");
}

#[test]
fn a_process_pins_its_slot_even_if_its_task_never_runs() {
    for (state, pid, exit_code, next_node) in [
        (TaskState::Failed, 0, Some(1), ""),
        (TaskState::Starting, 7, None, ""),
        // The container could not start.
        (TaskState::Failed, 0, None, "n2"),
    ] {
        let mut world = World::new();
        add_node(&mut world, "n1");
        create(&mut world, "db", &["data"], |_| ());
        world.plan();
        let status = TaskStatus {
            state: state.into(),
            container: Some(ContainerStatus {
                container_id: "c".to_string(),
                pid,
                exit_code,
            }),
            ..TaskStatus::default()
        };
        let task_id = world.task("db.1").unwrap().id.clone();
        let report = ReportTasks {
            node_id: "n1".into(),
            reports: vec![TaskReport { task_id, status }],
        };
        accept(&mut world, Change::ReportTasks(report));
        add_node(&mut world, "n2");
        world.set_state("n1", NodeState::Down);
        world.plan();
        let next = world.state.tasks.values().find(|task| should_run(task)).unwrap();
        assert_eq!(next.node_id.as_str(), next_node, "{state:?}, {exit_code:?}");
    }
}

#[test]
fn read_only_task_has_no_affinity() {
    let drained = "node drain n1;settle;show volumes";
    assert_eq!(after("--read data", drained), "db.1 on n2, data on n1");
    assert_eq!(
        after("--read data --label skep.volume.affinity=true", drained),
        "db.1 on , data on n1"
    );
}

#[test]
fn task_with_remote_volume_has_no_affinity() {
    let drained = "node drain n1;settle;show volumes";
    assert_eq!(after("--volume nfs", drained), "db.1 on n2, data on ");
    assert_eq!(
        after("--volume nfs --label skep.volume.affinity=true", drained),
        "db.1 on , data on n1"
    );
}

#[test]
fn start_first_stops_first_if_both_tasks_do_not_fit_on_the_node() {
    for limit in ["--max-replicas 1", "--publish 80:80/host", "--cpus 2"] {
        let options = format!("--volume data --order start-first {limit}");
        let tasks = after(&options, "service update db --env A=1;settle;show tasks");
        assert!(
            tasks.contains("n1  SHUTDOWN/SHUTDOWN") && tasks.contains("n1  RUNNING/RUNNING"),
            "{limit}: {tasks}"
        );
    }
}

#[test]
fn stale_volume_with_same_name_cannot_become_valid() {
    let refusal = after(
        "--volume data",
        "node add n3;service rm db;settle;move start a data n2 n3",
    );
    assert_eq!(refusal, "services last used data on n1, so this may be old data");
}

#[test]
fn a_waiting_task_names_its_volume_its_node_and_the_choices() {
    let tasks = after("--volume data", "node down n1;settle;show tasks");
    let error = "volume data is on n1, which is down. Choices: start n1 again; or see which data exists: \
                 skep volume choose data; or if you no longer need the data, start without it: \
                 docker service update --label-add skep.volume.affinity=false --label-add skep.volume.affinity.keep=true db";
    assert!(tasks.contains(error), "{tasks}");
}

#[test]
fn the_pinned_slot_returns_first_and_leaves_last() {
    let one = "service update db --replicas 2;settle;node drain n1;settle;node active n1;settle";
    let scaled = "service update db --replicas 0;settle;service update db --replicas 3;settle;service update db --replicas 1;settle";
    assert_eq!(
        after("--volume data", &format!("{one};{scaled};show volumes")),
        "db.1 on n1, data on n1"
    );
    let down = "node down n1;service update db --replicas 2;settle;service update db --replicas 1;settle;show volumes";
    for volume in ["data", "data-{{.Task.Slot}}"] {
        assert_eq!(after(&format!("--volume {volume}"), down), "db.1 on , data on n1");
    }
}

#[test]
fn a_service_returns_to_its_data_when_affinity_is_on_again() {
    let label = |value: &str| format!("service update db --label skep.volume.affinity={value};settle");
    let away = format!("node drain n1;{};node active n1;settle", label("false"));
    assert_eq!(
        after("--volume data", &format!("{away};show volumes")),
        "db.1 on n2, data on n1"
    );
    let back = format!("{away};{};show volumes", label("true"));
    assert_eq!(after("--volume data", &back), "db.1 on n1, data on n1");
}

#[test]
fn a_reader_that_started_first_follows_the_writer() {
    let writer = "service create app --volume data --constraint node.hostname==n2;settle;show volumes";
    let volumes = after("--read data", writer);
    assert!(volumes.contains("db.1 on n2"), "{volumes}");
}

#[test]
fn replicas_spread_before_they_prefer_their_data() {
    let update = "service update db --env A=1;settle";
    let spread = after("--volume data --replicas 2", &format!("{update};show volumes"));
    assert!(
        spread.contains(" on n1,") && spread.contains(" on n2,"),
        "{spread}"
    );
    // Without the preference, the empty `n3` would get a replica.
    for order in ["stop-first", "start-first"] {
        let again =
            format!("{update};node add n3;service update db --env A=2 --order {order};settle;show volumes");
        let volumes = after("--volume data --replicas 2", &again);
        assert!(!volumes.contains("n3"), "{order}: {volumes}");
    }
}

#[test]
fn a_deployment_warns_if_a_service_does_not_get_its_volume() {
    let spec = |name: &str, options: &str| {
        let mut spec = service_spec(name, 1);
        for option in options.split(',') {
            let (option, value) = option.split_once(' ').unwrap();
            service::set(&mut spec, option, value);
        }
        spec
    };
    let mut world = World::new();
    add_node(&mut world, "n1");
    add_node(&mut world, "n2");
    let db = spec(
        "db",
        "volume data,constraint node.hostname==n1,publish 80:80/host",
    );
    accept(
        &mut world,
        Change::CreateService(CreateService {
            id: "db".into(),
            spec: db,
        }),
    );
    // The first pass sees only the specs, as during a stack's deployment.
    for _ in 0..2 {
        let warned = |name, options| warnings(&world.state, &spec(name, options), world.now).concat();
        assert_eq!(warned("dump", "volume data"), "");
        assert_eq!(warned("db", "volume data,publish 80:80/host"), "");
        assert!(warned("dump", "volume data,publish 80:80/host").contains("because of a host port"));
        assert!(
            warned("dump", "read data,constraint node.hostname==n2").contains("because of its constraints")
        );
        world.settle();
    }
    let warned = |name, options| warnings(&world.state, &spec(name, options), world.now).concat();
    assert!(
        warned("db", "volume data,constraint node.hostname==n2")
            .contains("is on n1, which the constraints rule out")
    );
    assert!(warned("web", "read data,replicas 2").contains("only one replica of service web"));
    let mut grouped = spec("web", "read data,replicas 2");
    grouped.labels.insert("skep.volume.group".into(), "data".into());
    assert_eq!(warnings(&world.state, &grouped, world.now).concat(), "");
}

#[test]
fn a_constraint_away_from_the_volume_offers_the_other_nodes_data_before_a_move() {
    let update = "service update db --constraint node.hostname==n2;settle;show tasks";
    let tasks = after("--volume data", update);
    let choices = "Choices: let the task run on n1; or see which data exists: skep volume choose data; or if n2 has the \
                   right data, use that, and give up the data on n1: skep volume choose data node:n2; or if the task must";
    assert!(tasks.contains(choices), "{tasks}");
}
