//! Tests the HTTP gateway on a swarm of three nodes, with the stock docker CLI and curl. This file sets the
//! order of the tests, and each topic has its own file.
//!
//! The tests share the swarm, so each test must remove its services. The tests print timings, but fail only
//! if a guarantee is broken.

mod certificates;
mod dashboard_api;
mod dashboard_browser;
mod default_egress;
mod examples;
mod fail_closed;
mod fixture;
mod load_balancer;
mod networks;
mod policy;
mod policy_audit;
mod policy_bypasses;
mod routes;
mod status;
mod traefik_stacks;
mod updates_under_load;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::suite;

use fixture::Fixture;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let tests: Vec<suite::Test<Fixture>> = [
        routes::TESTS,
        traefik_stacks::TESTS,
        networks::TESTS,
        policy::TESTS,
        policy_audit::TESTS,
        policy_bypasses::TESTS,
        default_egress::TESTS,
        load_balancer::TESTS,
        dashboard_browser::TESTS,
        certificates::TESTS,
        updates_under_load::TESTS,
        dashboard_api::TESTS,
        fail_closed::TESTS,
        examples::TESTS,
        status::TESTS,
        fixture::TESTS,
    ]
    .concat();
    suite::run(Fixture::build, &tests)
}
