//! Simulates entire swarms with faults, each from one seed. The agents are the real ones, without their data
//! plane. `docs/contributing/testing.md` says what is checked, and how to repeat a seed.
//!
//! In reading order: `scenario.rs` (the course of a seed), `world`, `faults`, the clients (`counter`,
//! `services`, `operator`), `checks`, `health`, `lasting_faults` and `partial_faults`. Below them are the
//! simulated parts: `host`, `engine`, `network` and `kernel`. `runner` gives each seed its own
//! process.

mod checks;
mod counter;
mod engine;
mod faults;
mod health;
mod host;
mod lasting_faults;
mod network;
mod operator;
mod partial_faults;
mod runner;
mod scenario;
mod services;
mod world;

use skep_sim_kernel as kernel;

use runner::run;
use scenario::Length;

/// This seed makes a swarm of three managers with slow heartbeats, which takes the least CPU time.
const CHEAP_SEED: u64 = 3;

#[test]
fn search_simulation_swarm() {
    skep_sim::search("simulation", "swarm", 1..2, |seed| {
        run(seed, Length::Full).checked
    });
}

#[test]
fn a_seed_repeats_every_step() {
    let digest = || run(CHEAP_SEED, Length::Short).digest;
    assert_eq!(digest(), digest());
}

/// The process of one seed runs this test. Otherwise the test does nothing.
#[test]
#[ignore = "`runner.rs` starts it"]
fn one_seed() {
    runner::simulate();
}
