//! Tests services with a schedule (`skep.cron.schedule`), and the commands `skep cron` and `skep explain`. One test kills the leader
//! just when a run is due, and another changes a running service. A stack written for swarm-cronjob must work unchanged.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use skep_tests::suite::Test;
use skep_tests::{Node, swarm, until};

use super::PATIENCE;
use super::stage::Stage;

pub const TESTS: &[Test<Stage>] = &[
    ("a_service_changes_while_it_runs", a_service_changes_while_it_runs),
    (
        "each_time_has_one_run_though_leaders_die",
        each_time_has_one_run_though_leaders_die,
    ),
    ("a_pending_task_is_explained", a_pending_task_is_explained),
];

/// The seconds between two runs. This is longer than a swarm stays without a leader.
const PERIOD: u64 = 10;
const DEATHS: usize = 5;
const STACK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/swarm/stacks/cronjob.yml");

fn runs(node: &Node, service: &str) -> Result<Vec<Value>> {
    let text = node.skep(&["cron", "history", "--output", "json", service])?;
    serde_json::from_str(&text).context("skep cron history")
}

fn a_service_changes_while_it_runs(stage: &Stage) -> Result<()> {
    let schedule = "skep.cron.schedule=0 0 1 1 *";
    // The CLI does not wait for the first of January.
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach=false",
        "--name",
        "yearly",
    ];
    let options = ["--mode", "replicated-job", "--label", schedule, "skep-test"];
    stage.docker(&[&create[..], &options].concat())?;
    ensure!(swarm::replicas(stage.node(1), "yearly")? == "0/1 (0/1 completed)");
    ensure!(runs(stage.node(2), "yearly")?.is_empty());
    stage.node(2).skep(&["cron", "run", "yearly"])?;
    swarm::wait_for_replicas(stage.node(1), "yearly", "1/1 (0/1 completed)", PATIENCE)?;
    let before = swarm::containers(&stage.cluster, "yearly")?;
    let refused = stage.node(1).skep_output(&["cron", "run", "yearly"])?.refused()?;
    ensure!(refused.contains("runs already"), "{refused}");
    let update = [
        "service",
        "update",
        "--quiet",
        "--detach=false",
        "--env-add",
        "A=1",
        "yearly",
    ];
    stage.docker(&update)?;
    // Once the managers have handled a later change, they have also handled this one.
    stage.create("later", &[], "1/1")?;
    let after = swarm::containers(&stage.cluster, "yearly")?;
    ensure!(before.len() == 1 && before == after, "{before:?} {after:?}");
    let bad = [
        "service",
        "update",
        "--label-add",
        "skep.cron.schedule=61 * * * *",
        "yearly",
    ];
    let refused = stage.refused(&bad)?;
    ensure!(refused.contains("skep.cron.schedule=61 * * * *"), "{refused}");
    stage.remove(&["yearly", "later"])
}

fn leader(stage: &Stage) -> Result<&Node> {
    let (name, _) = until("a leader", PATIENCE, || {
        let living = stage.cluster.nodes.iter().find(|node| node.agent().is_ok());
        let rows = swarm::nodes(living.context("no agent runs")?)?;
        Ok(rows
            .into_iter()
            .find(|row| row[2] == "Leader")
            .map(|row| row[0].clone()))
    })?;
    let node = stage.cluster.nodes.iter().find(|node| node.name() == name);
    node.context("the leader is none of the nodes")
}

/// Until the next run is due.
fn wait_for_tick() -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let period = Duration::from_secs(PERIOD).as_millis();
    let left = period - now.as_millis() % period;
    sleep(Duration::from_millis(u64::try_from(left)?));
    Ok(())
}

/// While leaders die, a stack for swarm-cronjob also gets its runs, one each minute.
fn each_time_has_one_run_though_leaders_die(stage: &Stage) -> Result<()> {
    deploy_stack_for_swarm_cronjob(stage)?;
    each_tick_has_one_run(stage)?;
    until("a complete run of the stack", PATIENCE, || {
        let runs = runs(stage.node(3), "old_test")?;
        ensure!(runs.iter().any(|run| run["state"] == "complete"), "{runs:?}");
        Ok(Some(()))
    })?;
    deploy(stage)?;
    stage.node(1).skep(&["cron", "off"])?;
    stage.docker(&["stack", "rm", "old"])?;
    swarm::wait_for_removal(&stage.cluster, "old_test", PATIENCE)
}

