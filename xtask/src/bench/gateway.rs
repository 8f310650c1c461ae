//! `cargo xtask bench gateway` and its options. The benchmark compares the gateway with a minimal proxy on
//! pingora, and with HAProxy, nginx, Caddy and Traefik. It measures requests per CPU second, latency at half
//! load, and memory. `gateway/workload.rs` defines the loads, and `gateway/report.rs` has the goals.

mod config;
mod memory;
mod mock_agent;
mod report;
mod resource_usage;
mod testbed;
mod traefik;
mod workload;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use skep_tests::testbox;

use self::report::Row;
use self::testbed::{PROXIES, Peers, Testbed};
use self::workload::Workload;
use super::agent::Agent;
use super::keep_awake::KeepAwake;
use super::statistics::{estimate_remaining, median};
use crate::{build_agent, step};

/// The program of `tests/pingora-peer`.
pub const PINGORA_PEER: &str = "skep-pingora-peer";

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The number of rounds. Each round measures every proxy in turn.
    #[arg(long, default_value_t = 6, default_value_if("smoke", "true", "1"), value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of each measurement.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=60))]
    seconds: u64,
    /// Measures only the figures whose names contain this text.
    #[arg(long = "only")]
    only: Vec<String>,
    /// Measures only the gateway, without the other proxies.
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    agent: Agent,
}

impl Options {
    fn is_selected(&self, metric: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|pattern| metric.contains(pattern))
    }

    fn peers(&self, notes: &mut Vec<String>) -> Result<Peers> {
        if self.alone {
            return Ok(Peers::None);
        }
        let pingora = build_agent::tool(PINGORA_PEER, self.agent.is_release())?;
        let traefik = traefik::find_or_install(!self.agent.smoke).inspect_err(|error| {
            let note = format!("Traefik is left out: {error:#}.");
            step::print_line(&note);
            notes.push(note);
        });
        Ok(Peers::Some {
            pingora,
            traefik: traefik.ok(),
        })
    }

    fn check(&self) -> Result<()> {
        let names: Vec<&str> = report::ALL.iter().map(|metric| metric.name).collect();
        for pattern in &self.only {
            ensure!(
                names.iter().any(|name| name.contains(pattern)),
                "--only {pattern}: no figure has such a name, there are: {}",
                names.join("; ")
            );
        }
        Ok(())
    }
}

/// Measures, prints tables, and writes target/bench/gateway.json, also after an error.
pub fn run(options: &Options) -> Result<()> {
    options.check()?;
    let binary = options
        .agent
        .prepare(|| options.peers(&mut Vec::new()).map(drop))?;
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    let peers = options.peers(&mut notes)?;
    let testbed = step::timed(&format!("start {}", peers.names().join(", ")), || {
        Testbed::start(&binary, &peers, options.agent.smoke)
    })?;
    let result = measure(options, &testbed, &mut rows, &mut notes);
    let mut report = report::build(&rows);
    report.paragraphs.extend(notes);
    report.show(&options.agent)?;
    result
}

fn measure(options: &Options, testbed: &Testbed, rows: &mut Vec<Row>, notes: &mut Vec<String>) -> Result<()> {
    let smoke = options.agent.smoke;
    if [
        report::MEMORY_IDLE,
        report::MEMORY_CONNECTIONS,
        report::MEMORY_ROUTES,
    ]
    .iter()
    .any(|metric| options.is_selected(metric))
    {
        let (count, note) = memory::connection_count(smoke)?;
        notes.push(note);
        rows.extend(step::timed("memory", || memory::measure(testbed, count))?);
    }
    let wants_latency = options.is_selected(report::P50) || options.is_selected(report::P99);
    // Half load is derived from the throughput of the first workload.
    let is_needed = |workload: &&Workload| {
        options.is_selected(workload.name) || wants_latency && workload.name == workload::KEEP_ALIVE
    };
    let workloads: Vec<&Workload> = workload::ALL.iter().filter(is_needed).collect();
    let _awake = (!smoke)
        .then(|| KeepAwake::start(&testbox::build()?))
        .transpose()?;
    let start = Instant::now();
    let mut rates = PROXIES.map(|_| Vec::new());
    for round in 0..options.rounds {
        for workload in &workloads {
            let samples = testbed.for_each_proxy(|index| testbed.run(workload, index, options.seconds))?;
            for (index, (side, sample)) in testbed.proxy_names.iter().zip(samples).enumerate() {
                rows.push(Row::new(workload.name, side, sample.responses_per_cpu_second()));
                if workload.name == workload::KEEP_ALIVE {
                    rates[index].push(sample.responses_per_second());
                }
            }
        }
        if wants_latency {
            let rate = half_load(&rates);
            let latencies = testbed.for_each_proxy(|index| testbed.latency(index, rate, options.seconds))?;
            for (side, latency) in testbed.proxy_names.iter().zip(latencies) {
                rows.push(Row::new(report::P50, side, latency.p50));
                rows.push(Row::new(report::P99, side, latency.p99));
            }
        }
        print_progress(round + 1, options.rounds, start.elapsed());
        report::build(rows).write(smoke)?;
    }
    Ok(())
}

/// Returns half of the slowest proxy's maximum throughput, in requests per second.
fn half_load(rates: &[Vec<f64>]) -> f64 {
    let medians = rates.iter().filter_map(|rates| median(rates));
    medians.map(|rate| rate.value / 2.0).fold(f64::MAX, f64::min)
}

fn print_progress(done: u32, total: u32, elapsed: Duration) {
    let left = estimate_remaining(done as usize, total as usize, elapsed).unwrap_or_default();
    println!("    round {done} of {total}, {:>3} s left", left.as_secs());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_load_is_based_on_slowest_proxy() {
        let rates = [vec![900.0, 1000.0, 5000.0], vec![400.0, 300.0, 100.0]];
        assert_eq!(half_load(&rates), 150.0);
    }
}
