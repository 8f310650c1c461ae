//! Tests floating IPs in a swarm of two nodes, where neither node has a majority alone. Checks which node
//! holds the address when one node dies or loses its default gateway, or when the nodes cannot reach each
//! other.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::arp_watcher::ArpClaim;
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture, after, entry};
use super::isolated_node::last_of;

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "both_nodes_agree_on_the_active_node",
        both_nodes_agree_on_the_active_node,
    ),
    slow(
        "node_without_gateway_releases_the_address",
        node_without_gateway_releases_the_address,
    )
    .after("both_nodes_agree_on_the_active_node"),
    slow(
        "both_nodes_are_active_until_partition_heals",
        both_nodes_are_active_until_partition_heals,
    )
    .after("both_nodes_agree_on_the_active_node"),
    slow("surviving_node_takes_over", surviving_node_takes_over).after("both_nodes_agree_on_the_active_node"),
];

/// After they reconnect, both nodes may respond for one more lease. This is the hard limit.
const MAX_OVERLAP_MS: u128 = 3_000;

fn both_nodes_agree_on_the_active_node(fixture: &Fixture) -> Result<()> {
    fixture
        .node(1)
        .skep(&["floating-ip", "add", &format!("{ADDRESS}/24")])?;
    fixture.wait_until_healthy()
}

/// The other node of two.
fn other<'a>(fixture: &'a Fixture, node: &Node) -> &'a Node {
    fixture.node(3 - node.number())
}

/// Waits until `node` itself sees `active`.
fn sees(node: &Node, active: Option<&str>) -> Result<()> {
    until(
        &format!("{} sees {active:?}", node.name()),
        DEFAULT_TIMEOUT,
        || {
            let entry = entry(node, ADDRESS)?;
            if entry.active_node.as_deref() == active {
                return Ok(Some(()));
            }
            bail!("{entry:?}")
        },
    )?;
    Ok(())
}

/// The node's interface has a carrier, but nothing is reachable through it.
fn node_without_gateway_releases_the_address(fixture: &Fixture) -> Result<()> {
    let active = fixture.active_node(fixture.node(1), ADDRESS)?;
    let other = other(fixture, active);
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(8))?;
    let cut_ms = client::unix_ms();
    active.cut_keeping_carrier()?;
    sees(other, Some(other.name()))?;
    // The node has given up the address, and cannot know which node holds it now.
    until("the active node releases the address", DEFAULT_TIMEOUT, || {
        Ok((entry(active, ADDRESS)?.active_node.as_deref() != Some(active.name())).then_some(()))
    })?;
    std::thread::sleep(Duration::from_secs(1));
    active.heal_keeping_carrier()?;
    let claims = watching.finish()?;
    let first = claims
        .iter()
        .find(|claim| claim.unix_ms > cut_ms && claim.node().ok() == Some(other.number()));
    let first = first.with_context(|| format!("no ARP claim from {}", other.name()))?;
    println!(
        "    {} replies {} after the cut",
        other.name(),
        after(first.unix_ms, cut_ms)
    );
    fixture.wait_until_healthy()
}

/// Both nodes reach the gateway, so clients on either side have an active node.
fn both_nodes_are_active_until_partition_heals(fixture: &Fixture) -> Result<()> {
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(10))?;
    for node in &fixture.cluster.nodes {
        node.set_isolated(true)?;
    }
    for node in &fixture.cluster.nodes {
        sees(node, Some(node.name()))?;
    }
    std::thread::sleep(Duration::from_secs(1));
    let met_ms = client::unix_ms();
    for node in &fixture.cluster.nodes {
        node.set_isolated(false)?;
    }
    fixture.wait_until_healthy()?;
    let active = fixture.active_node(fixture.node(1), ADDRESS)?;
    let claims: Vec<ArpClaim> = watching.finish()?;
    let released = last_of(&claims, other(fixture, active)).context("only one node ever held it")?;
    println!(
        "    the other node's last ARP reply {} after they met",
        after(released, met_ms)
    );
    ensure!(released < met_ms + MAX_OVERLAP_MS, "both go on: {claims:?}");
    Ok(())
}

fn surviving_node_takes_over(fixture: &Fixture) -> Result<()> {
    let active = fixture.active_node(fixture.node(1), ADDRESS)?;
    let left = other(fixture, active);
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(5))?;
    std::thread::sleep(Duration::from_millis(500));
    let killed_ms = active.kill_now()?;
    sees(left, Some(left.name()))?;
    let claims = watching.finish()?;
    let first = claims
        .iter()
        .find(|claim| claim.unix_ms > killed_ms && claim.node().ok() == Some(left.number()));
    let first = first.with_context(|| format!("no ARP claim from {}", left.name()))?;
    println!(
        "    {} replies {} after the kill",
        left.name(),
        after(first.unix_ms, killed_ms)
    );
    // And it keeps the address, without the other.
    std::thread::sleep(Duration::from_secs(1));
    sees(left, Some(left.name()))?;
    let silent = format!("Silent: {}", active.name());
    check_fault_among_others(left, &silent, Repair::By(&|| fixture.revive()))
}
