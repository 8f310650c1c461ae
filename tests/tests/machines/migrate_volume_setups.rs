//! Migrates a Docker swarm with ordinary stacks that have volumes (`tests/src/volume_setups/table.rs`), in one
//! run. All tasks must run again, on the hosts that have their data.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::machines::{Machine, Machines};
use skep_tests::suite::{Test, slow};
use skep_tests::volume_setups::{Version, ensure_pins_hold, label_nodes};
use skep_tests::{command, until};

use crate::migrate_multi_host::{allow_ssh, with_diagnostics};
use crate::{DEFAULT_TIMEOUT, install};

pub const TESTS: &[Test<Machines>] = &[slow("ordinary_stacks_with_volumes_migrate", |machines| {
    with_diagnostics(machines, || migrate(machines))
})];

const MIGRATION_TIMEOUT: Duration = Duration::from_secs(600);
const STACKS: Version = Version {
    image: "busybox:latest",
    has_late_services: true,
};

fn migrate(machines: &Machines) -> Result<()> {
    let first = machines.machine(1);
    allow_ssh(machines)?;
    first.sh("docker swarm init")?;
    let token = first.sh("docker swarm join-token --quiet worker")?;
    for machine in &machines.all[1..] {
        machine.sh(&format!("docker swarm join --token {token} {}", first.address()))?;
    }
    label_nodes(first)?;
    STACKS.deploy(first, |name, content| {
        let path = format!("/root/{name}");
        first
            .run(&["sh", "-ec", r#"printf %s "$1" >"$0""#, &path, content])?
            .ok()?;
        Ok(path)
    })?;
    machines.on_all(|machine| install(machine, "/root/skep.deb"))?;
    let before = STACKS.wait(first, &[]).context("in Swarm")?;

    command::run(
        &mut first.command(&["skep", "migrate", "run", "--yes"])?,
        MIGRATION_TIMEOUT,
    )?
    .ok()?;
    ensure_pins_hold(&before, &STACKS.wait(first, &[]).context("in Skep")?)?;
    until("a status without other findings", DEFAULT_TIMEOUT, || {
        check_status(first).map(Some)
    })
    .map(drop)
}

/// Swarm spreads the services that share a volume over its nodes, and Skep reports that. The second machine
/// may lack the memory controller.
fn check_status(manager: &Machine) -> Result<()> {
    let status: Value = serde_json::from_str(&manager.sh("skep status --format json")?)?;
    let mut findings = status["findings"].as_array().context("no findings")?.iter();
    ensure!(
        findings.all(|finding| finding["id"] == "volume-split" || finding["id"] == "docker-memory"),
        "{}",
        status["findings"]
    );
    Ok(())
}
