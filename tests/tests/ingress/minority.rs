//! Tests `--allow-minority` with an IPv4 and an IPv6 address. A node without a majority must take them only
//! if no other node answers for them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::suite::{Test, slow};
use skep_tests::{client, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture, entry};

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "minority_takes_only_unanswered_addresses",
        minority_takes_only_unanswered_addresses,
    ),
    slow("last_node_serves_all_requests", last_node_serves_all_requests).destructive(),
];

const ADDRESSES: [(&str, u8); 2] = [("192.168.50.140", 24), ("2001:db8:50::140", 64)];
const NO_MAJORITY: &str = "taken without a majority";
/// The port of a service with a task on every node.
const PORT: u16 = 8140;
/// Longer than the wait of both owners.
const WAIT: Duration = Duration::from_secs(7);

fn minority_takes_only_unanswered_addresses(fixture: &Fixture) -> Result<()> {
    for (address, prefix) in ADDRESSES {
        let cidr = format!("{address}/{prefix}");
        let options = ["--nodes", "node.role==worker"];
        fixture
            .leader()?
            .skep(&[&["floating-ip", "add", cidr.as_str()][..], &options].concat())?;
        let update = ["floating-ip", "update", address, "--allow-minority"];
        fixture.leader()?.skep(&update)?;
        fixture.move_address(address, fixture.node(4))?;
    }
    isolated_node_waits(fixture)?;
    fixture.create("everywhere", 5, PORT, &["--replicas-max-per-node", "1"])?;
    survivor_takes_over(fixture)?;
    fixture.remove(&["everywhere"])?;
    for (address, _) in ADDRESSES {
        fixture.leader()?.skep(&["floating-ip", "rm", address])?;
    }
    Ok(())
}

/// Node 4 loses its datagrams, but still sees the answers of node 5.
fn isolated_node_waits(fixture: &Fixture) -> Result<()> {
    let isolated = fixture.node(4);
    let takeovers = || -> Result<usize> {
        let log = std::fs::read(isolated.log("agent"))?;
        Ok(String::from_utf8_lossy(&log).matches(NO_MAJORITY).count())
    };
    let before = takeovers()?;
    let rules = "add table inet deaf; \
        add chain inet deaf in { type filter hook input priority -300; udp dport 7946 drop; }; \
        add chain inet deaf out { type filter hook output priority -300; udp dport 7946 drop; }";
    isolated.exec(&["nft", rules])?.ok()?;
    for (address, _) in ADDRESSES {
        until("node5 as the active node", DEFAULT_TIMEOUT, || {
            Ok((fixture.active_node(fixture.node(1), address)?.number() == 5).then_some(()))
        })?;
    }
    std::thread::sleep(WAIT);
    ensure!(takeovers()? == before, "node4 took an address that node5 holds");
    isolated.exec(&["nft", "delete table inet deaf"])?.ok()?;
    fixture.wait_until_healthy()
}

fn survivor_takes_over(fixture: &Fixture) -> Result<()> {
    fixture.cluster.kill_now(&[1, 2, 3])?;
    for (address, _) in ADDRESSES {
        until("an active node without a majority", DEFAULT_TIMEOUT, || {
            let [one, other] = [4, 5].map(|number| entry(fixture.node(number), address));
            let (one, other) = (one?, other?);
            ensure!(one.reason.as_deref() == Some(NO_MAJORITY), "{one:?}");
            ensure!(one.active_node == other.active_node, "{one:?}, {other:?}");
            Ok(Some(()))
        })?;
    }
    let (ipv4, _) = ADDRESSES[0];
    // The node adds the address to its interface a moment after it has taken the lease.
    until("an echo of the address", DEFAULT_TIMEOUT, || {
        let ping = ["busybox", "ping", "-c", "1", "-W", "1", ipv4];
        fixture.cluster.client.exec(&ping)?.ok().map(Some)
    })?;
    let replies = fixture
        .cluster
        .client
        .get(&format!("http://{ipv4}:{PORT}/"), 100)?;
    client::count_by_host(&replies)?;
    let without_option = entry(fixture.node(4), ADDRESS)?;
    ensure!(without_option.active_node.is_none(), "{without_option:?}");
    let revive = || fixture.revive();
    check_fault_among_others(fixture.node(4), "no manager responds", Repair::By(&revive))
}

/// Every node runs a task, and all nodes but one die at once, so that no vote marks them as dead.
fn last_node_serves_all_requests(fixture: &Fixture) -> Result<()> {
    let (address, port) = ("192.168.50.141", 8141);
    let last = fixture.node(1);
    last.skep(&["floating-ip", "add", &format!("{address}/24"), "--allow-minority"])?;
    last.docker_ok(&["network", "create", "-d", "overlay", "spread"])?;
    let options = ["--network", "spread", "--replicas-max-per-node", "1"];
    let tasks = fixture.create("spread", 5, port, &options)?;
    let own = tasks
        .iter()
        .find(|task| task.node == 1)
        .context("no task on node1")?;
    fixture.move_address(address, last)?;
    fixture.cluster.kill_now(&[2, 3, 4, 5])?;
    until("an active node without a majority", DEFAULT_TIMEOUT, || {
        Ok((entry(last, address)?.reason.as_deref() == Some(NO_MAJORITY)).then_some(()))
    })?;
    until("a name with only the local task", DEFAULT_TIMEOUT, || {
        Ok((swarm::resolve(last, &own.name, "tasks.spread")?.len() == 1).then_some(()))
    })?;
    fixture.wait_for_response(address, port)?;
    for host in [address.to_string(), last.address().to_string()] {
        let replies = fixture
            .cluster
            .client
            .get(&format!("http://{host}:{port}/"), 100)?;
        client::count_by_host(&replies).with_context(|| format!("through {host}"))?;
    }
    swarm::responding_hosts(last, &own.name, "http://spread/", 20)?;
    let held = format!("floating IP {address} is held without a majority");
    let recover = || recovery_keeps_the_address(fixture, address);
    check_fault_among_others(last, &held, Repair::By(&recover))?;
    fixture.wait_for_response(address, port)
}

fn recovery_keeps_the_address(fixture: &Fixture, address: &str) -> Result<()> {
    let last = fixture.node(1);
    let before = entry(last, address)?;
    last.docker_ok(&["swarm", "init", "--force-new-cluster"])?;
    let (after, _) = until("an active node with a majority", DEFAULT_TIMEOUT, || {
        let now = entry(last, address)?;
        Ok((now.active_node.is_some() && now.reason.as_deref() != Some(NO_MAJORITY)).then_some(now))
    })?;
    ensure!(
        after.since == before.since,
        "the address was released: {before:?}, {after:?}"
    );
    Ok(())
}
