//! Tests the features of Swarm mode on three managers, with the stock docker CLI. This file sets the order of
//! the tests, and each topic has its own file.
//!
//! The tests share the swarm, so each test must leave it unchanged. The tests print timings, but fail only if
//! a guarantee is broken. Tests that break a swarm are in `tests/tests/cluster/`.

mod clients;
mod compose;
mod compose_parity;
mod cron;
mod database_servers;
mod disk_faults;
mod dns;
mod encryption;
mod export;
mod fixture;
mod flows;
mod host_networking;
mod ipv6;
mod isolation;
mod local_images;
mod networks;
mod node_rejoin;
mod placement;
mod registry;
mod roles_and_tokens;
mod secrets;
mod service_modes;
mod service_options;
mod task_netfilter;
mod updates;
mod updates_under_load;
mod volume_moves;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::suite;

use fixture::Fixture;

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let tests: Vec<suite::Test<Fixture>> = [
        fixture::TESTS,
        updates::TESTS,
        updates_under_load::TESTS,
        service_modes::TESTS,
        cron::TESTS,
        secrets::TESTS,
        export::TESTS,
        compose::TESTS,
        service_options::TESTS,
        placement::TESTS,
        volume_moves::TESTS,
        database_servers::TESTS,
        networks::TESTS,
        dns::TESTS,
        flows::TESTS,
        host_networking::TESTS,
        ipv6::TESTS,
        registry::TESTS,
        local_images::TESTS,
        encryption::TESTS,
        clients::logs::TESTS,
        clients::api::TESTS,
        clients::attachments::TESTS,
        clients::sockets::TESTS,
        clients::remote_tasks::TESTS,
        clients::port_forward::TESTS,
        clients::tools::TESTS,
        clients::platforms::TESTS,
        clients::metrics::TESTS,
        clients::third_party::TESTS,
        roles_and_tokens::TESTS,
        node_rejoin::TESTS,
        disk_faults::TESTS,
        // This test deletes Docker's firewall rules. It is the gate's last, so that one swarm serves the gate.
        isolation::TESTS,
        // This test leaves its stacks and volumes behind.
        compose_parity::TESTS,
    ]
    .concat();
    suite::run(Fixture::build, &tests)
}
