//! `cargo xtask bench net` and its options. The benchmark measures container traffic over Skep, over Docker's
//! overlay network, and over a plain kernel bridge with VXLAN. `net/comparison.rs` and `net/optional.rs`
//! list the comparisons and their goals.

mod baseline;
mod comparison;
mod flows_overhead;
mod kernel;
mod nic;
mod optional;
mod overlay;
mod packet_cost;
mod report;
mod runner;
mod service;
mod skep_only;
mod testbed;
mod wireguard;
mod workload;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use self::comparison::Comparison;
use self::kernel::Kernel;
use self::report::{Results, Row};
use self::runner::{NetworkPath, Testbox};
use self::testbed::Testbed;
use super::agent::Agent;
use super::keep_awake::KeepAwake;
use super::statistics::estimate_remaining;
use crate::{build_ebpf, step};

const QUICK_ROUNDS: u32 = 5;
const QUICK_MS: u64 = 60;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The number of rounds. Each round measures every setup in turn.
    #[arg(long, default_value_t = 21, default_value_if("smoke", "true", "1"), value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of each measurement. It is short, because the speed of a shared machine changes within
    /// seconds.
    #[arg(long, default_value_t = 100, default_value_if("smoke", "true", "20"), value_parser = clap::value_parser!(u64).range(20..=60_000))]
    ms: u64,
    /// Measures everything within a few minutes, with less precision.
    #[arg(long, conflicts_with_all = ["rounds", "ms", "smoke"])]
    quick: bool,
    /// Runs only the parts whose names contain this text. `--only overlay` takes about two minutes.
    #[arg(long = "only")]
    only: Vec<String>,
    #[command(flatten)]
    agent: Agent,
}

impl Options {
    fn is_selected(&self, part: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|pattern| part.contains(pattern))
    }

    /// Rejects an `--only` pattern that matches no part on this kernel, even if another pattern does.
    fn check<'a>(&self, kernels: impl IntoIterator<Item = &'a Kernel>) -> Result<()> {
        let comparisons = kernels
            .into_iter()
            .flat_map(comparisons_on)
            .map(|comparison| comparison.name);
        let parts: std::collections::BTreeSet<&str> = comparisons
            .chain([skep_only::NAME, packet_cost::NAME, flows_overhead::NAME])
            .collect();
        for pattern in &self.only {
            ensure!(
                parts.iter().any(|part| part.contains(pattern)),
                "--only {pattern}: no part with such a name can run, there are: {}",
                Vec::from_iter(parts).join("; ")
            );
        }
        Ok(())
    }

    fn rounds(&self) -> u32 {
        if self.quick { QUICK_ROUNDS } else { self.rounds }
    }

    fn duration(&self) -> Duration {
        Duration::from_millis(if self.quick { QUICK_MS } else { self.ms })
    }
}

fn comparisons_on(kernel: &Kernel) -> impl Iterator<Item = &'static Comparison> {
    let optional = optional::ALL.iter().filter(|optional| (optional.runs_on)(kernel));
    comparison::ALL
        .iter()
        .chain(optional.map(|optional| &optional.comparison))
}

/// Measures, prints tables, and writes target/bench/net.json and charts, also after an error.
pub fn run(options: &Options) -> Result<()> {
    // A wrong name must fail before the build. Only root can detect the kernel's features.
    options.check(&[Kernel::default(), Kernel::with_all_features()])?;
    let binary = options.agent.prepare(|| {
        build_ebpf::run()?;
        match options.is_selected(packet_cost::NAME) || options.is_selected(flows_overhead::NAME) {
            true => packet_cost::build(),
            false => Ok(()),
        }
    })?;
    let kernel = Kernel::detect()?;
    options.check([&kernel]).with_context(|| kernel.describe())?;
    let comparisons: Vec<&'static Comparison> = comparisons_on(&kernel)
        .filter(|comparison| options.is_selected(comparison.name))
        .collect();
    let mut results = Results {
        kernel,
        ..Results::default()
    };
    let result = measure(options, &comparisons, binary, &mut results);
    if results.is_empty() {
        return result;
    }
    report::build(&comparisons, &results).show(&options.agent)?;
    result
}

