//! `cargo xtask bench failover`: repeatedly kills the node that holds a floating IP, alternating between Skep
//! and keepalived. Measures how long the address is unreachable, and which connections are lost.

mod detection;
mod keepalived;
mod report;
mod stress;
mod swarm;
mod traffic;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;

use self::keepalived::Keepalived;
use self::report::Row;
use self::swarm::{Swarm, Variant};
use super::agent::Agent;
use super::statistics::estimate_remaining;
use crate::step;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The number of kills per variant. keepalived is killed once in each round of variants.
    #[arg(long, default_value_t = 100, default_value_if("smoke", "true", "1"))]
    kills: usize,
    /// Runs only these variants.
    #[arg(long = "variant", value_enum, default_value_if("smoke", "true", "plain"))]
    variants: Vec<Variant>,
    #[command(flatten)]
    agent: Agent,
    /// Seconds of stress-ng without a kill. 0 skips all measurements under stress.
    #[arg(long, default_value_t = 60, default_value_if("smoke", "true", "0"))]
    stress: u64,
    /// Kills under stress-ng.
    #[arg(long, default_value_t = 3)]
    stress_kills: usize,
    /// Skips the comparison with keepalived.
    #[arg(long)]
    alone: bool,
}

/// Measures, prints a table, and writes target/bench/failover.json, also after an error.
pub fn run(options: &Options) -> Result<()> {
    ensure!(options.kills > 0, "nothing to measure: --kills 0");
    let binary = options.agent.prepare(|| Ok(()))?;
    let smoke = options.agent.smoke;
    let swarm = step::timed("start three nodes of Skep", || Swarm::start(&binary, smoke))?;
    let keepalived = if options.alone {
        None
    } else {
        Some(step::timed("start three nodes of keepalived", || {
            Keepalived::start(smoke)
        })?)
    };
    let mut rows = Vec::new();
    let mut stressed = Value::Null;
    let result = measure(options, &swarm, keepalived, &mut rows, &mut stressed);
    report::build(&rows, &stressed).show(&options.agent)?;
    result
}

fn measure(
    options: &Options,
    swarm: &Swarm,
    mut keepalived: Option<Keepalived>,
    rows: &mut Vec<Row>,
    stressed: &mut Value,
) -> Result<()> {
    let variants = if options.variants.is_empty() {
        &Variant::ALL[..]
    } else {
        &options.variants
    };
    let total = options.kills * variants.len();
    let start = Instant::now();
    for round in 0..options.kills {
        for (index, variant) in variants.iter().enumerate() {
            let victim = swarm.prepare(*variant)?;
            let kill = swarm.kill(*variant, victim)?;
            swarm.restart(victim)?;
            let mut new = vec![Row::from_skep(&kill)];
            // Interleave keepalived, with as many kills as each variant.
            if let Some(keepalived) = keepalived.as_mut().filter(|_| index == 0) {
                new.extend(keepalived.kill_active_nodes()?.iter().map(Row::from_keepalived));
            }
            let done = round * variants.len() + index + 1;
            print_progress(done, total, start.elapsed(), &new);
            rows.extend(new);
            report::build(rows, stressed).write(options.agent.smoke)?;
        }
    }
    drop(keepalived);
    if options.stress > 0 {
        let (quiet, kills) = stress::run(swarm, options.stress, options.stress_kills)?;
        *stressed = quiet;
        rows.extend(kills);
    }
    Ok(())
}

fn print_progress(done: usize, total: usize, elapsed: Duration, rows: &[Row]) {
    let time_left = estimate_remaining(done, total, elapsed).unwrap_or_default();
    for row in rows {
        let detection = row
            .detection_ms
            .map_or_else(|| "-".to_string(), |time| format!("{time:.0} ms"));
        println!(
            "{done:>4} of {total}, {:>3} min left  {:<20} gap {:>5.0} ms  marked {detection:>7}  lost {} of {}  ended {}  failed connects {} of {}  load {:.1}",
            time_left.as_secs().div_ceil(60),
            row.name,
            row.gap_ms,
            row.lost.len(),
            row.sessions,
            row.ended.len(),
            row.failed_connects,
            row.connects,
            row.load,
        );
    }
}
