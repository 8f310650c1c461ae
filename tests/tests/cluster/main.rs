//! Basic tests on three nodes with the stock docker CLI. Most tests share one swarm and run in a fixed order,
//! beginning with `basics.rs` (the first service). Four groups have their own clusters: `autolock_quorum.rs`
//! with `recovery.rs`, `node_lifecycle.rs` (one node), `cloud.rs`, and `migrate_rescue.rs` (migration from
//! Docker Swarm). `tests/tests/swarm/` has more tests, sorted by topic.

mod agent_restarts;
mod alert_rules;
mod alerts;
mod autolock_quorum;
mod basics;
mod cloud;
mod connectivity;
mod docker_socket;
mod doctor;
mod everyday_use;
mod faults;
mod migrate_port_forwarding;
mod migrate_rescue;
mod node_lifecycle;
mod recovery;
mod user_errors;
mod volumes;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use skep_tests::{Cluster, suite};

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    // The layer `basics` sets this variable. These tests need only the tools of the demo.
    if std::env::var_os("SKEP_BASICS_ONLY").is_some() {
        return suite::run(
            build,
            &[basics::BEFORE, everyday_use::TESTS, faults::TESTS, basics::AFTER].concat(),
        );
    }
    let tests: Vec<suite::Test<Cluster>> = [
        basics::BEFORE,
        everyday_use::TESTS,
        user_errors::TESTS,
        docker_socket::TESTS,
        doctor::TESTS,
        connectivity::TESTS,
        alerts::TESTS,
        agent_restarts::TESTS,
        faults::TESTS,
        alert_rules::TESTS,
        basics::AFTER,
    ]
    .concat();
    let shared = suite::run(build, &tests);
    // These groups mostly wait, so they run in parallel.
    let [lone, others, moves] = std::thread::scope(|scope| {
        let lone = scope.spawn(|| {
            suite::all([
                suite::run(
                    || Ok(()),
                    &[autolock_quorum::TESTS, volumes::newest_data::TESTS].concat(),
                ),
                cloud::run(),
            ])
        });
        let others = suite::run(
            || Ok(()),
            &[
                node_lifecycle::TESTS,
                migrate_rescue::TESTS,
                migrate_port_forwarding::TESTS,
                &volumes::disk_full::tests(),
            ]
            .concat(),
        );
        let moves = suite::run_with_reset(
            volumes::Fixture::build,
            volumes::Fixture::reset,
            &volumes::tests(),
        );
        [lone.join().unwrap_or(ExitCode::FAILURE), others, moves]
    });
    suite::all([shared, lone, others, moves])
}

fn build() -> Result<Cluster> {
    let cluster = Cluster::builder("test").nodes(3).build()?;
    println!("{}", cluster.summary());
    Ok(cluster)
}
