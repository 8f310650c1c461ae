//! Simulates whole swarms with faults, each from one seed. The agents are the real ones, without their data plane. `docs/testing.md`
//! says what is checked, and how to repeat a seed.
//!
//! In reading order: `story` (the course of a seed), `world`, `faults`, the clients (`counter`, `services`, `operator`), `checks` and
//! `health`. Below them are the simulated parts: `host`, `engine`, `network` and `kernel`. `runner` gives each seed its own process.
#![expect(clippy::unwrap_used, reason = "the whole program is a test")]

mod checks;
mod counter;
mod engine;
mod faults;
mod health;
mod host;
mod network;
mod operator;
mod runner;
mod services;
mod story;
mod world;

use skep_orchestrator::planted::Bug;
use skep_sim_kernel as kernel;

use runner::{BUGS, Outcome, run};
use story::Length;

/// A simulation that needs more seeds to find a planted bug is too blind.
const MOST_SEEDS: u64 = 500;
/// This seed makes a swarm of three managers with slow heartbeats, which takes the least CPU time.
const CHEAP_SEED: u64 = 3;

#[test]
fn search_simulation_swarm() {
    let bug = runner::chosen_bug();
    skep_sim::search("simulation", "swarm", 1..2, |seed| {
        run(seed, bug, Length::Full).passed().checked
    });
}

#[test]
fn a_seed_repeats_every_step() {
    let digest = || run(CHEAP_SEED, None, Length::Short).passed().digest;
    assert_eq!(digest(), digest());
}

/// Returns the number of seeds that were needed, and the failure.
fn find(bug: Bug, length: Length) -> (u64, String) {
    for seed in 0..MOST_SEEDS {
        if let Outcome::Failed { reason, .. } = run(seed, Some(bug), length) {
            return (seed + 1, reason);
        }
    }
    panic!("{MOST_SEEDS} seeds do not find the bug {bug:?}");
}

/// A restart of a manager shows this bug, so most short seeds find it. Other bugs may need ten full seeds after any change of the code.
#[test]
fn a_planted_bug_is_found() {
    let (_, reason) = find(Bug::UnstoredVote, Length::Short);
    let effects = ["has forgotten term", "has two leaders"];
    assert!(effects.iter().any(|effect| reason.contains(effect)), "{reason}");
}

#[test]
#[ignore = "takes many minutes; docs/testing.md has the command"]
fn all_planted_bugs_are_found() {
    for bug in runner::chosen_bug().map_or(BUGS.to_vec(), |bug| vec![bug]) {
        let (seeds, reason) = find(bug, Length::Full);
        println!("{bug:?} is found after {seeds} seeds: {reason}");
    }
}

/// The process of one seed runs this test. Otherwise the test does nothing.
#[test]
#[ignore = "`runner.rs` starts it"]
fn one_seed() {
    runner::simulate();
}
