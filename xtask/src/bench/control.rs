//! `cargo xtask bench control` and its options. The benchmark compares the speed and fault tolerance of the
//! control planes of Docker Swarm and Skep. `control/metrics.rs` lists the measurements and their goals.

mod api;
mod faults;
mod metrics;
mod operations;
mod overload;
mod report;
mod size;
mod test_swarm;

use std::time::Duration;

use anyhow::{Result, ensure};

use self::metrics::{Measure, Metric};
use self::report::Row;
use self::size::Size;
use self::test_swarm::TestSwarm;
use super::agent::Agent;
use crate::step;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The number of rounds. Each round measures Swarm and Skep in turn.
    #[arg(long, default_value_t = 5, default_value_if("smoke", "true", "1"))]
    rounds: usize,
    /// Measures only the metrics whose name contains this text. Without it, a smoke run skips the metrics
    /// that are slow at any size.
    #[arg(long = "only")]
    only: Vec<String>,
    /// How many seconds the CPU is overloaded.
    #[arg(long, default_value_t = size::FULL.overload.as_secs(), default_value_if("smoke", "true", "0"))]
    overload: u64,
    #[command(flatten)]
    agent: Agent,
}

/// Runs the measurements, prints a table, and writes target/bench/control.json. The results are written even
/// after an error.
pub fn run(options: &Options) -> Result<()> {
    let is_selected = |metric: &&Metric| {
        if options.only.is_empty() {
            return !(options.agent.smoke && metric.is_slow);
        }
        options.only.iter().any(|part| metric.name.contains(part))
    };
    let metrics: Vec<&Metric> = metrics::ALL.iter().filter(is_selected).collect();
    ensure!(
        !metrics.is_empty(),
        "no figure has such a name: {:?}",
        options.only
    );
    let binary = options.agent.prepare(|| Ok(()))?;
    let size = if options.agent.smoke {
        size::SMOKE
    } else {
        size::FULL
    };
    let size = Size {
        overload: Duration::from_secs(options.overload),
        ..size
    };
    let swarm = step::timed("start three nodes of Docker Swarm", || TestSwarm::swarm(size))?;
    let skep = step::timed("start three nodes of Skep", || TestSwarm::skep(binary, size))?;
    let mut rows = Vec::new();
    let result = measure(options.rounds, &metrics, [&swarm, &skep], &mut rows);
    report::from_rows(&metrics, &rows).show(&options.agent)?;
    result
}

fn measure(rounds: usize, metrics: &[&Metric], sides: [&TestSwarm; 2], rows: &mut Vec<Row>) -> Result<()> {
    for round in 1..=rounds {
        for metric in metrics {
            if round > metric.rounds {
                continue;
            }
            let [swarm, skep] = match metric.measure {
                Measure::Both(measure) => [Some(measure(sides[0])?), Some(measure(sides[1])?)],
                // The baseline uses plain Docker, on the same machine and at the same time.
                Measure::SkepOnly(measure) => [None, Some(measure(sides[1])?)],
            };
            let row = Row {
                metric: metric.name,
                swarm,
                skep,
            };
            println!("    round {round} of {rounds}: {row}");
            rows.push(row);
        }
    }
    Ok(())
}
