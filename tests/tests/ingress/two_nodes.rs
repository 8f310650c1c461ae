//! Tests floating IPs in a swarm of two nodes, where neither node has a majority alone. Checks which node
//! holds the address when one node dies or loses its default gateway, or when the nodes cannot reach each
//! other.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use skep_tests::arp_watcher::ArpClaim;
use skep_tests::suite::Test;
use skep_tests::{Node, client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture, after, entry};
use super::isolated_node::last_of;

pub const TESTS: &[Test<Fixture>] = &[
    ("both_nodes_agree_on_a_holder", both_nodes_agree_on_a_holder),
    (
        "a_node_without_its_gateway_gives_up",
        a_node_without_its_gateway_gives_up,
    ),
    (
        "parted_nodes_both_hold_until_they_meet",
        parted_nodes_both_hold_until_they_meet,
    ),
    (
        "the_node_that_is_left_takes_over",
        the_node_that_is_left_takes_over,
    ),
];

/// After they reconnect, both nodes may respond for one more lease. This is the hard limit.
const MAX_OVERLAP_MS: u128 = 3_000;

fn both_nodes_agree_on_a_holder(fixture: &Fixture) -> Result<()> {
    fixture
        .node(1)
        .skep(&["floating-ip", "add", &format!("{ADDRESS}/24")])?;
    fixture.wait_until_healthy()
}

/// The other node of two.
fn other<'a>(fixture: &'a Fixture, node: &Node) -> &'a Node {
    fixture.node(3 - node.number())
}

/// Waits until `node` itself sees `holder`.
fn sees(node: &Node, holder: Option<&str>) -> Result<()> {
    until(
        &format!("{} sees {holder:?}", node.name()),
        DEFAULT_TIMEOUT,
        || {
            let entry = entry(node, ADDRESS)?;
            if entry.holder.as_deref() == holder {
                return Ok(Some(()));
            }
            bail!("{entry:?}")
        },
    )?;
    Ok(())
}

/// The node's interface has a carrier, but nothing is reachable through it.
fn a_node_without_its_gateway_gives_up(fixture: &Fixture) -> Result<()> {
    let holder = fixture.active_node(fixture.node(1), ADDRESS)?;
    let other = other(fixture, holder);
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(8))?;
    let cut_ms = client::unix_ms();
    holder.cut_keeping_carrier()?;
    sees(other, Some(other.name()))?;
    // The node has given up the address, and cannot know which node holds it now.
    until("the holder gives up", DEFAULT_TIMEOUT, || {
        Ok((entry(holder, ADDRESS)?.holder.as_deref() != Some(holder.name())).then_some(()))
    })?;
    std::thread::sleep(Duration::from_secs(1));
    holder.heal_keeping_carrier()?;
    let heard = watching.finish()?;
    let first = heard
        .iter()
        .find(|claim| claim.unix_ms > cut_ms && claim.node().ok() == Some(other.number()));
    let first = first.with_context(|| format!("{} was not heard", other.name()))?;
    println!(
        "    {} answers {} after the cut",
        other.name(),
        after(first.unix_ms, cut_ms)
    );
    fixture.wait_until_healthy()
}

/// Both nodes reach the gateway, so clients on either side have an active node.
fn parted_nodes_both_hold_until_they_meet(fixture: &Fixture) -> Result<()> {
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
    let holder = fixture.active_node(fixture.node(1), ADDRESS)?;
    let heard: Vec<ArpClaim> = watching.finish()?;
    let yielded = last_of(&heard, other(fixture, holder)).context("only one node ever held it")?;
    println!(
        "    the other node's last answer {} after they met",
        after(yielded, met_ms)
    );
    ensure!(yielded < met_ms + MAX_OVERLAP_MS, "both go on: {heard:?}");
    Ok(())
}

fn the_node_that_is_left_takes_over(fixture: &Fixture) -> Result<()> {
    let holder = fixture.active_node(fixture.node(1), ADDRESS)?;
    let left = other(fixture, holder);
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(5))?;
    std::thread::sleep(Duration::from_millis(500));
    let killed_ms = holder.kill_now()?;
    sees(left, Some(left.name()))?;
    let heard = watching.finish()?;
    let first = heard
        .iter()
        .find(|claim| claim.unix_ms > killed_ms && claim.node().ok() == Some(left.number()));
    let first = first.with_context(|| format!("{} was not heard", left.name()))?;
    println!(
        "    {} answers {} after the kill",
        left.name(),
        after(first.unix_ms, killed_ms)
    );
    // And it keeps the address, without the other.
    std::thread::sleep(Duration::from_secs(1));
    sees(left, Some(left.name()))?;
    fixture.revive()
}
