//! Tests the upgrade from the baseline's package, on three machines of its own. The old program makes the
//! swarm, so the new program must read the old state, take over the old eBPF maps, and work beside old
//! managers.

use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use parking_lot::Mutex;
use skep_tests::machines::Machines;
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, Docker};
use skep_tests::{SessionKind, until};

use super::operations::{make_swarm, under_load, wait_for_level, wait_until_all_nodes_respond};
use super::{DEFAULT_TIMEOUT, Fixture, install};

pub const TESTS: &[Test<Fixture>] = &[slow("the_baseline_is_upgraded", the_baseline_is_upgraded)];

const OLD: &str = "/root/skep-baseline.deb";
const NEW: &str = "/root/skep.deb";
const NEWEST_LEVEL: &str = "the newest that its nodes know";
/// The pause between two writes, and between two requests on a connection.
const INTERVAL: Duration = Duration::from_millis(200);

/// Copies the baseline's package to the machines.
pub fn build_fixture(machines: Machines, package: &Path) -> Result<Fixture> {
    machines.on_all(|machine| machine.put(package, OLD))?;
    Ok(Fixture {
        machines,
        bare: Mutex::new(None),
    })
}

fn the_baseline_is_upgraded(fixture: &Fixture) -> Result<()> {
    fixture.machines.on_all(|machine| install(machine, OLD))?;
    make_swarm(fixture)?;
    let (first, third) = (fixture.machine(1), fixture.machine(3));
    first.sh("printf old | docker secret create password -")?;
    let upgrade = || {
        for package in [NEW, OLD, NEW] {
            install_one_by_one(fixture, package)?;
        }
        // Not every build brings a new level.
        if !first.sh("skep upgrade status")?.contains(NEWEST_LEVEL) {
            println!("    {}", first.sh("skep upgrade finish")?);
        }
        wait_for_level(third, NEWEST_LEVEL)
    };
    with_connections(fixture, || with_writes(fixture, || under_load(fixture, upgrade)))?;
    third.docker_ok(&["service", "update", "--quiet", "--secret-add", "password", "web"])?;
    wait_until_all_nodes_respond(fixture)?;
    let secret = third
        .sh("docker exec $(docker ps --quiet --filter name=web | head -n 1) cat /run/secrets/password")?;
    ensure!(secret == "old", "the secret is {secret:?}");
    Ok(())
}

fn install_one_by_one(fixture: &Fixture, package: &str) -> Result<()> {
    for machine in &fixture.machines.all {
        let program = || machine.sh("sha256sum </proc/$(systemctl show --value --property MainPID skep)/exe");
        let before = program()?;
        install(machine, package)?;
        swarm::wait_for_nodes(machine, 3, DEFAULT_TIMEOUT)?;
        ensure!(program()? != before, "{} still runs its program", machine.name());
        // Each version writes, and each version reads.
        for writer in &fixture.machines.all {
            let label = format!("by={}", writer.name());
            writer.docker_ok(&["service", "update", "--detach", "--label-add", &label, "web"])?;
            let inspect = format!(
                "docker service inspect web | grep '\"by\": \"{}\"'",
                writer.name()
            );
            until(&label, DEFAULT_TIMEOUT, || {
                fixture.machines.on_all(|reader| reader.sh(&inspect)).map(Some)
            })?;
        }
    }
    Ok(())
}

/// Connections that are open through each machine must outlast `work`.
fn with_connections(fixture: &Fixture, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let (client, length) = (&fixture.machines.client, Duration::from_secs(3600));
    let mut running = Vec::new();
    for machine in &fixture.machines.all {
        let target = format!("{}:8080", machine.address());
        for kind in [SessionKind::Echo, SessionKind::Idle] {
            running.push(client.start_sessions(&target, kind, 10, length, INTERVAL)?);
        }
    }
    work()?;
    for sessions in running {
        let mut failed = sessions.stop()?;
        failed.retain(|session| !session.ok);
        ensure!(failed.is_empty(), "{failed:?}");
    }
    Ok(())
}

/// Creates configs through the machines in turn during `work`. A request may fail while an agent restarts, but
/// all managers must have each config whose request has succeeded.
fn with_writes(fixture: &Fixture, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let (stop, stopped) = mpsc::channel::<()>();
    let write = move || {
        let mut created = Vec::new();
        for (number, machine) in fixture.machines.all.iter().cycle().enumerate() {
            let name = format!("write{number}");
            match machine.sh(&format!("printf data | docker config create {name} -")) {
                Ok(_) => created.push(name),
                Err(error) => println!("    {name} has failed: {error:#}"),
            }
            if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                break;
            }
        }
        created
    };
    let created = std::thread::scope(|scope| {
        let writer = scope.spawn(write);
        let done = work();
        drop(stop);
        let created = writer.join().map_err(|_| anyhow!("the writer has panicked"));
        done.and(created)
    })?;
    ensure!(created.len() > 20, "only {} writes", created.len());
    until("all configs", DEFAULT_TIMEOUT, || {
        for machine in &fixture.machines.all {
            let listed = machine.docker_ok(&["config", "ls", "--format", "{{.Name}}"])?;
            let lost = created
                .iter()
                .find(|name| !listed.lines().any(|line| line == *name));
            ensure!(lost.is_none(), "{} lacks {lost:?}", machine.name());
        }
        Ok(Some(()))
    })?;
    println!("    all managers have the {} confirmed writes", created.len());
    Ok(())
}
