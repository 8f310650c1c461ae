//! Tests the features of Swarm mode on three managers, with the stock docker CLI. This file sets the order of the tests, and each
//! topic has its own file.
//!
//! The tests share the swarm, so each test must leave it unchanged. The tests print timings, but fail only if a guarantee is broken.
//! Tests that break a swarm are in `tests/tests/cluster/`.

mod clients;
mod cron;
mod disks;
mod encryption;
mod export;
mod flows;
mod host;
mod ipv6;
mod isolation;
mod load;
mod members;
mod modes;
mod moves;
mod names;
mod networks;
mod nodes;
mod options;
mod placement;
mod registry;
mod secrets;
mod stage;
mod updates;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::suite;

use stage::Fixture;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let tests: Vec<suite::Test<Fixture>> = [
        stage::TESTS,
        updates::TESTS,
        load::TESTS,
        modes::TESTS,
        cron::TESTS,
        secrets::TESTS,
        export::TESTS,
        options::TESTS,
        placement::TESTS,
        moves::TESTS,
        networks::TESTS,
        names::TESTS,
        flows::TESTS,
        host::TESTS,
        ipv6::TESTS,
        isolation::TESTS,
        registry::TESTS,
        encryption::TESTS,
        clients::logs::TESTS,
        clients::api::TESTS,
        clients::attachments::TESTS,
        clients::sockets::TESTS,
        clients::elsewhere::TESTS,
        clients::forward::TESTS,
        clients::tools::TESTS,
        clients::metrics::TESTS,
        members::TESTS,
        nodes::TESTS,
        disks::TESTS,
    ]
    .concat();
    suite::run_with_reset(Fixture::build, Fixture::reset, &tests)
}
