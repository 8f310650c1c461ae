//! Tests the HTTP gateway on a swarm of three nodes, with the stock docker CLI and curl. This file sets the order of the tests, and
//! each topic has its own file.
//!
//! The tests share the swarm. They print timings, but fail only if a guarantee is broken.

mod balancer;
mod certificates;
mod changes;
mod live;
mod networks;
mod page;
mod protection;
mod routes;
mod stacks;
mod stage;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::suite;

use stage::Fixture;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let tests: Vec<suite::Test<Fixture>> = [
        routes::TESTS,
        stacks::TESTS,
        networks::TESTS,
        balancer::TESTS,
        page::TESTS,
        certificates::TESTS,
        changes::TESTS,
        live::TESTS,
        protection::TESTS,
        stage::TESTS,
    ]
    .concat();
    suite::run_with_reset(Fixture::build, Fixture::reset, &tests)
}
