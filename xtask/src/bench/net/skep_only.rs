//! Measurements that apply only to Skep, and their goals. One is the time until a virtual IP without tasks
//! refuses a client. The other is the memory of a node's eBPF maps.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::Node;

use super::runner::NetworkPath;
use crate::bench::goal::{Bound, describe, goal_cells, verdict};
use crate::bench::report::table;
use crate::bench::statistics::median;

/// The name that `--only` matches.
pub const NAME: &str = "alone";

pub struct Measurement {
    name: &'static str,
    value: f64,
    bound: Bound,
}

impl Measurement {
    pub fn json(&self) -> Value {
        json!({
            "name": self.name,
            "value": self.value,
            "goal": describe(self.bound),
            "met": verdict(Some(self.bound), median(&[self.value])),
        })
    }
}

/// Measures how long a client waits to be refused by a VIP without tasks.
pub fn refusal_time(path: &NetworkPath) -> Result<Measurement> {
    let text = path.run_testbox("connect", &["--rate", "100", "--seconds", "1"])?;
    let last = text.lines().last().context("connect printed nothing")?;
    let summary: Value = serde_json::from_str(last).with_context(|| last.to_string())?;
    ensure!(
        summary["failed"] == summary["connects"],
        "a connection succeeded: {last}"
    );
    Ok(Measurement {
        name: "a VIP without a task refuses within ms (slowest of 100)",
        value: summary["slowest_ms"].as_f64().with_context(|| last.to_string())?,
        bound: Bound::AtMost(5.0),
    })
}

/// Sums the memory of the eBPF maps that the agent has open, from the fdinfo of its descriptors (proc(5)).
pub fn map_memory(node: &Node) -> Result<Measurement> {
    let directory = format!("/proc/{}/fdinfo", node.agent()?.pid);
    let mut sizes = BTreeMap::new();
    for entry in fs::read_dir(&directory).with_context(|| directory.clone())? {
        // A descriptor may be closed meanwhile.
        let Ok(text) = fs::read_to_string(entry?.path()) else {
            continue;
        };
        let field = |name: &str| {
            let mut lines = text.lines();
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
            value.trim().parse::<u64>().ok()
        };
        // Programs also have `memlock`, but no `map_id`.
        if let (Some(id), Some(bytes)) = (field("map_id"), field("memlock")) {
            sizes.insert(id, bytes);
        }
    }
    ensure!(!sizes.is_empty(), "the agent of {} has no maps open", node.name());
    Ok(Measurement {
        name: "memory of a node's maps, MB",
        value: sizes.values().sum::<u64>() as f64 / 1e6,
        // The default sizes end at 100 MB, on the largest hosts.
        bound: Bound::AtMost(105.0),
    })
}

pub fn format_table(measurements: &[Measurement]) -> String {
    let lines = measurements.iter().map(|Measurement { name, value, bound }| {
        format!(
            "{name}|{value:.1}|{}",
            goal_cells(Some(*bound), median(&[*value]))
        )
    });
    table("Skep alone||goal|met", lines)
}
