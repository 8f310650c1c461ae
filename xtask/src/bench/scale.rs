//! `cargo xtask bench scale`: measures three managers with hundreds or thousands of lightweight nodes. The
//! program in `tests/scale` takes the measurements. This file runs that program once for each size, and
//! prints the results beside their goals. See `docs/contributing/scale.md`.

mod real_node;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::agent::Agent;
use super::goal::{self, Bound};
use super::report::{Report, table};
use super::statistics::Median;
use crate::build_agent;

pub const PROGRAM: &str = "skep-scale";

/// The goals apply to a swarm of this many nodes.
const GOAL_NODE_COUNT: u32 = 1000;
const UPDATES_PER_S: u32 = 50;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The sizes of the swarms. Each has 30 tasks for each node.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "250,1000,5000",
        default_value_if("smoke", "true", "1")
    )]
    nodes: Vec<u32>,
    /// For how many seconds services are updated.
    #[arg(long, default_value_t = 600, default_value_if("smoke", "true", "1"))]
    seconds: u32,
    /// How many services are updated each second.
    #[arg(long, default_value_t = UPDATES_PER_S, default_value_if("smoke", "true", "2"))]
    rate: u32,
    /// Lets all processes use all cores. By default, the managers get one half of the cores and the nodes get
    /// the other half.
    #[arg(long)]
    unpinned: bool,
    /// Runs this build of `skep-scale` instead of a release build of these sources.
    #[arg(long)]
    program: Option<PathBuf>,
    /// Measures one real node among 10 and among 1,000 light nodes, instead of the managers. Needs root.
    #[arg(long, conflicts_with_all = ["nodes", "seconds", "rate", "unpinned"])]
    real_node: bool,
    #[command(flatten)]
    agent: Agent,
}

/// One row of the table: a value from a run's results, optionally divided by a second value. Values are
/// addressed by JSON pointers.
struct Row {
    name: &'static str,
    pointer: &'static str,
    per: Option<&'static str>,
    goal: Option<Bound>,
}

const fn row(name: &'static str, pointer: &'static str) -> Row {
    Row {
        name,
        pointer,
        per: None,
        goal: None,
    }
}

impl Row {
    const fn per(self, per: &'static str) -> Row {
        Row {
            per: Some(per),
            ..self
        }
    }

    const fn goal(self, goal: Bound) -> Row {
        Row {
            goal: Some(goal),
            ..self
        }
    }

    fn value(&self, run: &Value) -> Option<Median> {
        let number = |pointer: &str| run.pointer(pointer)?.as_f64();
        let value = number(self.pointer)? / self.per.map_or(Some(1.0), number)?;
        Some(Median {
            value,
            low: value,
            high: value,
        })
    }
}

#[rustfmt::skip]
const ROWS: &[Row] = &[
    row("tasks", "/tasks"),
    row("fsync, median (ms)", "/fsync_ms/p50"),
    row("deploy: placements a second", "/tasks").per("/deploy/seconds").goal(Bound::AtLeast(1500.0)),
    row("deploy: CPU of the leader (s)", "/deploy/leader/cpu_s"),
    row("deploy: CPU of a follower (s)", "/deploy/follower/cpu_s"),
    row("deploy: CPU of the nodes (s)", "/deploy/nodes_cpu_s"),
    row("deploy: sent to nodes (MiB)", "/deploy/sent_mib"),
    row("deploy: written by the leader (MiB)", "/deploy/leader/written_mib"),
    row("deploy: load of the machine", "/deploy/load"),
    row("idle: cores of the leader", "/idle/leader/cpu_s").per("/idle/seconds"),
    row("idle: cores of a follower", "/idle/follower/cpu_s").per("/idle/seconds"),
    row("idle: memory of the leader (MiB)", "/idle/leader/memory_mib"),
    row("idle: memory of a follower (MiB)", "/idle/follower/memory_mib"),
    row("updates: accepted a second", "/updates/answer_ms/count").per("/updates/asking_s").goal(Bound::AtLeast(UPDATES_PER_S as f64 - 0.5)),
    row("updates: finished a second", "/updates/answer_ms/count").per("/updates/seconds"),
    row("updates: task reaches its node, p99 (ms)", "/updates/task_delay_ms/p99").goal(Bound::AtMost(2000.0)),
    row("updates: service ls, p99 (ms)", "/updates/service_ls_ms/p99").goal(Bound::AtMost(360.0)),
    row("updates: node ls, p99 (ms)", "/updates/node_ls_ms/p99").goal(Bound::AtMost(360.0)),
    row("updates: cores of the leader", "/updates/leader/cpu_s").per("/updates/seconds"),
    row("updates: cores of a follower", "/updates/follower/cpu_s").per("/updates/seconds"),
    row("updates: sent to nodes (MiB/s)", "/updates/sent_mib").per("/updates/seconds"),
    row("updates: peak memory of the leader (MiB)", "/updates/leader/peak_memory_mib"),
    row("updates: load of the machine", "/updates/load"),
    row("leader dies: first write (s)", "/failover/first_write_s").goal(Bound::AtMost(3.0)),
    row("leader dies: all nodes served again (s)", "/failover/seconds"),
    row("leader dies: CPU of the new leader (s)", "/failover/leader/cpu_s"),
    row("leader dies: sent to nodes (MiB)", "/failover/sent_mib"),
    row("leader dies: nodes taken for down", "/failover/nodes_down").goal(Bound::AtMost(0.0)),
];

