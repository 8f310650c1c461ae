//! Measures the control plane while the machine is overloaded. The load is CPU work, disk writes or the start of containers. The
//! results show how often the leader changed, how many commands failed, and how long the slowest writes took.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use skep_tests::{Cluster, Node};

use super::side::{Findings, Side, until};
use super::{api, faults};
use crate::bench::statistics::summarize;
use crate::bench::stress::Stress;

/// The number of CPU stress workers, chosen for two cores.
const BUSY: &str = "32";
const WRITERS: &str = "3";
/// The interval between two commands.
const PACE: Duration = Duration::from_millis(500);
/// After this many writes, a service is also updated through the docker CLI.
const UPDATES: usize = 5;
const UPDATED: &str = "updated";
/// The timeout of the stress process. It exceeds the duration of the load, which ends when its guard is dropped.
const UNTIL_ENDED_S: u64 = 1800;

/// Takes one result of the last overload run. Starts a new run if that result was already taken.
fn tell(side: &Side, take: fn(&mut Findings) -> &mut Option<f64>) -> Result<f64> {
    if let Some(found) = take(&mut side.findings.borrow_mut()).take() {
        return Ok(found);
    }
    let mut findings = run(side)?;
    let found = take(&mut findings).take();
    side.findings.replace(findings);
    found.context("a run finds everything")
}

pub fn changes(side: &Side) -> Result<f64> {
    tell(side, |findings| &mut findings.changes)
}

pub fn failures(side: &Side) -> Result<f64> {
    tell(side, |findings| &mut findings.failures)
}

/// The 99th percentile of all writes that succeeded.
pub fn slowest(side: &Side) -> Result<f64> {
    tell(side, |findings| &mut findings.slowest)
}

fn run(side: &Side) -> Result<Findings> {
    side.whole()?;
    side.create(UPDATED, 0)?;
    let disk = skep_tests::target_dir().join("bench");
    std::fs::create_dir_all(&disk).with_context(|| format!("create {}", disk.display()))?;
    let disk = disk
        .to_str()
        .context("the path of the target directory is no text")?;
    let load = [
        "--cpu",
        BUSY,
        "--hdd",
        WRITERS,
        "--hdd-opts",
        "fsync",
        "--temp-path",
        disk,
    ];
    let stress = side
        .size
        .stress
        .then(|| Stress::start(&load, UNTIL_ENDED_S))
        .transpose()?;
    side.create("starting", side.size.starting)?;
    let (cluster, is_over) = (&side.cluster, AtomicBool::new(false));
    let (changes, commands) = std::thread::scope(|scope| {
        let watching = scope.spawn(|| watch_leader(cluster, &is_over));
        let commands = give_commands(side, side.size.overload);
        is_over.store(true, Ordering::Relaxed);
        let changes = watching.join().map_err(|_| anyhow!("panicked"))?;
        Ok::<_, anyhow::Error>((changes, commands?))
    })?;
    drop(stress);
    side.whole()?;
    faults::clean(side)?;
    until("removal of what started", Instant::now(), || {
        Ok(side.running("starting")?.is_empty())
    })?;
    let (times, failures) = commands;
    let times = summarize(&times).context("no write succeeded")?;
    println!(
        "    {} writes, the slowest took {:.2} s; {failures} commands failed, {changes} changes of leader",
        times.count, times.max
    );
    Ok(Findings {
        changes: Some(f64::from(changes)),
        failures: Some(f64::from(failures)),
        slowest: Some(times.p99),
    })
}

/// Sends commands to each manager in turn. Returns the duration of each successful write, and the number of failed commands.
fn give_commands(side: &Side, period: Duration) -> Result<(Vec<f64>, u32)> {
    let begin = Instant::now();
    let (mut times, mut failures) = (Vec::new(), 0);
    for (number, node) in side.cluster.nodes.iter().cycle().enumerate() {
        if begin.elapsed() > period && number >= side.cluster.nodes.len() {
            break;
        }
        let start = Instant::now();
        match faults::write(node, &faults::unique()?) {
            Ok(()) => times.push(start.elapsed().as_secs_f64()),
            Err(error) => {
                println!("    failed after {:.1?}: {error:#}", start.elapsed());
                failures += 1;
            }
        }
        if number % UPDATES == 0
            && let Err(error) = update(node, number)
        {
            println!("    failed: {error:#}");
            failures += 1;
        }
        std::thread::sleep(PACE);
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
        UPDATED,
    ];
    node.docker_ok(&arguments).map(drop)
}

/// Counts the leader changes. A period without a leader does not count as a change.
fn watch_leader(cluster: &Cluster, is_over: &AtomicBool) -> u32 {
    let (mut last, mut changes) = (None, 0);
    while !is_over.load(Ordering::Relaxed) {
        for node in &cluster.nodes {
            // An unresponsive manager is ignored here, because the failed commands reveal it.
            let Ok(now) = leader(node) else { continue };
            if last.as_ref().is_some_and(|last| *last != now) {
                changes += 1;
            }
            last = Some(now);
        }
        std::thread::sleep(PACE);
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
