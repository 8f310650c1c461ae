//! Measures the control plane while the machine is overloaded. The load is CPU work, disk writes or the start
//! of containers. The results show how often the leader changed, how many commands failed, and how long the
//! slowest writes took.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use skep_tests::{Cluster, Node};

use super::test_swarm::{OverloadResults, TestSwarm, until};
use super::{api, faults};
use crate::bench::statistics::summarize;
use crate::bench::stress::Stress;

/// The number of CPU stress workers, chosen for two cores.
const CPU_WORKERS: &str = "32";
const DISK_WORKERS: &str = "3";
/// The interval between two commands.
const COMMAND_INTERVAL: Duration = Duration::from_millis(500);
/// After this many writes, a service is also updated through the docker CLI.
const WRITES_PER_UPDATE: usize = 5;
const UPDATED_SERVICE: &str = "updated";
/// The timeout of the stress process. It exceeds the duration of the load, which ends when its guard is
/// dropped.
const STRESS_TIMEOUT_SECS: u64 = 1800;

/// Takes one result of the last overload run. Starts a new run if that result was already taken.
fn take_result(side: &TestSwarm, take: fn(&mut OverloadResults) -> &mut Option<f64>) -> Result<f64> {
    if let Some(found) = take(&mut side.overload_results.borrow_mut()).take() {
        return Ok(found);
    }
    let mut results = run(side)?;
    let found = take(&mut results).take();
    side.overload_results.replace(results);
    found.context("a run finds everything")
}

pub fn leader_changes(side: &TestSwarm) -> Result<f64> {
    take_result(side, |findings| &mut findings.leader_changes)
}

pub fn failures(side: &TestSwarm) -> Result<f64> {
    take_result(side, |findings| &mut findings.failures)
}

/// The 99th percentile of all writes that succeeded.
pub fn p99_write_time(side: &TestSwarm) -> Result<f64> {
    take_result(side, |findings| &mut findings.p99_write_time)
}

fn run(side: &TestSwarm) -> Result<OverloadResults> {
    side.ensure_healthy()?;
    side.create(UPDATED_SERVICE, 0)?;
    let disk = skep_tests::target_dir().join("bench");
    std::fs::create_dir_all(&disk).with_context(|| format!("create {}", disk.display()))?;
    let disk = disk
        .to_str()
        .context("the path of the target directory is not text")?;
    let load = [
        "--cpu",
        CPU_WORKERS,
        "--hdd",
        DISK_WORKERS,
        "--hdd-opts",
        "fsync",
        "--temp-path",
        disk,
    ];
    let stress = side
        .size
        .stress
        .then(|| Stress::start(&load, STRESS_TIMEOUT_SECS))
        .transpose()?;
    side.create("starting", side.size.starting)?;
    let cluster = &side.cluster;
    let is_over = AtomicBool::new(false);
    let (changes, commands) = std::thread::scope(|scope| {
        let watching = scope.spawn(|| watch_leader(cluster, &is_over));
        let commands = send_commands(side, side.size.overload);
        is_over.store(true, Ordering::Relaxed);
        let changes = watching.join().map_err(|_| anyhow!("panicked"))?;
        Ok::<_, anyhow::Error>((changes, commands?))
    })?;
    drop(stress);
    side.ensure_healthy()?;
    faults::remove_services(side)?;
    until("removal of what started", Instant::now(), || {
        Ok(side.running("starting")?.is_empty())
    })?;
    let (times, failures) = commands;
    let times = summarize(&times).context("no write succeeded")?;
    println!(
        "    {} writes, the slowest took {:.2} s; {failures} commands failed, {changes} changes of leader",
        times.count, times.max
    );
    Ok(OverloadResults {
        leader_changes: Some(f64::from(changes)),
        failures: Some(f64::from(failures)),
        p99_write_time: Some(times.p99),
    })
}

/// Sends commands to each manager in turn. Returns the duration of each successful write, and the number of
/// failed commands.
fn send_commands(side: &TestSwarm, period: Duration) -> Result<(Vec<f64>, u32)> {
    let started = Instant::now();
    let mut times = Vec::new();
    let mut failures = 0;
    for (number, node) in side.cluster.nodes.iter().cycle().enumerate() {
        if started.elapsed() > period && number >= side.cluster.nodes.len() {
            break;
        }
        let start = Instant::now();
        match faults::write(node, &faults::unique_name()?) {
            Ok(()) => times.push(start.elapsed().as_secs_f64()),
            Err(error) => {
                println!("    failed after {:.1?}: {error:#}", start.elapsed());
                failures += 1;
            }
        }
        if number % WRITES_PER_UPDATE == 0
            && let Err(error) = update(node, number)
        {
            println!("    failed: {error:#}");
            failures += 1;
        }
        std::thread::sleep(COMMAND_INTERVAL);
    }
    ensure!(!times.is_empty(), "no write succeeded");
    Ok((times, failures))
}

fn update(node: &Node, number: usize) -> Result<()> {
    let label = format!("number={number}");
    let arguments = [
        "service",
        "update",
        "--quiet",
        "--detach",
        "--label-add",
        &label,
        UPDATED_SERVICE,
    ];
    node.docker_ok(&arguments).map(drop)
}

/// Counts the leader changes. A period without a leader does not count as a change.
fn watch_leader(cluster: &Cluster, is_over: &AtomicBool) -> u32 {
    let mut last = None;
    let mut changes = 0;
    while !is_over.load(Ordering::Relaxed) {
        for node in &cluster.nodes {
            // An unresponsive manager is ignored here, because the failed commands reveal it.
            let Ok(now) = leader(node) else { continue };
            if last.as_ref().is_some_and(|last| *last != now) {
                changes += 1;
            }
            last = Some(now);
        }
        std::thread::sleep(COMMAND_INTERVAL);
    }
    changes
}

fn leader(node: &Node) -> Result<String> {
    let nodes = api::get(node, "/nodes")?;
    let mut all = nodes.as_array().into_iter().flatten();
    let leader = all.find(|node| node["ManagerStatus"]["Leader"] == true);
    let id = leader.and_then(|node| node["ID"].as_str());
    Ok(id.context("no leader")?.to_string())
}
