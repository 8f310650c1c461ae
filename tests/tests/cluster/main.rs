//! Basic tests on three nodes with the stock docker CLI. Most tests share the swarm and the service that
//! `basics.rs` builds. The tests in `cloud.rs` and in `volumes.rs` share other clusters, and the rest build
//! their own. `tests/tests/swarm/` has more tests, sorted by topic.

mod advice;
mod agent_restarts;
mod alert_rules;
mod alerts;
mod autolock_quorum;
mod baseline;
mod basics;
mod cached_images;
mod cloud;
mod connectivity;
mod docker_socket;
mod doctor;
mod everyday_use;
mod faults;
mod hidden_values;
mod lost_hosts;
mod migrate_port_forwarding;
mod migrate_rescue;
mod migrate_running_tasks;
mod node_lifecycle;
mod paging;
mod partial_faults;
mod rate_limit;
mod recovery;
mod replaced_programs;
mod unattended;
mod user_errors;
mod volumes;

use std::process::ExitCode;
use std::time::Duration;

use skep_tests::{Cluster, suite};

/// The timeout for anything whose speed is not under test.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let tests: Vec<suite::Test<Cluster>> = [
        basics::BEFORE,
        everyday_use::TESTS,
        user_errors::TESTS,
        docker_socket::TESTS,
        doctor::TESTS,
        connectivity::TESTS,
        alerts::TESTS,
        agent_restarts::TESTS,
        // From here on, node 3 may have no task of `web`.
        faults::TESTS,
        alert_rules::TESTS,
        basics::AFTER,
    ]
    .concat();
    let shared = suite::run(basics::build, &tests);
    // These groups mostly wait, so they run in parallel.
    let [lone, others, moves] = std::thread::scope(|scope| {
        let lone = scope.spawn(|| {
            suite::all([
                suite::run_without_fixture(
                    &[
                        autolock_quorum::TESTS,
                        volumes::bind_mounts::TESTS,
                        volumes::nested::TESTS,
                        volumes::newest_data::TESTS,
                        volumes::older_data::TESTS,
                        volumes::one_name::TESTS,
                        volumes::readers::TESTS,
                        volumes::two_writers::TESTS,
                        volumes::unmounted::TESTS,
                        volumes::dead_plugin::TESTS,
                        volumes::new_disk::TESTS,
                        volumes::prune::TESTS,
                    ]
                    .concat(),
                ),
                cloud::run(),
            ])
        });
        let others = suite::run_without_fixture(
            &[
                advice::TESTS,
                alert_rules::WITHOUT_CLUSTER,
                baseline::TESTS,
                cached_images::TESTS,
                doctor::ON_OWN_NODE,
                hidden_values::TESTS,
                lost_hosts::TESTS,
                node_lifecycle::TESTS,
                migrate_rescue::TESTS,
                migrate_running_tasks::TESTS,
                migrate_port_forwarding::TESTS,
                paging::TESTS,
                partial_faults::TESTS,
                rate_limit::TESTS,
                replaced_programs::TESTS,
                unattended::TESTS,
                volumes::disk_full::TESTS,
            ]
            .concat(),
        );
        let moves = suite::run(volumes::Fixture::build, &volumes::tests());
        [lone.join().unwrap_or(ExitCode::FAILURE), others, moves]
    });
    suite::all([shared, lone, others, moves])
}
