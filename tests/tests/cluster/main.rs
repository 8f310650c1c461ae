//! Basic tests on three nodes with the stock docker CLI. Most tests share one swarm and run in a fixed order, beginning with `basics.rs` (the first service). Four groups have their own clusters: `autolock_quorum.rs` with `recovery.rs`, `node_lifecycle.rs` (one node), `cloud.rs`, and `migrate_rescue.rs` (migration from Docker Swarm). `tests/tests/swarm/` has more tests, sorted by topic.

mod alerts;
mod causes;
mod cloud;
mod doctor;
mod faults;
mod life;
mod limits;
mod lone;
mod moves;
mod passing;
mod points;
mod reach;
mod recovery;
mod relay;
mod rescue;
mod restarts;
mod users;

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
            &[points::BEFORE, users::TESTS, faults::TESTS, points::AFTER].concat(),
        );
    }
    let tests: Vec<suite::Test<Cluster>> = [
        points::BEFORE,
        users::TESTS,
        limits::TESTS,
        relay::TESTS,
        doctor::TESTS,
        reach::TESTS,
        alerts::TESTS,
        restarts::TESTS,
        faults::TESTS,
        causes::TESTS,
        points::AFTER,
    ]
    .concat();
    let shared = suite::run(build, &tests);
    // These groups mostly wait, so they run in parallel.
    let [lone, others, moves] = std::thread::scope(|scope| {
        let lone = scope.spawn(|| {
            suite::all([
                suite::run(|| Ok(()), &[lone::TESTS, moves::identity::TESTS].concat()),
                cloud::run(),
            ])
        });
        let others = suite::run(
            || Ok(()),
            &[life::TESTS, rescue::TESTS, passing::TESTS, &moves::full::tests()].concat(),
        );
        let moves = suite::run_with_reset(moves::Fixture::build, moves::Fixture::reset, &moves::tests());
        [lone.join().unwrap_or(ExitCode::FAILURE), others, moves]
    });
    suite::all([shared, lone, others, moves])
}

fn build() -> Result<Cluster> {
    let cluster = Cluster::builder("test").nodes(3).build()?;
    println!("{}", cluster.summary());
    Ok(cluster)
}
