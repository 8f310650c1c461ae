//! Tests floating IPs on swarms of five, two and seven nodes, mainly when nodes die. This file sets the order
//! of the tests, and each topic has its own file.
//!
//! The tests share their swarm, so each test must leave all nodes running. The tests print timings, but fail
//! only if a guarantee is broken.

mod allow_list;
mod deny_list;
mod dns_zones;
mod dsr_check;
mod ecmp;
mod failover;
mod failure_detection;
mod fixture;
mod handover;
mod isolated_node;
mod minority;
mod modes;
mod quorum_loss;
mod scaling;
mod sessions;
mod two_nodes;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::suite;

use fixture::Fixture;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let five: Vec<suite::Test<Fixture>> = [
        fixture::TESTS,
        modes::TESTS,
        dsr_check::TESTS,
        allow_list::TESTS,
        deny_list::TESTS,
        dns_zones::TESTS,
        ecmp::TESTS,
        handover::TESTS,
        failure_detection::TESTS,
        isolated_node::TESTS,
        failover::TESTS,
        scaling::BEGIN,
        quorum_loss::TESTS,
        minority::TESTS,
    ]
    .concat();
    let code = suite::all([
        suite::run(fixture::build_shared, &five),
        suite::run(|| Fixture::build("pair", 2, 2), two_nodes::TESTS),
        suite::run_without_fixture(scaling::END),
    ]);
    scaling::clean_up();
    code
}
