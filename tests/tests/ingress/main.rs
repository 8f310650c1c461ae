//! Tests ingress addresses on swarms of five, two and seven nodes, mainly when nodes die. This file sets the order of the tests, and each
//! topic has its own file.
//!
//! The tests share their swarm, so each test must leave all nodes running. The tests print timings, but fail only if a guarantee is
//! broken.

mod allow;
mod alone;
mod holder;
mod load;
mod managers;
mod marks;
mod modes;
mod outside;
mod pair;
mod planned;
mod scaling;
mod stage;
mod zones;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::suite;

use stage::Fixture;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let five: Vec<suite::Test<Fixture>> = [
        stage::TESTS,
        modes::TESTS,
        allow::TESTS,
        zones::TESTS,
        outside::TESTS,
        planned::TESTS,
        marks::TESTS,
        alone::TESTS,
        holder::TESTS,
        scaling::BEGIN,
        managers::TESTS,
    ]
    .concat();
    let code = suite::all([
        suite::run_with_reset(|| Fixture::build("ingress", 5, 3), Fixture::reset, &five),
        suite::run_with_reset(|| Fixture::build("pair", 2, 2), Fixture::reset, pair::TESTS),
        suite::run(|| Ok(()), scaling::END),
    ]);
    scaling::clean_up();
    code
}
