//! Repeats the probes that cross nodes, and the comparison of DNS responses, with direct paths on. The switch
//! drops VXLAN meanwhile, so a probe succeeds only on a direct path.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::switch_rules::SwitchRules;
use skep_tests::{http, until};

use super::table::Probe::{InternetToMeshPort, LanToMeshPort, TaskToOtherNodesTask};
use super::table::{Outcome, Probe, ROWS, Row};
use super::{Side, TIMEOUT};
use crate::resolver;

/// Clients' packets use VXLAN for a minute after a service's tasks change.
const OPEN_TIMEOUT: Duration = Duration::from_secs(120);
/// Matches the inner EtherType of IPv4, so that the nodes' connectivity tests still pass.
const DROP_VXLAN: &str = "udp dport 4789 @th,224,16 0x0800 drop";
/// Makes the internet's client dial the node's data path address, because the mesh uses VXLAN for all others.
const DIAL_DATA_PATH: &str = "table ip direct { chain dial { type nat hook output priority -100; \
                              ip daddr 192.168.50.101 tcp dport 8080 dnat to 192.168.50.1; }; }";

/// Returns a message for each check that fails.
pub(super) fn run(side: &Side<'_>) -> Result<Vec<String>> {
    side.cluster.client.exec(&["nft", DIAL_DATA_PATH])?.ok()?;
    side.node().skep(&["net", "direct", "on"])?;
    wait_for_tests(side)?;
    let mut failures = Vec::new();
    if let Err(error) = resolver::compare_on_direct_path(side.cluster, &side.addresses[1]) {
        failures.push(format!("Skep with direct paths, DNS: {error:#}"));
    }
    for row in ROWS.iter().filter(|row| crossing(row).next().is_some()) {
        let failure = run_row(side, row).with_context(|| row.name)?;
        let name = format!("Skep with direct paths, {}", row.name);
        println!("    {name}: {}", failure.as_deref().unwrap_or("as expected"));
        failures.extend(failure.map(|failure| format!("{name}: {failure}")));
    }
    Ok(failures)
}

/// The row's probes that can take a direct path, and their outcomes.
fn crossing(row: &Row) -> impl Iterator<Item = (Probe, Outcome)> {
    let all = row
        .expected
        .iter()
        .map(|&(probe, outcome)| (probe, row.in_skep(probe, outcome)));
    all.filter(|(probe, _)| matches!(probe, TaskToOtherNodesTask | LanToMeshPort | InternetToMeshPort))
}

/// Applies the row while the paths are open.
fn run_row(side: &Side<'_>, row: &Row) -> Result<Option<String>> {
    open(side, crossing(row).map(|(probe, _)| probe))?;
    let check = || crossing(row).try_for_each(|(probe, outcome)| side.expect(probe, outcome));
    if !row.stops_fast_path {
        let _switch = SwitchRules::add(side.cluster, &[DROP_VXLAN])?;
        // A restart of the agent would close the paths.
        let row = Row {
            agent_options: &[],
            ..*row
        };
        return side.with_row(&row, check);
    }
    let failure = side.with_row(row, || {
        until("the end of direct paths", TIMEOUT, || {
            let reasons = test_paths(side)?;
            let is_off = reasons.iter().any(|reason| reason.contains("fast path is off"));
            ensure!(is_off, "{reasons:?}");
            Ok(Some(()))
        })?;
        check()
    })?;
    wait_for_tests(side)?;
    Ok(failure)
}

/// Waits until each probe succeeds without VXLAN.
fn open(side: &Side<'_>, probes: impl IntoIterator<Item = Probe>) -> Result<()> {
    let _switch = SwitchRules::add(side.cluster, &[DROP_VXLAN])?;
    for probe in probes {
        until("a direct path", OPEN_TIMEOUT, || {
            side.expect(probe, probe.baseline()).map(Some)
        })?;
    }
    Ok(())
}

/// Waits until all paths pass their tests. A successful test also ends a path's pause after earlier failures.
fn wait_for_tests(side: &Side<'_>) -> Result<()> {
    let waited = until("successful tests of all paths", TIMEOUT, || {
        let reasons = test_paths(side)?;
        let have_passed = reasons.len() >= 2 && reasons.iter().all(|reason| reason == "test packets pass");
        ensure!(have_passed, "{reasons:?}");
        Ok(Some(()))
    });
    waited.map(drop)
}

/// Tests the paths of both nodes, and returns the reason for each path's state.
fn test_paths(side: &Side<'_>) -> Result<Vec<String>> {
    let results = http::request(side.node(), "POST", "/skep/swarm/direct/test", None)?.json()?;
    let paths = results["paths"].as_array().with_context(|| results.to_string())?;
    let reasons = paths.iter().filter_map(|path| path["reason"].as_str());
    Ok(reasons.map(String::from).collect())
}
