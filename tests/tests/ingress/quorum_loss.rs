//! Tests a swarm whose managers have lost their quorum. Services, DNS names and published ports must keep
//! working. A dead container must stop getting traffic, and a floating IP must still be able to move.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{SessionKind, client, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture};
use super::sessions::{SessionGroup, check_sessions};

pub const TESTS: &[Test<Fixture>] = &[slow(
    "data_plane_survives_quorum_loss",
    data_plane_survives_quorum_loss,
)];

/// How long there is no quorum. `SKEP_TEST_NO_QUORUM_S=600` for the ten minutes by hand.
const NO_QUORUM: Duration = Duration::from_secs(40);

fn no_quorum() -> Duration {
    let configured = std::env::var("SKEP_TEST_NO_QUORUM_S");
    configured
        .ok()
        .and_then(|text| text.parse().ok())
        .map_or(NO_QUORUM, Duration::from_secs)
}

fn data_plane_survives_quorum_loss(fixture: &Fixture) -> Result<()> {
    fixture
        .leader()?
        .docker_ok(&["network", "create", "-d", "overlay", "quorum"])?;
    // No task runs on the managers that die. Two run on one node, and one of these is killed later.
    let options = [
        "--network",
        "quorum",
        "--constraint",
        "node.hostname!=node1",
        "--constraint",
        "node.hostname!=node2",
    ];
    let tasks = fixture.create("lasting", 6, 8085, &options)?;
    fixture.move_address(ADDRESS, fixture.node(1))?;
    fixture.wait_for_response(ADDRESS, 8085)?;
    let kinds = [
        (SessionKind::Idle, 50, 0),
        (SessionKind::Echo, 20, 10),
        (SessionKind::Stream, 5, 0),
    ];
    let crowd = SessionGroup::start(fixture, &format!("{ADDRESS}:8085"), &kinds)?;
    let start = Instant::now();
    let killed_ms = fixture.cluster.kill_now(&[1, 2])?;
    // The active node died together with the quorum.
    let witness = fixture.node(3);
    let (active, took) = until("another active node", DEFAULT_TIMEOUT, || {
        let active = fixture.active_node(witness, ADDRESS)?;
        Ok((![1, 2].contains(&active.number())).then_some(active))
    })?;
    println!("    {} holds the address, seen after {took:.1?}", active.name());
    let mut round = 0;
    while round < 2 || start.elapsed() < no_quorum() {
        check_all_paths(fixture, &tasks[0])?;
        if round == 0 {
            let victim = tasks
                .iter()
                .find(|task| task.node == 4)
                .context("no task on node4")?;
            a_dead_container_leaves_the_tables(fixture, victim)?;
        }
        if round == 1 {
            an_agent_that_stops_hands_over(fixture)?;
            // Without a leader, only a response shows that the new agent has started its DNS server.
            until("names after the restart", DEFAULT_TIMEOUT, || {
                swarm::resolve(fixture.node(tasks[0].node), &tasks[0].name, "lasting").map(Some)
            })?;
        }
        round += 1;
        std::thread::sleep(Duration::from_secs(2));
    }
    let refused = witness.docker(&["service", "scale", "-d", "lasting=7"])?;
    ensure!(!refused.success(), "there was a quorum: {refused}");
    let victim = tasks
        .iter()
        .find(|task| task.node == 4)
        .context("no task on node4")?;
    let dead = BTreeSet::from([victim.hostname().to_string()]);
    let (crowd, on_dead): (Vec<_>, Vec<_>) = crowd
        .stop()?
        .into_iter()
        .partition(|session| !dead.contains(&session.task));
    println!("    {} sessions of the container that was killed", on_dead.len());
    check_sessions(&crowd, killed_ms, &BTreeSet::new())?;
    let revive = || fixture.revive();
    check_fault_among_others(witness, "the swarm has no leader", Repair::By(&revive))?;
    fixture.wait_for_tasks("lasting", 6)?;
    fixture.remove(&["lasting"])
}

/// Checks the ports through every live node and through the floating IP, and the names and the VIP from
/// inside.
fn check_all_paths(fixture: &Fixture, from: &swarm::TaskContainer) -> Result<()> {
    let nodes = fixture
        .cluster
        .live_nodes()
        .map(|node| node.address().to_string());
    for address in nodes.chain([ADDRESS.to_string()]) {
        let replies = fixture
            .cluster
            .client
            .get(&format!("http://{address}:8085/"), 10)?;
        client::count_by_host(&replies).with_context(|| format!("through {address}"))?;
    }
    let node = fixture.node(from.node);
    swarm::responding_hosts(node, &from.name, "http://lasting/", 10)?;
    ensure!(!swarm::resolve(node, &from.name, "tasks.lasting")?.is_empty());
    Ok(())
}

/// The container must also leave the tables of other nodes, although only its own node can notify them. That
/// node starts no replacement.
fn a_dead_container_leaves_the_tables(fixture: &Fixture, victim: &swarm::TaskContainer) -> Result<()> {
    let tasks = swarm::containers(&fixture.cluster, "lasting")?;
    let peer = tasks
        .iter()
        .find(|task| task.node == 5)
        .context("no task on node5")?;
    let before = swarm::resolve(fixture.node(5), &peer.name, "tasks.lasting")?;
    fixture.node(victim.node).engine(&["kill", &victim.id])?.ok()?;
    let (after, took) = until("a name without the dead container", DEFAULT_TIMEOUT, || {
        let now = swarm::resolve(fixture.node(5), &peer.name, "tasks.lasting")?;
        Ok((now.len() + 1 == before.len()).then_some(now))
    })?;
    println!("    a dead container left the name of its peers after {took:.1?}");
    ensure!(after.is_subset(&before), "{after:?} of {before:?}");
    // The same holds for the rows and the VIP.
    swarm::responding_hosts(fixture.node(5), &peer.name, "http://lasting/", 40)?;
    let url = format!("http://{}:8085/", fixture.node(5).address());
    let hosts = client::count_by_host(&fixture.cluster.client.get(&url, 60)?)?;
    ensure!(!hosts.contains_key(victim.hostname()), "{hosts:?}");
    Ok(())
}

/// Only two of five agents run while this one is stopped, so the next node's lease ends within a second. The test
/// therefore reads the handover from a log.
fn an_agent_that_stops_hands_over(fixture: &Fixture) -> Result<()> {
    let active = fixture.active_node(fixture.node(3), ADDRESS)?;
    let observer = fixture.other_than(&[active.number()])?;
    let handovers = || -> Result<usize> {
        let log = fs::read(observer.log("agent"))?;
        Ok(String::from_utf8_lossy(&log).matches("handed over by").count())
    };
    let before = handovers()?;
    active.stop_agent(Signal::SIGTERM)?;
    until("a handover", DEFAULT_TIMEOUT, || {
        Ok((handovers()? > before).then_some(()))
    })?;
    active.start_agent()?;
    fixture.wait_for_response(ADDRESS, 8085)
}
