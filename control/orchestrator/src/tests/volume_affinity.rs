//! Tests how a task stays with its local volumes when nothing is moved.

use super::script::run;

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
fn a_new_task_waits_for_the_old_one_when_their_node_comes_back() {
    let back = "node down n1;settle;node up n1;plan";
    let tasks = after("--volume data", &format!("{back};show tasks"));
    assert!(
        tasks.contains("RUNNING/PENDING  waiting for the old task to stop"),
        "{tasks}"
    );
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
        "db.1 on n2, data on "
    );
    assert_eq!(again("other --volume data"), "other.1 on n1, data on n1");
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
