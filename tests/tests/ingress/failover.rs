//! Kills the node that holds a floating IP, and tests that the address responds again. In some cases the
//! leader dies too, or the service has just been scaled. Only connections to tasks on dead nodes may end.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::SessionKind;
use skep_tests::arp_watcher::{ArpClaim, longest_overlap_ms};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::session::AvailabilityProbe;
use skep_tests::suite::{Test, gate, slow};

use super::fixture::{ADDRESS, Fixture, PORT, after, entry};
use super::sessions::{SessionGroup, check_sessions, hosts_on};

pub const TESTS: &[Test<Fixture>] = &[
    gate("failover_from_node_with_tasks", failover_from_node_with_tasks),
    slow(
        "failover_from_leader_and_second_node_at_once",
        failover_from_leader_and_second_node_at_once,
    ),
    slow("failover_right_after_scaling", failover_right_after_scaling),
];

/// The address of the second active node.
const SECOND_ADDRESS: &str = "192.168.50.101";

/// The max outage of an address. It is far above the expected time of less than half a second.
const MAX_OUTAGE_MS: u64 = 5_000;

/// Longer than a take-over and the retransmissions after it.
const SETTLE_TIME: Duration = Duration::from_secs(4);

/// One lease, plus the time for a response.
pub const LEASE_MS: u128 = 500;

pub fn start_probe(fixture: &Fixture, address: &str, port: u16) -> Result<AvailabilityProbe> {
    let interval = Duration::from_millis(5);
    let length = Duration::from_secs(5);
    fixture
        .cluster
        .client
        .start_availability_probe(address, port, interval, length)
}

/// Checks that the address responds again, and that the ARP replies come from its new active node.
fn taken_over(
    fixture: &Fixture,
    address: &str,
    killed: (&[usize], u128),
    probe: AvailabilityProbe,
    captured: &[ArpClaim],
) -> Result<()> {
    let (dead, killed_ms) = killed;
    let report = probe.finish()?;
    let observer = fixture.other_than(dead)?;
    let now = entry(observer, address)?;
    let new = fixture.active_node(observer, address)?.number();
    ensure!(!dead.contains(&new), "{now:?}");
    let claims: Vec<&ArpClaim> = captured
        .iter()
        .filter(|claim| claim.address.to_string() == address)
        .collect();
    let first = claims
        .iter()
        .find(|claim| claim.unix_ms > killed_ms && claim.node().ok() == Some(new));
    let first = first.with_context(|| format!("node{new} sent no ARP claim for {address}: {claims:?}"))?;
    println!(
        "    {address}: silent for {} ms from {} after the kill; ARP of node{new} after {}; {}",
        report.longest_gap_ms,
        after(report.gap_began_unix_ms, killed_ms),
        after(first.unix_ms, killed_ms),
        now.reason.unwrap_or_default(),
    );
    ensure!(
        claims
            .iter()
            .any(|claim| claim.announcement && claim.node().ok() == Some(new)),
        "node{new} announced nothing"
    );
    ensure!(
        longest_overlap_ms(captured) < LEASE_MS,
        "two active nodes: {claims:?}"
    );
    ensure!(report.longest_gap_ms < MAX_OUTAGE_MS, "{report:?}");
    Ok(())
}

fn failover_from_node_with_tasks(fixture: &Fixture) -> Result<()> {
    let tasks = fixture.wait_for_tasks("web", 6)?;
    let leader = fixture.leader()?.number();
    let mut nodes = tasks.iter().map(|task| task.node);
    let number = nodes
        .find(|node| *node != leader)
        .context("all tasks run on the leader")?;
    let victim = fixture.node(number);
    fixture.move_address(ADDRESS, victim)?;
    let dead = hosts_on(&tasks, &[number]);
    let crowd = SessionGroup::of_all_kinds(fixture, &format!("{ADDRESS}:{PORT}"))?;
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(5))?;
    let probe = start_probe(fixture, ADDRESS, PORT)?;
    std::thread::sleep(Duration::from_secs(1));
    let killed_ms = victim.kill_now()?;
    std::thread::sleep(SETTLE_TIME);
    let captured = watching.finish()?;
    taken_over(fixture, ADDRESS, (&[number], killed_ms), probe, &captured)?;
    check_sessions(&crowd.stop()?, killed_ms, &dead)?;
    let new = fixture.active_node(fixture.other_than(&[number])?, ADDRESS)?;
    let now = entry(new, ADDRESS)?;
    // The new active node is its own predecessor if its lease has expired once.
    ensure!(
        [Some(victim.name()), Some(new.name())].contains(&now.previous.as_deref()),
        "{now:?}"
    );
    fixture.revive()
}