fn each_tick_has_one_run(stage: &Stage) -> Result<()> {
    stage.docker(&["swarm", "update", "--task-history-limit", "100"])?;
    let schedule = format!("skep.cron.schedule=*/{PERIOD} * * * * *");
    let create = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "tick",
        "--replicas",
        "0",
    ];
    let labels = ["--label", &schedule, "--label", "skep.cron.concurrency=allow"];
    let program = ["--restart-condition", "none", "busybox", "true"];
    stage.docker(&[&create[..], &labels, &program].concat())?;
    for _ in 0..DEATHS {
        let leader = leader(stage)?;
        wait_for_tick()?;
        leader.stop_agent(Signal::SIGKILL)?;
        until("another leader", PATIENCE, || {
            Ok((self::leader(stage)?.number() != leader.number()).then_some(()))
        })?;
        leader.start_agent()?;
        swarm::wait_for_nodes(leader, 3, PATIENCE)?;
    }
    until("a run after the last death", PATIENCE, || {
        Ok((runs(stage.node(1), "tick")?.len() > DEATHS).then_some(()))
    })?;
    stage.docker(&[
        "service",
        "update",
        "--quiet",
        "--detach",
        "--label-add",
        "skep.cron.schedule=0 0 1 1 *",
        "tick",
    ])?;
    let (runs, _) = until("the end of all runs", PATIENCE, || {
        let runs = runs(stage.node(1), "tick")?;
        ensure!(runs.iter().all(|run| run["state"] != "running"), "{runs:?}");
        Ok(Some(runs))
    })?;
    ensure!(
        runs.len() > DEATHS && runs.iter().all(|run| run["state"] == "complete"),
        "{runs:?}"
    );
    let mut times = Vec::new();
    for run in runs.iter().rev() {
        let time = run["time"]
            .as_str()
            .and_then(|time| time.get(11..19))
            .context("a time")?;
        let parts: Vec<u64> = time.split(':').map(str::parse).collect::<Result<_, _>>()?;
        times.push(parts.iter().fold(0, |sum, part| sum * 60 + part));
    }
    let steps = times.windows(2).map(|pair| (pair[1] + 86_400 - pair[0]) % 86_400);
    ensure!(
        steps.clone().all(|step| step == PERIOD),
        "missed or doubled: {times:?}"
    );
    let tasks = stage.docker(&["service", "ps", "--no-trunc", "--quiet", "tick"])?;
    let tasks: BTreeSet<&str> = tasks.lines().collect();
    ensure!(
        tasks.len() == runs.len(),
        "{} tasks of {} runs",
        tasks.len(),
        runs.len()
    );
    println!("    {} runs, and {DEATHS} leaders died", runs.len());
    stage.docker(&["swarm", "update", "--task-history-limit", "5"])?;
    stage.remove(&["tick"])
}

fn deploy(stage: &Stage) -> Result<()> {
    let options = ["--detach=true", "--resolve-image", "never", "--compose-file"];
    let deploy = [&["stack", "deploy"], &options[..], &[STACK, "old"]].concat();
    stage.docker(&deploy).map(drop)
}

/// Its labels count from here on.
fn deploy_stack_for_swarm_cronjob(stage: &Stage) -> Result<()> {
    deploy(stage)?;
    let create = ["service", "create", "--quiet", "--detach", "--no-resolve-image"];
    let service = ["--name", "cronjob", "crazymax/swarm-cronjob"];
    stage.docker(&[&create[..], &service].concat())?;
    let refused = stage.node(1).skep_output(&["cron", "on"])?.refused()?;
    ensure!(refused.contains("service cronjob is swarm-cronjob"), "{refused}");
    stage.remove(&["cronjob"])?;
    let on = ["cron", "on", "--timezone", "Europe/Berlin"];
    let listed = stage.node(1).skep(&on)?;
    ensure!(
        listed.contains("old_test") && listed.contains("Europe/Berlin"),
        "{listed}"
    );
    Ok(())
}

fn a_pending_task_is_explained(stage: &Stage) -> Result<()> {
    let constraint = ["--constraint", "node.labels.disk==ssd"];
    stage.create("picky", &constraint, "0/1")?;
    let node = stage.node(3).name();
    until("the reason", PATIENCE, || {
        let told = stage.node(2).skep(&["explain", "picky.1"])?;
        ensure!(
            told.contains(&format!("{node}: it does not meet node.labels.disk==ssd")),
            "{told}"
        );
        Ok(Some(()))
    })?;
    // The suggested command works.
    stage.docker(&["node", "update", "--label-add", "disk=ssd", node])?;
    swarm::wait_for_replicas(stage.node(1), "picky", "1/1", PATIENCE)?;
    let told = stage.node(1).skep(&["explain", "picky"])?;
    ensure!(told == "service picky runs 1 of 1 tasks", "{told}");
    stage.docker(&["node", "update", "--label-rm", "disk", node])?;
    stage.remove(&["picky"])
}
