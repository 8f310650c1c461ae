//! Searches for faults on real clusters: `cargo xtask test faults [--seed N] [--minutes
//! M]`. `docs/contributing/testing.md` says what is checked.
//!
//! `schedule.rs` turns a seed into waves of faults, and `run.rs` plays them with `inject.rs`. Meanwhile,
//! `registers.rs`, `services.rs` and `traffic.rs` are the clients. `linearizability.rs` and
//! `health_checks.rs` check the result, and `planted.rs` tests these checks.

mod counters;
mod health_checks;
mod inject;
mod linearizability;
mod planted;
mod registers;
mod run;
mod schedule;
mod services;
mod traffic;

use std::time::Duration;

use anyhow::{Context, Result};

use counters::Counters;
use run::{OPERATIONS, Run};
use schedule::Schedule;

/// The longest that an election or the healing of the cluster may take, on a machine with far too much load.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
/// A void run is repeated, up to this many runs of one seed in all. So a harness that injects nothing cannot
/// pass.
const MAX_ATTEMPTS: usize = 3;

#[test]
fn search_faults_cluster() {
    skep_sim::search("faults", "cluster", 0..1, |seed| {
        let schedule = Schedule::from_seed(seed);
        match valid_run(seed, &schedule) {
            Ok(operations) => operations as u64,
            Err(error) => panic!("seed {seed}: {error:#}\nThe schedule has {schedule}"),
        }
    });
}

/// Runs the seed until a run is not void. Returns the number of operations that this run checked.
fn valid_run(seed: u64, schedule: &Schedule) -> Result<usize> {
    for _ in 0..MAX_ATTEMPTS {
        println!("seed {seed}");
        let mut run = Run::start(schedule.managers, schedule.workers, seed)?;
        for (number, wave) in (1..).zip(&schedule.waves) {
            println!("  wave {number}");
            run.wave(wave, |_| Ok(()))
                .with_context(|| format!("wave {number}"))?;
            if !run.void.is_empty() {
                break;
            }
        }
        if run.void.is_empty() {
            let mut tally = run.into_tally();
            tally.add("seeds", 1);
            println!("  passed. {tally}");
            add_to_totals(&tally)?;
            return Ok(tally.get(OPERATIONS));
        }
        println!("  VOID, and does not count: {}", run.void.join("; "));
        let mut tally = Counters::default();
        tally.add("void runs", 1);
        add_to_totals(&tally)?;
    }
    anyhow::bail!("all {MAX_ATTEMPTS} runs were void")
}

fn add_to_totals(tally: &Counters) -> Result<()> {
    if let Some(dir) = skep_sim::totals_dir() {
        println!(
            "  all runs: {}",
            tally.add_to_file(&dir.join("faults-tally.json"))?
        );
    }
    Ok(())
}
