//! Tests that no request fails while a swarm of three nodes suffers faults. The tests kill a container,
//! restart or crash an agent, and cut off a manager. They also kill a node and bring it back.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::health::{Repair, check_fault};
use skep_tests::suite::{Test, basic};
use skep_tests::{Cluster, Node, Reply, client, command, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    basic("a_killed_container_is_replaced", a_killed_container_is_replaced),
    basic(
        "an_agent_that_restarts_adopts_its_containers",
        an_agent_that_restarts_adopts_its_containers,
    ),
    basic(
        "rejoining_manager_does_not_disrupt_the_leader",
        rejoining_manager_does_not_disrupt_the_leader,
    ),
    basic("killed_node_fails_no_request", killed_node_fails_no_request).destructive(),
    basic("restarted_node_serves_again", restarted_node_serves_again).after("killed_node_fails_no_request"),
];

fn ids(cluster: &Cluster) -> Result<BTreeSet<String>> {
    Ok(swarm::containers(cluster, "web")?
        .into_iter()
        .map(|task| task.id)
        .collect())
}

fn none_failed(replies: &[Reply]) -> Result<()> {
    for reply in replies {
        reply
            .server_info()
            .with_context(|| format!("sent at {} ms", reply.at_ms))?;
    }
    Ok(())
}

fn a_killed_container_is_replaced(cluster: &Cluster) -> Result<()> {
    let victim = swarm::containers(cluster, "web")?
        .into_iter()
        .find(|task| task.node == 2)
        .context("no task on node2")?;
    cluster.node(2).docker_ok(&["kill", &victim.name])?;
    let ((), took) = until("a replacement", DEFAULT_TIMEOUT, || {
        let now = ids(cluster)?;
        Ok((now.len() == 6 && !now.contains(&victim.id)).then_some(()))
    })?;
    println!("    replaced after {took:.1?}");

    let rows = cluster.node(1).docker_ok(&[
        "service",
        "ps",
        "--format",
        "{{.Name}}|{{.CurrentState}}|{{.Error}}",
        "web",
    ])?;
    ensure!(
        rows.contains("Failed") && rows.contains("task: non-zero exit (137)"),
        "{rows}"
    );
    Ok(())
}

/// Core dumps in the agent's directory, which is the node's root. They are removed.
const CORES: &str = "find / -maxdepth 1 -name 'core*' -type f -size +0 -print -delete";

/// Lifts the agent's core dump limit, and checks that other programs do leave a core dump there.
fn may_dump(node: &Node) -> Result<()> {
    let pid = node.agent()?.pid.to_string();
    let lifted = command::run(
        Command::new("prlimit").args(["--pid", &pid, "--core=unlimited"]),
        Duration::from_secs(10),
    )?;
    // sudo sets the hard limit to 0, and root cannot raise it without CAP_SYS_RESOURCE.
    if !lifted.success() {
        return skep_tests::suite::skip("the check for core dumps", lifted.stderr.trim());
    }
    let other = format!("sh -c 'cd / && ulimit -c unlimited && kill -ABRT $$'; {CORES}");
    if !node.exec(&["sh", "-c", &other])?.stdout.contains("/core") {
        skep_tests::suite::skip("the check for core dumps", "needs kernel.core_pattern=core")?;
    }
    Ok(())
}

/// After an upgrade or a crash, no container is touched, and packets keep flowing meanwhile.
fn an_agent_that_restarts_adopts_its_containers(cluster: &Cluster) -> Result<()> {
    let before = ids(cluster)?;
    let node = cluster.node(2);
    let url = format!("http://{}:8080/", node.address());
    for signal in [Signal::SIGTERM, Signal::SIGABRT] {
        may_dump(node)?;
        let load = cluster
            .client
            .start_get(&url, 300, Duration::from_millis(20), Duration::from_secs(5))?;
        node.stop_agent(signal)?;
        std::thread::sleep(Duration::from_millis(500));
        node.start_agent()?;
        swarm::wait_for_nodes(cluster.node(1), 3, DEFAULT_TIMEOUT)?;
        none_failed(&load.finish()?).with_context(|| format!("during {signal}"))?;
        ensure!(ids(cluster)? == before, "containers changed after {signal}");
    }
    until("the node to measure its adopted tasks", DEFAULT_TIMEOUT, || {
        let stats = cluster.node(1).skep(&["stats", "--no-stream"])?;
        let is_measured =
            |line: &str| line.contains("web.") && line.contains(node.name()) && line.contains('%');
        ensure!(stats.lines().any(is_measured), "{stats}");
        Ok(Some(()))
    })?;
    let dumps = node.exec(&["sh", "-c", CORES])?.ok()?;
    ensure!(dumps.is_empty(), "the agent's memory is on the disk: {dumps}");
    swarm::wait_for_replicas(cluster.node(1), "web", "6/6", DEFAULT_TIMEOUT)?;
    Ok(())
}