/// Measures, prints a table, and writes target/bench/scale.json, also after an error.
pub fn run(options: &Options) -> Result<()> {
    let program = options
        .program
        .clone()
        .map_or_else(|| build_agent::tool(PROGRAM, options.agent.is_release()), Ok)?;
    // Not /tmp, which may be in memory, where an fsync costs nothing.
    let dir = skep_tests::target_dir().join("tmp");
    fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    if options.real_node {
        return real_node::run(&options.agent, &program, &dir, run_program);
    }
    let mut runs = Vec::new();
    let result = options.nodes.iter().try_for_each(|nodes| {
        println!("{nodes} nodes");
        measure(&program, &dir, options, *nodes).map(|run| runs.push(run))
    });
    Report::new("scale", &json!(runs), vec![format_table(&runs)]).print(options.agent.smoke)?;
    result
}

fn measure(program: &Path, dir: &Path, options: &Options, nodes: u32) -> Result<Value> {
    let load = json!({
        "nodes": nodes,
        "idle_s": if options.agent.smoke { 0 } else { 10 },
        "updates_per_s": options.rate,
        "updates_s": options.seconds,
        "is_pinned": !options.unpinned && !options.agent.smoke,
        "dir": dir,
    });
    run_program(Command::new(program).arg(load.to_string()))
        .with_context(|| format!("the run with {nodes} nodes"))
}

fn run_program(command: &mut Command) -> Result<Value> {
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("run {}", command.get_program().display()))?;
    ensure!(output.status.success(), "{PROGRAM} failed: {}", output.status);
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn format_table(runs: &[Value]) -> String {
    let sizes: String = runs.iter().map(|run| format!("|{}", run["nodes"])).collect();
    let goal_run = runs.iter().find(|run| run["nodes"] == GOAL_NODE_COUNT);
    let rows = ROWS.iter().map(|row| {
        let cells: String = runs
            .iter()
            .map(|run| format!("|{}", goal::format_median(row.value(run))))
            .collect();
        format!(
            "{}{cells}|{}",
            row.name,
            goal::goal_cells(row.goal, goal_run.and_then(|run| row.value(run)))
        )
    });
    table(&format!("nodes{sizes}|goal for {GOAL_NODE_COUNT}|met"), rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_apply_only_to_thousand_nodes() {
        let run = |nodes: u32, seconds: f64| json!({"nodes": nodes, "tasks": 30 * nodes, "deploy": {"seconds": seconds}});
        let placements = |runs: &[Value]| {
            let table = format_table(runs);
            let line = table
                .lines()
                .find_map(|line| line.split_once("placements a second"));
            line.unwrap().1.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            placements(&[run(250, 1.0), run(1000, 30.0)]),
            "7500 1000 >= 1500 no"
        );
        assert_eq!(placements(&[run(250, 1.0)]), "7500 >= 1500 -");
    }
}
