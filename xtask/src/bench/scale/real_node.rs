//! `cargo xtask bench scale --real-node`: compares what one real node uses in a small and in a large swarm.
//! The managers and the light nodes run in the network namespace of the cluster's client, which is the node's
//! router. `tests/scale/src/real_node.rs` takes the measurements.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use skep_tests::{Cluster, network};

use crate::bench::agent::Agent;
use crate::bench::goal::{self, Bound};
use crate::bench::report::{Report, table};
use crate::bench::statistics::Median;
use crate::step;

/// The title and the key of each row, and the goal for the ratio of the large swarm to the small one.
#[rustfmt::skip]
const ROWS: &[(&str, &str, Option<Bound>)] = &[
    ("services", "services", None),
    ("idle: CPU (% of a core)", "idle_percent", Some(Bound::AtMost(2.0))),
    ("idle: probes sent a second", "sent_per_s", None),
    ("idle: probes received a second", "received_per_s", None),
    ("one replaced task: CPU (ms)", "change_ms", Some(Bound::AtMost(3.0))),
    ("one replaced task: written (KiB)", "change_written_kib", None),
    ("memory (MiB)", "memory_mib", None),
    ("probes with a false suspicion", "suspicions", None),
];

/// Measures, prints a table, and writes target/bench/real-node.json. `run_program` runs a command of
/// `program`, and returns its results. The managers keep their logs below `dir`.
pub fn run(
    agent: &Agent,
    program: &Path,
    dir: &Path,
    run_program: fn(&mut Command) -> Result<Value>,
) -> Result<()> {
    let binary = agent.prepare(|| Ok(()))?;
    let measure = |nodes: u32| {
        step::timed(&format!("a real node among {nodes} light nodes"), || {
            let cluster = Cluster::builder("scale").agent(binary.clone()).build()?;
            run_program(&mut command(&cluster, program, dir, nodes, agent.smoke)?)
        })
    };
    let small = measure(if agent.smoke { 1 } else { 10 })?;
    let large = if agent.smoke {
        small.clone()
    } else {
        measure(1000)?
    };
    let paragraphs = vec![format_table(&small, &large)];
    Report::new("real-node", &json!([small, large]), paragraphs).show(agent)
}

fn command(cluster: &Cluster, program: &Path, dir: &Path, nodes: u32, smoke: bool) -> Result<Command> {
    let space = cluster.client.space();
    network::configure(space, &["route add local 198.18.0.0/15 dev lo".to_string()])?;
    let node = cluster.node(1);
    let host = node.docker_host();
    let socket = host.strip_prefix("unix://").context("the agent has no socket")?;
    let pid = node.agent()?.pid;
    let (settle_s, idle_s, changes) = if smoke { (0, 1, 1) } else { (15, 30, 30) };
    let load = json!({
        "nodes": nodes,
        "settle_s": settle_s,
        "idle_s": idle_s,
        "changes": changes,
        "dir": dir,
        "host": cluster.client.address(),
        "address": node.address(),
        "socket": socket,
        "pid": pid,
    });
    // Only the network namespace changes, so the agent's socket and process id stay valid.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", space.netns())).arg(program);
    command.args(["real-node".to_string(), load.to_string()]);
    Ok(command)
}

fn format_table(small: &Value, large: &Value) -> String {
    let exact = |value: f64| Median {
        value,
        low: value,
        high: value,
    };
    let rows = ROWS.iter().map(|(title, key, bound)| {
        let (small, large) = (small[*key].as_f64(), large[*key].as_f64());
        let ratio = large.zip(small.filter(|small| *small > 0.0));
        let ratio = ratio.map(|(large, small)| large / small);
        let cells = [small, large, ratio].map(|value| goal::format_median(value.map(exact)));
        format!(
            "{title}|{}|{}",
            cells.join("|"),
            goal::goal_cells(*bound, ratio.map(exact))
        )
    });
    let head = format!("light nodes|{}|{}|ratio|goal|met", small["nodes"], large["nodes"]);
    table(&head, rows)
}
