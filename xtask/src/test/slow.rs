//! Lists the tests of nextest that the gate leaves out. Suites mark their slow tests themselves
//! (`tests/src/suite/list.rs`), and `smoke.rs` chooses among the demos and benchmarks.

use skep_tests::suite::Selection;

/// Filtersets of nextest. A test that none of them matches is in the gate.
const SLOW: &[&str] = &["test(=search_simulation_swarm)"];

/// Returns nextest's arguments for a selection.
pub fn nextest_arguments(selection: Selection) -> Vec<String> {
    let slow = SLOW.join(" | ");
    let filter = match selection {
        Selection::All => return Vec::new(),
        Selection::Slow => slow,
        Selection::Basic | Selection::Gate => format!("not ({slow})"),
    };
    // All tests of a target may be in the other tier.
    vec!["--no-tests=pass".into(), "--filterset".into(), filter]
}
