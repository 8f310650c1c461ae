//! Lists the tests of nextest that the gate or plain `cargo xtask test` leave out. Suites mark their tests
//! themselves (`tests/src/suite/list.rs`), and `smoke.rs` chooses among the demos and benchmarks.

use skep_tests::suite::Selection;

/// Filtersets of nextest. A test that none of them matches is in the gate.
const SLOW: &[&str] = &[
    // Long random histories. The gate has shorter tests of the same code.
    "test(=search_simulation_swarm)",
    "test(containers_write_only_to_the_valid_copy)",
    "test(every_task_runs_again_in_both_directions)",
    "test(only_failures_use_up_attempts)",
    "test(two_writers_never_run_in_a_thousand_random_histories)",
    "test(large_swarms::quiet_swarm_)",
    // Minutes of simulated time. The gate has other tests of a leader that steps down.
    "test(/partial_faults::(elections_back_off|a_leader_that_most|slow_disks)/)",
    // Many ports, connections or restarts. The gate has smaller tests of the same programs.
    "binary(ebpf) & test(/ten_thousand_ports|one_that_the_task_closed|its_task_stay_distinct/)",
    "binary(ebpf) & test(/loses_no_packet|idle_flows_survive/) - test(upgrade_loses_no_packet_with_clsact)",
    "binary(ebpf) & test(/scaling_while_entry_node_changes|opened_while_tables_differ/)",
    // Variants that mostly wait. The gate has other tests of certificates, backups and standbys.
    "binary(acme) & test(/waits_for_all_name_servers|new_leader_resumes|failing_domain/)",
    "binary(folders) & test(/complete_or_missing|each_recovery_point/)",
    "test(a_real_server_stores_files_and_refuses_wrong_keys)",
    // Browsers. The gate has the dashboard's main paths.
    "test(=the_dashboard_in_a_browser)",
    "test(=applications_work_in_a_browser)",
    // Variants for each file system.
    "binary(folders) & test(/on_(xfs|btrfs|tmpfs)|reflink/)",
];

/// Filtersets of the gate's tests that plain `cargo xtask test` leaves out, too.
const NOT_BASIC: &[&str] = &[
    // Random histories and fuzzers.
    "test(/(^|::)search_/)",
    "package(skep-orchestrator) & test(/^tests::(updates|properties|volume_model)::/)",
    "package(skep-failover) & test(/^simulation::/)",
    // Large sizes.
    "test(/ten_thousand|1000_nodes/)",
];

/// Returns nextest's arguments for a selection.
pub fn nextest_arguments(selection: Selection) -> Vec<String> {
    let slow = SLOW.join(" | ");
    let filter = match selection {
        Selection::All => return Vec::new(),
        Selection::Slow => slow,
        Selection::Gate => format!("not ({slow})"),
        Selection::Basic => format!("not ({slow} | ({}))", NOT_BASIC.join(") | (")),
    };
    // All tests of a target may be in the other tier.
    vec!["--no-tests=pass".into(), "--filterset".into(), filter]
}
