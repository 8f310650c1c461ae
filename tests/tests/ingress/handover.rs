//! Tests that a planned move of a floating IP loses no packet or connection. The tests cause the move by
//! running `skep floating-ip move`, stopping the active node's agent, or draining the active node.

use std::time::Duration;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Node, SessionKind, until};

use super::DEFAULT_TIMEOUT;
use super::failover::start_probe;
use super::fixture::{ADDRESS, Fixture, PORT, entry};
use super::sessions::{SessionGroup, ensure_survived};

pub const TESTS: &[Test<Fixture>] = &[
    gate("a_move_loses_nothing", a_move_loses_nothing),
    slow("stopped_agent_hands_over", stopped_agent_hands_over),
    slow("drained_node_hands_over", drained_node_hands_over),
];

/// Every request must get a response while `change` takes the address from its active node. Returns the new
/// active node.
fn assert_lossless<'a>(
    fixture: &'a Fixture,
    from: &Node,
    port: u16,
    change: impl FnOnce() -> Result<()>,
) -> Result<&'a Node> {
    let kinds = [
        (SessionKind::Echo, 20, 5),
        (SessionKind::Idle, 20, 0),
        (SessionKind::Stream, 5, 0),
        (SessionKind::Udp, 5, 10),
    ];
    let crowd = SessionGroup::start(fixture, &format!("{ADDRESS}:{port}"), &kinds)?;
    let probe = start_probe(fixture, ADDRESS, port)?;
    std::thread::sleep(Duration::from_millis(500));
    change()?;
    let observer = fixture.other_than(&[from.number()])?;
    let (new, took) = until("another active node", DEFAULT_TIMEOUT, || {
        let active = fixture.active_node(observer, ADDRESS)?;
        Ok((active.number() != from.number()).then_some(active))
    })?;
    let report = probe.finish()?;
    println!(
        "    {} to {} seen {took:.1?} later ({}): longest silence {} ms, {} of {} answered",
        from.name(),
        new.name(),
        entry(observer, ADDRESS)?.reason.unwrap_or_default(),
        report.longest_gap_ms,
        report.received,
        report.sent
    );
    let sessions = crowd.stop()?;
    let slowest = sessions.iter().map(|session| session.longest_gap_ms).max();
    println!("    the longest gap of a session: {} ms", slowest.unwrap_or(0));
    ensure_survived(&sessions.iter().collect::<Vec<_>>())?;
    ensure!(report.received == report.sent, "{report:?}");
    Ok(new)
}

fn a_move_loses_nothing(fixture: &Fixture) -> Result<()> {
    // A task that has just started gets requests before it listens.
    fixture.wait_for_tasks("web", 6)?;
    let from = fixture.active_node(fixture.node(1), ADDRESS)?;
    let to = fixture.other_than(&[from.number()])?;
    let manager = fixture.leader()?;
    let change = || {
        manager
            .skep(&["floating-ip", "move", ADDRESS, "--to", to.name()])
            .map(drop)
    };
    let new = assert_lossless(fixture, from, PORT, change)?;
    ensure!(new.number() == to.number(), "{} holds it", new.name());
    let now = entry(to, ADDRESS)?;
    let reason = format!("handed over by {}", from.name());
    ensure!(now.reason == Some(reason), "{now:?}");
    Ok(())
}

/// The node's own tasks keep serving meanwhile, through any entry node.
fn stopped_agent_hands_over(fixture: &Fixture) -> Result<()> {
    let from = fixture.node(4);
    fixture.create("staying", 5, 8083, &["--replicas-max-per-node", "1"])?;
    fixture.move_address(ADDRESS, from)?;
    fixture.wait_for_response(ADDRESS, 8083)?;
    assert_lossless(fixture, from, 8083, || from.stop_agent(Signal::SIGTERM))?;
    from.start_agent()?;
    fixture.wait_until_healthy()?;
    fixture.remove(&["staying"])
}

/// The node's tasks move as well, so the requests go to a service that runs elsewhere.
fn drained_node_hands_over(fixture: &Fixture) -> Result<()> {
    let from = fixture.node(5);
    fixture.create("staying", 2, 8083, &["--constraint", "node.hostname!=node5"])?;
    fixture.move_address(ADDRESS, from)?;
    fixture.wait_for_response(ADDRESS, 8083)?;
    let manager = fixture.leader()?;
    let update = |word: &str| manager.docker_ok(&["node", "update", "--availability", word, "node5"]);
    assert_lossless(fixture, from, 8083, || update("drain").map(drop))?;
    update("active")?;
    fixture.remove(&["staying"])
}
