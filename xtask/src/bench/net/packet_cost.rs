//! Shows the eBPF programs' time per packet, with few and with many services. The time depends on the
//! machine, so the goal is for the ratio of many services to few.
//! `ebpf/programs/tests/ebpf/benchmarks.rs` takes the measurement.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use skep_tests::command;

use crate::architecture::Architecture;
use crate::bench::goal::{Bound, format_ratio, goal_cells, interval_json};
use crate::bench::report::table;
use crate::bench::statistics::{Median, median};
use crate::build_agent;

/// The name that `--only` matches.
pub const NAME: &str = "programs";
const TIMEOUT: Duration = Duration::from_secs(1800);
const SERVICE_COUNTS: [u32; 4] = [10, 100, 1000, 10_000];
/// The goal for the cost with the most services, relative to the cost with the fewest.
const SCALING_GOAL: Bound = Bound::AtMost(1.03);

/// One round's measurement, as the eBPF test prints it.
#[derive(Clone, Debug, Deserialize)]
pub struct Cost {
    /// The number of services in the tables, besides the one that receives the packets.
    services: u32,
    program: String,
    packets: String,
    ns: f64,
    /// `None` if the machine has no instruction counter, like most virtual machines.
    instructions: Option<f64>,
}

/// Builds the tests that [`measure`] runs.
pub fn build() -> Result<()> {
    let program = build_agent::test_program("ebpf", Architecture::NATIVE)?;
    fs::write(path_file(), program).with_context(|| format!("write {}", path_file().display()))
}

/// The file with the path of the tests. Root must not ask cargo for that path.
fn path_file() -> PathBuf {
    skep_tests::target_dir().join("ebpf-tests.path")
}

pub fn run(smoke: bool) -> Result<Vec<Cost>> {
    measure("benchmarks::packet_cost", smoke)
}

/// Runs an eBPF test that measures with BPF_PROG_TEST_RUN, because only those tests can fill the tables by
/// hand. The test prints one JSON object per measurement.
pub fn measure<T: DeserializeOwned>(test: &str, smoke: bool) -> Result<Vec<T>> {
    let mut command = Command::new(fs::read_to_string(path_file()).context("find the eBPF tests")?);
    command.args(["--ignored", "--nocapture", "--exact", test]);
    if smoke {
        command.env("SKEP_BENCH_SMOKE", "1");
    }
    let text = command::run(&mut command, TIMEOUT)?.ok()?;
    let lines = text
        .lines()
        .filter_map(|line| line.find('{').map(|at| &line[at..]));
    let costs: Result<Vec<T>> = lines
        .map(|line| serde_json::from_str(line).with_context(|| line.to_string()))
        .collect();
    let costs = costs?;
    ensure!(!costs.is_empty(), "nothing was measured: {text}");
    Ok(costs)
}

/// Returns the distinct pairs of program and packet kind, in order of first appearance.
fn kinds(costs: &[Cost]) -> Vec<(&str, &str)> {
    let mut kinds = Vec::new();
    for cost in costs {
        let kind = (cost.program.as_str(), cost.packets.as_str());
        if !kinds.contains(&kind) {
            kinds.push(kind);
        }
    }
    kinds
}

fn matching<'a>(costs: &'a [Cost], packets: &'a str, services: u32) -> impl Iterator<Item = &'a Cost> {
    costs
        .iter()
        .filter(move |cost| cost.packets == packets && cost.services == services)
}

fn values(costs: &[Cost], packets: &str, services: u32) -> Vec<f64> {
    matching(costs, packets, services).map(|cost| cost.ns).collect()
}

/// Returns the median instruction count with the fewest services.
fn instructions(costs: &[Cost], packets: &str) -> Option<Median> {
    let counted = matching(costs, packets, SERVICE_COUNTS[0]).filter_map(|cost| cost.instructions);
    median(&counted.collect::<Vec<f64>>())
}

/// Returns the median of the per-round ratios of the cost with the most services to the cost with the fewest.
fn growth(costs: &[Cost], packets: &str) -> Option<Median> {
    let few = values(costs, packets, SERVICE_COUNTS[0]);
    let many = values(costs, packets, SERVICE_COUNTS[SERVICE_COUNTS.len() - 1]);
    let ratios: Vec<f64> = few.iter().zip(&many).map(|(few, many)| many / few).collect();
    median(&ratios)
}

pub fn format_table(costs: &[Cost]) -> String {
    let lines = kinds(costs).into_iter().map(|(program, packets)| {
        let medians = SERVICE_COUNTS.map(|count| median(&values(costs, packets, count)));
        let cells =
            medians.map(|median| median.map_or("-".to_string(), |median| format!("{:.0}", median.value)));
        let growth = growth(costs, packets);
        let counted = instructions(costs, packets);
        format!(
            "{program}: {packets}|{}|{}|{}|{}",
            cells.join("|"),
            format_ratio(growth),
            goal_cells(Some(SCALING_GOAL), growth),
            counted.map_or("not counted here".to_string(), |count| format!(
                "{:.0}",
                count.value
            )),
        )
    });
    let counts = SERVICE_COUNTS.map(|count| count.to_string()).join("|");
    let head =
        format!("ns per packet, by services in the tables|{counts}|most / fewest|goal|met|instructions");
    table(&head, lines)
}

pub fn json(costs: &[Cost]) -> Vec<Value> {
    let all = kinds(costs).into_iter().map(|(program, packets)| {
        let by_services = SERVICE_COUNTS.iter().map(|count| {
            let values = values(costs, packets, *count);
            let entry = json!({"median": median(&values).map(interval_json), "values": values});
            (count.to_string(), entry)
        });
        json!({
            "program": program,
            "packets": packets,
            "unit": "ns",
            "services": by_services.collect::<serde_json::Map<_, _>>(),
            "most_to_fewest": growth(costs, packets).map(interval_json),
            "instructions": instructions(costs, packets).map(interval_json),
        })
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_compares_values_of_same_round() {
        let cost = |services, ns| Cost {
            services,
            program: "from_uplink".to_string(),
            packets: "new".to_string(),
            ns,
            instructions: (services == 10).then_some(2.0 * ns),
        };
        let costs = [
            cost(10, 100.0),
            cost(10_000, 110.0),
            cost(10, 200.0),
            cost(10_000, 220.0),
        ];
        let growth = growth(&costs, "new").unwrap();
        assert!((growth.low - 1.1).abs() < 1e-9 && (growth.high - 1.1).abs() < 1e-9);
        assert_eq!(instructions(&costs, "new").map(|count| count.low), Some(200.0));
        assert_eq!(kinds(&costs), [("from_uplink", "new")]);
        assert_eq!(values(&costs, "other", 10), [0.0; 0]);
    }
}
