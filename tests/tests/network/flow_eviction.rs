//! Tests that a node evicts flows when its flow table is full, and that the node reports the eviction.
//! `ebpf/programs/tests/ebpf/flow_table_pressure.rs` tests which flows are evicted.

use std::time::Duration;

use anyhow::{Result, ensure};
use skep_tests::until;

use super::fixture::Fixture;

/// The size of the flow table on a node that does not know its memory size.
const LIMIT: usize = 131_072;
/// The node checks its flows every 10 s, and reports its problems every 5 s.
const TIMEOUT: Duration = Duration::from_secs(40);

pub fn full_flow_table_evicts_and_is_reported(fixture: &Fixture) -> Result<()> {
    ensure!(!fixture.request("problems")?.contains("flow-table"));
    let zeros = |count: usize| "0 ".repeat(count);
    // The bytes of `FlowKey` and `FlowValue`: TCP to a published port, established, and last seen in the far
    // future.
    let key = format!("0 0 0 0 6 2 {}%d %d %d 0", zeros(34));
    let value = format!("{}1 1 {}255 255 255 127 {}", zeros(36), zeros(6), zeros(8));
    let line =
        format!(r#""map update pinned FLOWS key {key} value {value}\n", n / 65536, n / 256 % 256, n % 256"#);
    // Earlier tests may have left some flows.
    let lines = format!("awk 'BEGIN {{ for (n = 0; n < {LIMIT} - 500; n++) printf {line} }}'");
    fixture.sh(&format!(
        "cd /sys/fs/bpf/skep/v* && {lines} | bpftool batch file -"
    ))?;
    until("the node has evicted flows", TIMEOUT, || {
        let problems = fixture.request("problems")?;
        Ok(problems.contains("was full recently").then_some(()))
    })?;
    Ok(())
}
