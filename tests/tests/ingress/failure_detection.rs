//! Tests how soon a dead or cut-off node is removed from DNS, virtual IPs and published ports. A slow or
//! paused node must stay in use.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use skep_tests::client::{Background, unix_ms};
use skep_tests::suite::{Test, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{ConnectReport, Node};

use super::DEFAULT_TIMEOUT;
use super::fixture::{Fixture, PORT};

pub const TESTS: &[Test<Fixture>] = &[
    slow("a_slow_node_is_not_dead", a_slow_node_is_not_dead),
    slow(
        "dns_drops_partitioned_node_and_restores_it",
        dns_drops_partitioned_node_and_restores_it,
    ),
    slow(
        "connections_reach_live_tasks_when_a_node_dies",
        connections_reach_live_tasks_when_a_node_dies,
    ),
];

/// The limit for updating the tables, which normally takes about a second.
const MAX_DETECTION_MS: u128 = 5_000;

/// The addresses of a name from a certain time on.
#[derive(Debug, Deserialize)]
struct Resolution {
    unix_ms: u128,
    addresses: BTreeSet<Ipv4Addr>,
}

/// Resolves `name` from inside the container for some seconds, and records each change.
fn watch_name(node: &Node, container: &str, name: &str, seconds: u64) -> Result<Background> {
    node.start_inside(container, &["resolve", name, "--watch", &seconds.to_string()])
}

fn changes(load: Background) -> Result<Vec<Resolution>> {
    let text = load.output()?;
    let lines = text.lines();
    lines
        .map(|line| serde_json::from_str(line).with_context(|| format!("line {line:?}")))
        .collect()
}

/// A service with a name, tasks on all nodes and a port of its own.
fn named(fixture: &Fixture) -> Result<Vec<TaskContainer>> {
    let manager = fixture.leader()?;
    if swarm::replicas(manager, "named").is_err() {
        manager.docker_ok(&["network", "create", "-d", "overlay", "inner"])?;
        fixture.create(
            "named",
            5,
            8084,
            &["--network", "inner", "--replicas-max-per-node", "1"],
        )?;
    }
    fixture.wait_for_tasks("named", 5)
}

fn on(tasks: &[TaskContainer], node: usize) -> Result<&TaskContainer> {
    let mut found = tasks.iter().filter(|task| task.node == node);
    found
        .next()
        .with_context(|| format!("no task on node{node}: {tasks:?}"))
}

fn address_of(node: &Node, task: &TaskContainer) -> Result<Ipv4Addr> {
    let format = "{{.NetworkSettings.Networks.inner.IPAddress}}";
    let text = node.docker_ok(&["inspect", "--format", format, &task.id])?;
    text.parse()
        .with_context(|| format!("address of {}: {text:?}", task.name))
}

fn a_slow_node_is_not_dead(fixture: &Fixture) -> Result<()> {
    let tasks = named(fixture)?;
    let watches = [1, 2].map(|number| {
        let task = on(&tasks, number)?;
        watch_name(fixture.node(number), &task.name, "tasks.named", 10)
    });
    std::thread::sleep(Duration::from_secs(1));
    for number in [3, 4, 5] {
        fixture.node(number).pause(Duration::from_millis(300))?;
        std::thread::sleep(Duration::from_millis(500));
    }
    let hogs = fixture.node(3).starve(12)?;
    std::thread::sleep(Duration::from_secs(4));
    drop(hogs);
    for watch in watches {
        let resolutions = changes(watch?)?;
        ensure!(resolutions.len() == 1, "the name changed: {resolutions:?}");
        ensure!(resolutions[0].addresses.len() == 5, "{resolutions:?}");
    }
    Ok(())
}

fn dns_drops_partitioned_node_and_restores_it(fixture: &Fixture) -> Result<()> {
    let tasks = named(fixture)?;
    let cut = fixture.node(4);
    let gone = address_of(cut, on(&tasks, 4)?)?;
    let watches = [1, 5].map(|number| {
        let task = on(&tasks, number)?;
        watch_name(fixture.node(number), &task.name, "tasks.named", 8)
    });
    std::thread::sleep(Duration::from_secs(1));
    let cut_ms = unix_ms();
    cut.cut()?;
    std::thread::sleep(Duration::from_secs(3));
    let healed_ms = unix_ms();
    cut.heal()?;
    for watch in watches {
        let resolutions = changes(watch?)?;
        let lost = resolutions
            .iter()
            .find(|resolution| !resolution.addresses.contains(&gone));
        let lost = lost.with_context(|| format!("{gone} was never lost: {resolutions:?}"))?;
        let back = resolutions
            .iter()
            .find(|resolution| resolution.unix_ms > healed_ms && resolution.addresses.contains(&gone));
        let back = back.with_context(|| format!("{gone} did not come back: {resolutions:?}"))?;
        println!(
            "    lost {} ms after the cut, back {} ms after it was repaired",
            lost.unix_ms.saturating_sub(cut_ms),
            back.unix_ms - healed_ms
        );
        ensure!(lost.unix_ms < cut_ms + MAX_DETECTION_MS && back.unix_ms < healed_ms + MAX_DETECTION_MS);
    }
    fixture.wait_until_healthy()
}

fn none_failed(what: &str, connected: &ConnectReport) -> Result<()> {
    println!(
        "    {what}: {} connects, {} late, the slowest {:.0} ms",
        connected.connects, connected.late, connected.slowest_ms
    );
    ensure!(connected.failures.is_empty(), "{what}: {:?}", connected.failures);
    Ok(())
}

fn connections_reach_live_tasks_when_a_node_dies(fixture: &Fixture) -> Result<()> {
    let tasks = named(fixture)?;
    let victim = fixture.node(5);
    let witness = fixture.node(2);
    let task = on(&tasks, 2)?;
    let gone = address_of(victim, on(&tasks, 5)?)?;
    let length = Duration::from_secs(6);
    let watch = watch_name(witness, &task.name, "tasks.named", 5)?;
    let outside =
        fixture
            .cluster
            .client
            .start_connects(&format!("{}:{PORT}", witness.address()), 200, length)?;
    let inside = witness.start_connects(&task.name, "named:80", 200, length)?;
    std::thread::sleep(Duration::from_millis(1500));
    let killed_ms = victim.kill_now()?;
    none_failed("from outside", &outside.finish()?)?;
    none_failed("through the VIP", &inside.finish()?)?;
    let resolutions = changes(watch)?;
    let lost = resolutions
        .iter()
        .find(|resolution| resolution.unix_ms > killed_ms && !resolution.addresses.contains(&gone));
    let lost = lost.with_context(|| format!("{gone} was never lost: {resolutions:?}"))?;
    println!(
        "    out of the name {} ms after the kill",
        lost.unix_ms - killed_ms
    );
    ensure!(lost.unix_ms < killed_ms + MAX_DETECTION_MS);
    fixture.revive()?;
    fixture.remove(&["named"])?;
    skep_tests::until("removal of the network", DEFAULT_TIMEOUT, || {
        fixture.leader()?.docker_ok(&["network", "rm", "inner"]).map(Some)
    })?;
    Ok(())
}
