//! Tests that this build reads the files in `tests/baseline/`. The steps are in `tests/src/baseline.rs`, beside
//! those that write the files.

use skep_tests::baseline;
use skep_tests::suite::{Test, gate};

pub const TESTS: &[Test<()>] = &[gate("the_state_of_the_baseline_is_read", |()| baseline::check())];
