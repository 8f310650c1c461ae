//! Checks the table's outcomes for mesh ports against Docker's own routing mesh, which needs IPVS in the
//! kernel. `cargo xtask vm --target oracle` runs this test. `host_configurations` checks the same outcomes in
//! Skep.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::{Cluster, Engine, ipvs};

use super::Side;
use super::table::{Outcome, Probe, ROWS, Row};

/// The time for an outcome after a change. It is short, because no agent must notice the change.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The first node's address on the network `ingress`. Tasks see it in place of the client's address.
const INGRESS_ADDRESS: &str = "10.0.0.2";

pub fn check(_: &()) -> Result<()> {
    ensure!(ipvs::is_supported()?, "the kernel has no IPVS");
    let builder = Cluster::builder("hostsm").nodes(2).engine(Engine::System);
    let cluster = builder.without_agent().build()?;
    println!("{}", cluster.summary());
    let side = Side::deploy(&cluster, false, true)?;
    ipvs::enable_forwarding(&cluster)?;
    let mut failures = Vec::new();
    for row in ROWS
        .iter()
        .filter(|row| mesh_probes(row.expected).next().is_some())
    {
        let failure = run_row(&side, row).with_context(|| row.name)?;
        println!(
            "    {}: {}",
            row.name,
            failure.as_deref().unwrap_or("as expected")
        );
        failures.extend(failure.map(|_| row.name));
    }
    ensure!(failures.is_empty(), "the table is wrong: {}", failures.join("; "));
    Ok(())
}

fn mesh_probes(outcomes: &[(Probe, Outcome)]) -> impl Iterator<Item = (Probe, Outcome)> {
    outcomes.iter().copied().filter(|(probe, _)| probe.uses_mesh())
}

/// Returns a message if an outcome is not as expected.
fn run_row(side: &Side<'_>, row: &Row) -> Result<Option<String>> {
    for (probe, _) in mesh_probes(row.expected) {
        side.expect(probe, masqueraded(probe.baseline()))
            .context("before the change")?;
    }
    let expect = |outcomes| {
        mesh_probes(outcomes)
            .try_for_each(|(probe, outcome)| side.expect_within(TIMEOUT, probe, masqueraded(outcome)))
    };
    side.with_row(row, || {
        expect(row.expected)?;
        let Some((script, outcomes)) = row.without_agent else {
            return Ok(());
        };
        side.sh(script)?;
        expect(outcomes).context("after the second script")
    })
}

fn masqueraded(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::SeenAs(_) => Outcome::SeenAs(INGRESS_ADDRESS),
        other => other,
    }
}