fn measure(
    options: &Options,
    comparisons: &[&'static Comparison],
    binary: PathBuf,
    results: &mut Results,
) -> Result<()> {
    let smoke = options.agent.smoke;
    // Run these first, while nothing else is running.
    if options.is_selected(packet_cost::NAME) {
        results.packet_cost = step::timed("run the programs by themselves", || packet_cost::run(smoke))?;
    }
    if options.is_selected(flows_overhead::NAME) {
        results.flows_overhead = step::timed("run the programs with a reader of `skep flows`", || {
            flows_overhead::run(smoke)
        })?;
    }
    if comparisons.is_empty() && !options.is_selected(skep_only::NAME) {
        return Ok(());
    }
    let testbox = Testbox::build(smoke)?;
    let kernel = results.kernel.clone();
    let is_only_optional = !comparison::ALL
        .iter()
        .any(|comparison| options.is_selected(comparison.name));
    let testbed = match smoke && is_only_optional && kernel.has_ipvs {
        true => Testbed::minimal(binary, &testbox, kernel)?,
        false => Testbed::new(binary, &testbox, kernel, smoke)?,
    };
    let mut started = Vec::new();
    for comparison in comparisons {
        let paths = step::timed(&format!("prepare {}", comparison.name), || {
            prepare(comparison, &testbed)
        })?;
        started.push((*comparison, paths));
    }
    let _awake = (!smoke).then(|| KeepAwake::start(&testbox.path)).transpose()?;
    let rounds = options.rounds();
    let start = Instant::now();
    let runs_per_round: usize = comparisons.iter().map(|comparison| comparison.runs()).sum();
    let mut done = 0;
    for round in 0..rounds {
        for (comparison, paths) in &started {
            run_round(round, comparison, paths, options.duration(), &testbed, results)?;
            done += comparison.runs();
            let left = estimate_remaining(done, runs_per_round * rounds as usize, start.elapsed())
                .unwrap_or_default();
            println!(
                "    round {} of {rounds}: {:<20} {:>3} min left, load {:.1}",
                round + 1,
                comparison.name,
                left.as_secs().div_ceil(60),
                runner::load_average()?,
            );
        }
        report::build(comparisons, results).write(smoke)?;
    }
    if options.is_selected(skep_only::NAME) {
        results.skep_only = testbed.skep.measure_skep_only()?;
    }
    Ok(())
}

/// Starts what the comparison needs, and returns a working path for each candidate.
fn prepare(comparison: &Comparison, testbed: &Testbed) -> Result<Vec<NetworkPath>> {
    let mut paths = Vec::new();
    for side in comparison.candidates {
        let name = || format!("{}: {}", comparison.name, side.name);
        let path = (side.path)(testbed).with_context(name)?;
        path.wait_until_ready(&comparison.workloads[0])
            .with_context(name)?;
        paths.push(path);
    }
    Ok(paths)
}

/// Runs one round of a comparison. Each workload runs on all candidates in quick succession, so background
/// load affects them equally.
fn run_round(
    round: u32,
    comparison: &Comparison,
    paths: &[NetworkPath],
    duration: Duration,
    testbed: &Testbed,
    results: &mut Results,
) -> Result<()> {
    if let Some(nic) = comparison.nic {
        testbed.set_nic(nic, true)?;
    }
    let mut run = |watched: bool| {
        for workload in comparison.workloads {
            let sides = comparison.candidates.iter().zip(paths);
            for (side, path) in sides.filter(|(side, _)| side.is_watched == watched) {
                results.rows.push(Row {
                    round,
                    comparison: comparison.name,
                    workload: workload.name,
                    candidate: side.name,
                    load: runner::load_average()?,
                    sample: path.run(workload, duration)?,
                });
            }
        }
        Ok(())
    };
    // Alternate whether the watched or the unwatched candidate runs first.
    let is_even = round.is_multiple_of(2);
    for watched in [!is_even, is_even] {
        if !comparison
            .candidates
            .iter()
            .any(|side| side.is_watched == watched)
        {
            continue;
        }
        if watched {
            testbed.skep.with_flows_reader(|| run(true))?;
        } else {
            run(false)?;
        }
    }
    if let Some(nic) = comparison.nic {
        testbed.set_nic(nic, false)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(only: &[&str]) -> Options {
        Options {
            rounds: 1,
            ms: 20,
            quick: false,
            only: only.iter().map(ToString::to_string).collect(),
            agent: Agent::default(),
        }
    }

    #[test]
    fn only_matches_substrings_and_rejects_unknown_names() {
        let kernel = Kernel::default();
        assert!(options(&[]).is_selected(packet_cost::NAME) && options(&[]).check([&kernel]).is_ok());
        let vip = options(&["VIP"]);
        assert!(
            vip.is_selected("VIP on one node") && !vip.is_selected("names") && vip.check([&kernel]).is_ok()
        );
        let error = options(&["VIP", "vpi"]).check([&kernel]).unwrap_err().to_string();
        assert!(
            error.contains("--only vpi") && error.contains("published port"),
            "{error}"
        );
    }

    #[test]
    fn only_rejects_a_part_that_the_kernel_cannot_run() {
        let full = Kernel {
            has_ipvs: true,
            has_esp: true,
            has_wireguard: true,
            ..Kernel::default()
        };
        for (part, needs_feature) in [
            ("IPVS", true),
            ("IPsec", true),
            ("in the kernel", true),
            ("in user space", false),
        ] {
            let runs_on = |kernel: &Kernel| options(&[part]).check([kernel]).is_ok();
            assert_eq!(runs_on(&full), needs_feature, "{part}");
            assert_eq!(runs_on(&Kernel::default()), !needs_feature, "{part}");
        }
    }
}