fn leader(cluster: &Cluster, observer: usize) -> Result<String> {
    let rows = swarm::nodes(cluster.node(observer))?;
    rows.into_iter()
        .find_map(|[name, _, role]| (role == "Leader").then_some(name))
        .context("no leader")
}

fn rejoining_manager_does_not_disrupt_the_leader(cluster: &Cluster) -> Result<()> {
    let before = leader(cluster, 1)?;
    let victim = cluster
        .nodes
        .iter()
        .find(|node| node.name() != before)
        .context("one is not the leader")?;
    let witness = cluster
        .nodes
        .iter()
        .find(|node| node.name() == before)
        .context("the leader")?;
    victim.cut()?;
    std::thread::sleep(Duration::from_secs(6));
    let reported = swarm::wait_for_finding(victim, "session", DEFAULT_TIMEOUT);
    let is_advised = until("a remedy for its own network", DEFAULT_TIMEOUT, || {
        let status = victim.skep(&["status", "--all"])?;
        ensure!(
            status.contains("check the network of this node first"),
            "{status}"
        );
        Ok(Some(()))
    });
    check_fault(victim, "no manager responds", Repair::By(&|| victim.heal()))?;
    reported?;
    is_advised?;
    for _ in 0..20 {
        ensure!(leader(cluster, witness.number())? == before, "the leader changed");
        std::thread::sleep(Duration::from_millis(200));
    }
    swarm::wait_for_nodes(witness, 3, DEFAULT_TIMEOUT)?;
    Ok(())
}

fn killed_node_fails_no_request(cluster: &Cluster) -> Result<()> {
    swarm::wait_for_replicas(cluster.node(1), "web", "6/6", DEFAULT_TIMEOUT)?;
    let mut loads = Vec::new();
    for number in [1, 2] {
        let url = format!("http://{}:8080/", cluster.node(number).address());
        loads.push(cluster.client.start_get(
            &url,
            100_000,
            Duration::from_millis(20),
            Duration::from_secs(5),
        )?);
    }
    std::thread::sleep(Duration::from_secs(1));
    let death = cluster.node(3).kill_now()?..=client::unix_ms();
    let ((), moved) = until("six tasks on two nodes", DEFAULT_TIMEOUT, || {
        Ok((swarm::containers(cluster, "web")?.len() == 6).then_some(()))
    })?;
    println!("    tasks moved after {moved:.1?}");
    // The new tasks get requests, too.
    swarm::wait_for_replicas(cluster.node(1), "web", "6/6", DEFAULT_TIMEOUT)?;
    std::thread::sleep(Duration::from_secs(1));
    for load in loads {
        let replies = load.stop()?;
        let (failed, ended) = client::failed_after(&replies, &death);
        ensure!(failed.is_empty(), "{failed:?}");
        // A task that the machine has paused for two seconds has about 17 requests under way.
        ensure!(ended < 50, "{ended} requests under way at the kill");
        let slowest = replies.iter().map(|reply| reply.ms).fold(0.0, f64::max);
        println!("    {} requests, the slowest took {slowest:.0} ms", replies.len());
    }
    let rows = swarm::nodes(cluster.node(1))?;
    ensure!(
        rows.iter()
            .any(|[name, status, _]| name == "node3" && status == "Down"),
        "{rows:?}"
    );
    for finding in ["node-down", "managers"] {
        swarm::wait_for_finding(cluster.node(1), finding, DEFAULT_TIMEOUT)?;
    }
    Ok(())
}

fn restarted_node_serves_again(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(3);
    check_fault(
        cluster.node(1),
        "node node3 is down",
        Repair::By(&|| node.revive()),
    )?;
    swarm::wait_for_nodes(cluster.node(1), 3, DEFAULT_TIMEOUT)?;
    let url = format!("http://{}:8080/", node.address());
    until("node3 serves the published port", DEFAULT_TIMEOUT, || {
        Ok(cluster.client.get(&url, 1)?[0].ok.then_some(()))
    })?;
    swarm::wait_for_replicas(node, "web", "6/6", DEFAULT_TIMEOUT)?;
    let all = swarm::containers(cluster, "web")?;
    ensure!(all.len() == 6, "old containers were not removed: {all:?}");
    Ok(())
}
