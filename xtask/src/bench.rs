//! `cargo xtask bench`: measures how long a release build takes to create a service and to replace a killed
//! task, compared with plain `docker run`. Also measures the agent's memory and the eBPF programs.
//! `bench/control.rs`, `bench/gateway.rs`, `bench/failover.rs` and `bench/net.rs` compare Skep with Swarm,
//! keepalived and others.

mod agent;
mod chart;
pub mod command;
pub mod control;
pub mod data;
pub mod failover;
pub mod gateway;
mod goal;
mod keep_awake;
pub mod net;
pub mod operations;
mod report;
pub mod scale;
pub mod small;
mod statistics;
mod stress;
mod usage;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use skep_tests::{Cluster, Node, swarm, until};

pub use self::agent::Agent;
use crate::step;

const REPLICAS: usize = 6;
const ROUNDS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(60);
const BPF_STATS_SYSCTL: &str = "/proc/sys/kernel/bpf_stats_enabled";

/// Starts three nodes, runs the measurements and prints the results.
pub fn run(agent: &Agent) -> Result<()> {
    let binary = agent.prepare(|| Ok(()))?;
    println!("{agent}");
    println!(
        "binary: {:.1} MiB",
        fs::metadata(&binary)?.len() as f64 / 1048576.0
    );
    let cluster = Cluster::builder("bench").nodes(3).agent(binary).build()?;
    println!("three nodes started in {:.1?}", cluster.build_time());
    swarm::form(&cluster)?;
    cluster
        .node(1)
        .docker_ok(&["network", "create", "-d", "overlay", "app"])?;
    let rounds = if agent.smoke { 1 } else { ROUNDS };
    for round in 1..=rounds {
        step::timed(&format!("round {round} of {rounds}"), || measure_round(&cluster))?;
    }
    measure_create(&cluster, true)?;
    if agent.smoke {
        // The kernel's eBPF statistics stay off, because that setting applies to the whole machine.
        measure_under_load(&cluster, 5)?;
    } else {
        measure_programs(&cluster)?;
    }
    for node in &cluster.nodes {
        println!(
            "agent of {}: PSS {:.1} MiB",
            node.name(),
            usage::memory_kib(node.agent()?, "Pss")? / 1024.0
        );
    }
    Ok(())
}

/// Measures the baseline and the service back to back, so that both run under the same machine load.
fn measure_round(cluster: &Cluster) -> Result<()> {
    println!(
        "    six containers by docker run, two on each node: {:.2?}",
        measure_baseline(cluster)?
    );
    println!(
        "    docker service create to 6/6: {:.2?}",
        measure_create(cluster, false)?
    );
    println!(
        "    a killed task's replacement: {:.2?} (restart delay 5 s)",
        measure_replace(cluster)?
    );
    cluster.node(1).docker_ok(&["service", "rm", "web"])?;
    until("removal", TIMEOUT, || {
        Ok(swarm::containers(cluster, "web")?.is_empty().then_some(()))
    })?;
    Ok(())
}

fn measure_baseline(cluster: &Cluster) -> Result<Duration> {
    let start = Instant::now();
    let started = std::thread::scope(|scope| {
        let runs: Vec<_> = (0..REPLICAS)
            .map(|number| {
                let node = &cluster.nodes[number % cluster.nodes.len()];
                scope.spawn(move || {
                    node.engine(&["run", "-d", "skep-test"])?
                        .ok()
                        .map(|id| (node, id))
                })
            })
            .collect();
        runs.into_iter()
            .map(|run| run.join().map_err(|_| anyhow::anyhow!("panicked"))?)
            .collect::<Result<Vec<_>>>()
    })?;
    let took = start.elapsed();
    for (node, id) in started {
        node.engine(&["rm", "-f", &id])?.ok()?;
    }
    Ok(took)
}

fn measure_create(cluster: &Cluster, published: bool) -> Result<Duration> {
    let node = cluster.node(1);
    let replicas = REPLICAS.to_string();
    let mut arguments = vec![
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--replicas",
        &replicas,
        "--network",
        "app",
    ];
    if published {
        arguments.extend(["-p", "8080:80"]);
    }
    arguments.push("skep-test");
    let start = Instant::now();
    node.docker_ok(&arguments)?;
    swarm::wait_for_replicas(node, "web", &format!("{REPLICAS}/{REPLICAS}"), TIMEOUT)?;
    Ok(start.elapsed())
}

fn measure_replace(cluster: &Cluster) -> Result<Duration> {
    let victim = swarm::containers(cluster, "web")?
        .into_iter()
        .next()
        .context("no task")?;
    cluster.node(victim.node).docker_ok(&["kill", &victim.name])?;
    let poll_interval = Duration::from_millis(50);
    let ((), took) = skep_tests::wait::every(poll_interval, "the replacement", TIMEOUT, || {
        let now = swarm::containers(cluster, "web")?;
        Ok((now.len() == REPLICAS && !now.contains(&victim)).then_some(()))
    })?;
    Ok(took)
}

/// Prints the size, verified instruction count and time per run of each eBPF program, under external
/// requests.
fn measure_programs(cluster: &Cluster) -> Result<()> {
    let before = fs::read_to_string(BPF_STATS_SYSCTL).with_context(|| format!("read {BPF_STATS_SYSCTL}"))?;
    fs::write(BPF_STATS_SYSCTL, "1")?;
    let result = measure_under_load(cluster, 500);
    fs::write(BPF_STATS_SYSCTL, before)?;
    result
}

fn measure_under_load(cluster: &Cluster, requests: usize) -> Result<()> {
    for node in &cluster.nodes {
        cluster
            .client
            .get(&format!("http://{}:8080/", node.address()), requests)?;
    }
    let node = cluster.node(1);
    println!("program           xlated   jited  verified      runs   ns/run   (node1)");
    let listed = node.exec(&["bpftool", "--json", "prog", "show"])?.ok()?;
    let listed: serde_json::Value = serde_json::from_str(&listed)?;
    let verified = verified_instructions(node)?;
    for program in listed.as_array().into_iter().flatten() {
        let number = |field: &str| program[field].as_u64().unwrap_or(0);
        let name = program["name"].as_str().unwrap_or("-");
        // Skip programs that do not belong to this agent.
        let Some(instructions) = verified.get(&number("id")) else {
            continue;
        };
        let time = number("run_time_ns");
        let runs = number("run_cnt");
        let each = time.checked_div(runs).unwrap_or(0);
        println!(
            "{name:<16} {:>7} {:>7} {instructions:>9} {runs:>9} {each:>8}",
            number("bytes_xlated"),
            number("bytes_jited")
        );
    }
    Ok(())
}

/// Returns the number of verified instructions by program id, read from the agent's file descriptors
/// (proc(5), fdinfo of a BPF program).
fn verified_instructions(node: &Node) -> Result<BTreeMap<u64, u64>> {
    let directory = format!("/proc/{}/fdinfo", node.agent()?.pid);
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(Path::new(&directory)).with_context(|| directory.clone())? {
        // A descriptor may be closed meanwhile.
        let Ok(text) = fs::read_to_string(entry?.path()) else {
            continue;
        };
        let field = |name: &str| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
            line.trim().parse::<u64>().ok()
        };
        if let (Some(id), Some(count)) = (field("prog_id"), field("verified_insns")) {
            found.insert(id, count);
        }
    }
    Ok(found)
}
