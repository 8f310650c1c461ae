//! Tests the upgrade from the real previous release, on three machines of its own. The old program makes the
//! swarm, so the new program must read the old state, take over the old eBPF maps, and work beside old
//! managers.

use std::path::Path;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use skep_tests::machines::Machines;
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, Docker};

use super::operations::{make_swarm, under_load, wait_for_level, wait_until_all_nodes_respond};
use super::{DEFAULT_TIMEOUT, Fixture, install};

pub const TESTS: &[Test<Fixture>] = &[slow(
    "the_previous_release_is_upgraded",
    the_previous_release_is_upgraded,
)];

const OLD: &str = "/root/skep-released.deb";
const NEW: &str = "/root/skep.deb";

/// Copies the package of the previous release to the machines.
pub fn build_fixture(machines: Machines, package: &Path) -> Result<Fixture> {
    machines.on_all(|machine| machine.put(package, OLD))?;
    Ok(Fixture {
        machines,
        bare: Mutex::new(None),
    })
}

fn the_previous_release_is_upgraded(fixture: &Fixture) -> Result<()> {
    let programs = || {
        fixture.machines.on_all(|machine| {
            machine.sh("sha256sum /proc/$(systemctl show --value --property MainPID skep)/exe | cut -c-64")
        })
    };
    fixture.machines.on_all(|machine| install(machine, OLD))?;
    make_swarm(fixture)?;
    let old = programs()?;
    let first = fixture.machine(1);
    let third = fixture.machine(3);
    first.sh("printf old | docker secret create password -")?;
    under_load(fixture, || {
        install(third, NEW)?;
        swarm::wait_for_nodes(third, 3, DEFAULT_TIMEOUT)?;
        // Each version writes, and the other version reads.
        third.sh("printf new | docker config create mode -")?;
        first.docker_ok(&["config", "inspect", "mode"])?;
        first.docker_ok(&["service", "update", "--quiet", "--label-add", "by=old", "web"])?;
        third.sh("docker service inspect web | grep '\"by\": \"old\"'")?;
        install(third, OLD)?;
        swarm::wait_for_nodes(third, 3, DEFAULT_TIMEOUT)?;
        fixture.machines.on_all(|machine| install(machine, NEW))?;
        swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
        Ok(())
    })?;
    let new = programs()?;
    ensure!(
        !new.iter().any(|sum| old.contains(sum)),
        "an old program still runs"
    );
    // Not every release brings a new level.
    if !first
        .sh("skep upgrade status")?
        .contains("the newest that its nodes know")
    {
        first.sh("skep upgrade finish")?;
    }
    wait_for_level(third, "the newest that its nodes know")?;
    third.docker_ok(&["service", "update", "--quiet", "--secret-add", "password", "web"])?;
    wait_until_all_nodes_respond(fixture)?;
    let secret = third
        .sh("docker exec $(docker ps --quiet --filter name=web | head -n 1) cat /run/secrets/password")?;
    ensure!(secret == "old", "the secret is {secret:?}");
    Ok(())
}
