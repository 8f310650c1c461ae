//! Tests on seven nodes that no connection ends when a service grows from 1 to 20 replicas, and the active
//! node of its address then dies.
//!
//! More than a minute must pass between the two steps. So each step is a test, and other tests with little
//! load run between them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use skep_tests::suite::{Test, slow};
use skep_tests::{Session, SessionKind, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture, PORT};
use super::sessions::{SessionGroup, ensure_survived, hosts_on};

/// The first step. It runs in the suite of another swarm, so that its load disturbs no test of that swarm.
pub const BEGIN: &[Test<Fixture>] = &[slow("flows_survive_scaling", |other| {
    *SCALED.lock() = Some(scale()?);
    swarm::wait_for_nodes(other.node(1), other.cluster.nodes.len(), DEFAULT_TIMEOUT).map(drop)
})];

pub const END: &[Test<()>] = &[slow("scaled_flows_survive_failover", |()| {
    let scaled = SCALED.lock().take();
    kill_active_node(scaled.map_or_else(scale, Ok)?)
})];

static SCALED: Mutex<Option<Scaled>> = Mutex::new(None);

/// Longer than nodes search a row's history after a change. Afterwards, only announced routes lead to the old
/// tasks.
const SETTLE_TIME: Duration = Duration::from_secs(65);

const KINDS: [(SessionKind, usize, u64); 3] = [
    (SessionKind::Idle, 100, 0),
    (SessionKind::Echo, 30, 100),
    (SessionKind::Udp, 50, 100),
];

/// A swarm whose service has grown under open connections.
struct Scaled {
    /// The connections through the floating IP.
    floating: Vec<SessionGroup>,
    tasks: Vec<swarm::TaskContainer>,
    /// The number of the node that holds the address.
    active: usize,
    at: Instant,
    fixture: Fixture,
}

/// Removes the swarm if only the first step has run.
pub fn clean_up() {
    *SCALED.lock() = None;
}

fn scale() -> Result<Scaled> {
    let fixture = Fixture::build("scaling", 7, 1)?;
    let manager = fixture.leader()?;
    manager.skep(&["floating-ip", "add", &format!("{ADDRESS}/24")])?;
    let mut tasks = fixture.create("web", 1, PORT, &[])?;
    let first = tasks.first().context("no task")?.node;
    let victim = fixture.other_than(&[manager.number(), first])?;
    fixture.move_address(ADDRESS, victim)?;
    fixture.wait_for_response(ADDRESS, PORT)?;

    let mut direct = Vec::new();
    let mut floating = Vec::new();
    for replicas in [3, 20] {
        direct.push(SessionGroup::start(
            &fixture,
            &format!("{}:{PORT}", manager.address()),
            &KINDS,
        )?);
        floating.push(SessionGroup::start(
            &fixture,
            &format!("{ADDRESS}:{PORT}"),
            &KINDS,
        )?);
        manager.docker_ok(&["service", "scale", "--detach", &format!("web={replicas}")])?;
        tasks = fixture.wait_for_tasks("web", replicas)?;
    }
    for crowd in direct {
        ensure_survived(&crowd.stop()?.iter().collect::<Vec<_>>())?;
    }
    Ok(Scaled {
        floating,
        tasks,
        active: victim.number(),
        at: Instant::now(),
        fixture,
    })
}

fn kill_active_node(scaled: Scaled) -> Result<()> {
    std::thread::sleep(SETTLE_TIME.saturating_sub(scaled.at.elapsed()));
    let fixture = &scaled.fixture;
    let manager = fixture.leader()?;
    let victim = fixture.node(scaled.active);
    fixture.wait_for_agreement(ADDRESS, victim.number())?;
    victim.kill_now()?;
    until("a new active node", DEFAULT_TIMEOUT, || {
        Ok((fixture.active_node(manager, ADDRESS)?.number() != victim.number()).then_some(()))
    })?;
    let dead = hosts_on(&scaled.tasks, &[victim.number()]);
    for crowd in scaled.floating {
        let sessions = crowd.stop()?;
        let survivors: Vec<&Session> = sessions
            .iter()
            .filter(|session| !dead.contains(&session.task))
            .collect();
        ensure!(!survivors.is_empty(), "all sessions were on the dead node");
        ensure_survived(&survivors)?;
    }
    Ok(())
}
