//! `cargo xtask bench small`: the memory and the idle CPU time of a manager and a worker in a swarm of 12
//! real nodes with 30 stacks, for Docker Swarm and for Skep. Counts dockerd and the agent, but not containerd
//! and the containers.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde_json::{Value, json};
use skep_tests::{Cluster, Node, swarm};

use super::agent::Agent;
use super::report::{Report, table};
use super::usage::{self, Activity};
use crate::step;

const TIMEOUT: Duration = Duration::from_secs(300);
/// The key and the title of each figure. The agent's CPU time includes its probes and the programs that it
/// starts, such as `iptables`.
const COLUMNS: [(&str, &str); 7] = [
    ("dockerd_mib", "dockerd (MiB)"),
    ("agent_mib", "agent (MiB)"),
    ("dockerd_percent", "dockerd (% of a core)"),
    ("agent_percent", "agent (% of a core)"),
    ("agent_probes_percent", "its probes (%)"),
    ("agent_children_percent", "its children (%)"),
    ("agent_wakeups", "its wake-ups a second"),
];

struct Size {
    nodes: usize,
    managers: usize,
    stacks: usize,
    /// How long to wait for the deployment's load to subside.
    settle: Duration,
    /// How long the idle swarm is measured. The agent releases its unused memory once a minute.
    idle: Duration,
}

const FULL: Size = Size {
    nodes: 12,
    managers: 3,
    stacks: 30,
    settle: Duration::from_secs(10),
    idle: Duration::from_secs(60),
};
/// The number of nodes decides most of the idle work, so only the stacks and the time are reduced.
const QUICK: Size = Size {
    stacks: 6,
    idle: Duration::from_secs(30),
    ..FULL
};
const SMOKE: Size = Size {
    nodes: 2,
    managers: 1,
    stacks: 1,
    settle: Duration::ZERO,
    idle: Duration::from_millis(100),
};

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    #[command(flatten)]
    agent: Agent,
    /// Measures only Skep, with 6 stacks and for 30 seconds. This is enough to compare two builds.
    #[arg(long)]
    quick: bool,
}

/// Measures, prints a table, and writes target/bench/small.json.
pub fn run(options: &Options) -> Result<()> {
    let agent = &options.agent;
    let binary = agent.prepare(|| Ok(()))?;
    let size = match (agent.smoke, options.quick) {
        (true, _) => &SMOKE,
        (false, true) => &QUICK,
        (false, false) => &FULL,
    };
    let nodes = || Cluster::builder("small").nodes(size.nodes);
    let mut rows = Vec::new();
    if !options.quick {
        rows.extend(step::timed("Docker Swarm", || {
            measure("Docker Swarm", &nodes().without_agent().build()?, size)
        })?);
    }
    rows.extend(step::timed("Skep", || {
        measure("Skep", &nodes().agent(binary).build()?, size)
    })?);
    let lines = rows.iter().map(|row| {
        let text = |key: &str| row[key].as_str().unwrap_or("-");
        let number = |key: &str| {
            row[key]
                .as_f64()
                .map_or("-".to_string(), |number| format!("{number:.2}"))
        };
        let numbers = COLUMNS.map(|(key, _)| number(key));
        format!("{}|{}|{}", text("side"), text("role"), numbers.join("|"))
    });
    let head = format!("swarm|node|{}", COLUMNS.map(|(_, title)| title).join("|"));
    Report::new("small", &json!(rows), vec![table(&head, lines)]).show(agent)
}

/// Each stack is an overlay network and a service with two tasks.
fn measure(side: &str, cluster: &Cluster, size: &Size) -> Result<Vec<Value>> {
    swarm::form_with_managers(cluster, size.managers)?;
    let first = cluster.node(1);
    let names: Vec<String> = (0..size.stacks).map(|number| format!("stack{number}")).collect();
    for name in &names {
        first.docker_ok(&["network", "create", "--driver", "overlay", name])?;
        let create = [
            "service",
            "create",
            "--detach",
            "--no-resolve-image",
            "--replicas",
            "2",
        ];
        first.docker_ok(&[&create[..], &["--name", name, "--network", name, "skep-test"]].concat())?;
    }
    for name in &names {
        swarm::wait_for_replicas(first, name, "2/2", TIMEOUT)?;
    }
    sleep(size.settle);
    let listed = swarm::nodes(first)?;
    let is_leader = |node: &&Node| {
        listed
            .iter()
            .any(|[name, _, role]| name == node.name() && role == "Leader")
    };
    let leader = cluster
        .nodes
        .iter()
        .find(is_leader)
        .context("no manager is the leader")?;
    let watched = [("leader", leader), ("worker", cluster.node(size.nodes))];
    let mut rows: Vec<Value> = watched
        .iter()
        .map(|(role, _)| json!({"side": side, "role": role}))
        .collect();
    let mut processes = Vec::new();
    for (row, (_, node)) in watched.iter().enumerate() {
        let agent = node.agent().ok().map(|agent| ("agent", agent));
        for (program, process) in agent.into_iter().chain([("dockerd", node.dockerd()?)]) {
            processes.push((row, program, Activity::read(process)?, process));
        }
    }
    let start = Instant::now();
    sleep(size.idle);
    for (row, program, before, process) in processes {
        let used = Activity::read(process)?.since(&before);
        let amounts = [
            ("percent", 100.0 * used.cpu_s),
            ("probes_percent", 100.0 * used.probes_s),
            ("children_percent", 100.0 * used.children_s),
            ("wakeups", used.wakeups),
        ];
        for (key, amount) in amounts {
            rows[row][format!("{program}_{key}")] = (amount / start.elapsed().as_secs_f64()).into();
        }
        // The RSS, not the PSS: on a real host, no other node shares the pages of the program.
        rows[row][format!("{program}_mib")] = (usage::memory_kib(process, "Rss")? / 1024.0).into();
    }
    Ok(rows)
}