/// The leader holds one address, a worker the other; neither runs a task.
fn failover_from_leader_and_second_node_at_once(fixture: &Fixture) -> Result<()> {
    let leader = fixture.leader()?;
    leader.skep(&["floating-ip", "add", &format!("{SECOND_ADDRESS}/24")])?;
    fixture.move_address(ADDRESS, leader)?;
    fixture.move_address(SECOND_ADDRESS, fixture.node(4))?;
    let elsewhere = format!("node.hostname!={}", leader.name());
    let options = ["--constraint", &elsewhere, "--constraint", "node.hostname!=node4"];
    fixture.create("away", 6, 8081, &options)?;
    fixture.wait_for_response(ADDRESS, 8081)?;
    let crowds = [ADDRESS, SECOND_ADDRESS].map(|address| {
        let kinds = [
            (SessionKind::Idle, 100, 0),
            (SessionKind::Stream, 10, 0),
            (SessionKind::Udp, 5, 10),
            (SessionKind::Echo, 50, 0),
        ];
        SessionGroup::start(fixture, &format!("{address}:8081"), &kinds)
    });
    let watching = fixture
        .watcher
        .watch(&[ADDRESS, SECOND_ADDRESS], Duration::from_secs(5))?;
    let probes = [ADDRESS, SECOND_ADDRESS].map(|address| start_probe(fixture, address, 8081));
    std::thread::sleep(Duration::from_secs(1));
    let dead = [leader.number(), 4];
    let killed_ms = fixture.cluster.kill_now(&dead)?;
    std::thread::sleep(SETTLE_TIME);
    let captured = watching.finish()?;
    for (address, probe) in [ADDRESS, SECOND_ADDRESS].into_iter().zip(probes) {
        taken_over(fixture, address, (&dead, killed_ms), probe?, &captured)?;
    }
    for crowd in crowds {
        check_sessions(&crowd?.stop()?, killed_ms, &BTreeSet::new())?;
    }
    let silent = format!("Silent: {}", leader.name());
    let manager = fixture.other_than(&dead)?;
    check_fault_among_others(manager, &silent, Repair::By(&|| fixture.revive()))?;
    fixture.remove(&["away"])?;
    fixture
        .leader()?
        .skep(&["floating-ip", "rm", SECOND_ADDRESS])
        .map(drop)
}

/// A flow that is older than the table, and whose entry node is new.
fn failover_right_after_scaling(fixture: &Fixture) -> Result<()> {
    let victim = fixture.node(5);
    // Without the label, busy sessions would keep the task that is scaled away for a minute.
    let options = ["--constraint", "node.hostname!=node5", "--label", "skep.drain=5s"];
    fixture.create("scaled", 6, 8082, &options)?;
    fixture.move_address(ADDRESS, victim)?;
    fixture.wait_for_response(ADDRESS, 8082)?;
    let target = format!("{ADDRESS}:8082");
    let mut crowds = vec![SessionGroup::start(
        fixture,
        &target,
        &[(SessionKind::Idle, 500, 0)],
    )?];
    let manager = fixture.leader()?;
    manager.docker_ok(&["service", "scale", "scaled=7"])?;
    let seven = fixture.wait_for_tasks("scaled", 7)?;
    crowds.push(SessionGroup::start(
        fixture,
        &target,
        &[(SessionKind::Idle, 500, 0), (SessionKind::Echo, 100, 0)],
    )?);
    manager.docker_ok(&["service", "scale", "-d", "scaled=6"])?;
    let six = fixture.wait_for_tasks("scaled", 6)?;
    let probe = start_probe(fixture, ADDRESS, 8082)?;
    let watching = fixture.watcher.watch(&[ADDRESS], Duration::from_secs(4))?;
    let killed_ms = victim.kill_now()?;
    std::thread::sleep(SETTLE_TIME);
    taken_over(fixture, ADDRESS, (&[5], killed_ms), probe, &watching.finish()?)?;
    // Sessions of the task that was scaled away ended with it.
    let gone = seven.iter().filter(|task| !six.contains(task));
    let gone: BTreeSet<String> = gone.map(|task| task.hostname().to_string()).collect();
    for crowd in crowds {
        let mut sessions = crowd.stop()?;
        let mut ended = 0;
        sessions.retain(|session| {
            ended += usize::from(gone.contains(&session.task));
            !gone.contains(&session.task)
        });
        println!("    {ended} sessions of the task that was scaled away");
        check_sessions(&sessions, killed_ms, &BTreeSet::new())?;
    }
    fixture.revive()?;
    fixture.remove(&["scaled"])
}
