//! Tests network faults between hosts, such as a closed port, a smaller MTU on the path, or a duplicate
//! subnet. The affected hosts must report each fault until it is repaired. New tasks must avoid a node that
//! most other nodes cannot reach.

use std::cell::Cell;
use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use skep_tests::health::{Repair, check_fault, wait_for_fault, wait_until_healthy};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::switch_rules::{COUNT_PATH_TESTS, SwitchRules};
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    slow(
        "host_behind_closed_port_is_reported_and_gets_no_tasks",
        host_behind_closed_port_is_reported_and_gets_no_tasks,
    ),
    slow(
        "subnet_conflict_with_host_is_reported",
        subnet_conflict_with_host_is_reported,
    ),
    slow(
        "skep_test_network_finds_broken_offloads",
        skep_test_network_finds_broken_offloads,
    ),
    gate(
        "skep_test_network_runs_all_checks_and_cleans_up",
        skep_test_network_runs_all_checks_and_cleans_up,
    ),
];

const CLOSED_PORT_RULES: &str = "table inet closed { chain input { type filter hook input priority 0;
    udp dport 4789 drop; udp dport 7946 ip saddr 192.168.50.1 drop; }; }";
/// Simulates a network with a smaller MTU, whose routers report it only to TCP.
const SMALL_MTU_RULES: &str = "table inet narrow { chain input { type filter hook input priority 0;
    udp dport 4789 meta length > 1400 drop; }; }";
const ON_NODE3: &str = "--constraint=node.hostname==node3";

/// Runs a cleanup script on drop, however the test ends.
struct Cleanup<'a>(&'a Node, &'a str);

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.0.exec(&["sh", "-c", self.1]).and_then(|output| output.ok()) {
            println!("    {}: {}: {error:#}", self.0.name(), self.1);
        }
    }
}

/// Checks that the first node reports the fault, and is healthy after the cleanup.
fn check_until_cleanup(cluster: &Cluster, text: &str, cleanup: Cleanup<'_>) -> Result<()> {
    let cleanup = Cell::new(Some(cleanup));
    let repair = || -> Result<()> {
        drop(cleanup.take());
        Ok(())
    };
    check_fault(cluster.node(1), text, Repair::By(&repair))
}

fn message(cluster: &Cluster, node: &Node) -> Result<String> {
    cluster
        .node(1)
        .docker_ok(&["node", "inspect", "--format", "{{.Status.Message}}", node.name()])
}

/// Waits until the node's message in `docker node inspect` contains all `parts`, or is empty if `parts` is
/// empty.
fn wait_for_message(cluster: &Cluster, node: &Node, parts: &[&str]) -> Result<()> {
    let what = format!("{}: {}", node.name(), parts.join(", and "));
    let (_, took) = until(&what, DEFAULT_TIMEOUT, || {
        let message = message(cluster, node)?;
        ensure!(parts.iter().all(|part| message.contains(part)), "{message:?}");
        ensure!(!parts.is_empty() || message.is_empty(), "{message:?}");
        Ok(Some(()))
    })?;
    println!("    {} after {took:.1?}: {}", node.name(), parts.join(", and "));
    Ok(())
}

fn host_behind_closed_port_is_reported_and_gets_no_tasks(cluster: &Cluster) -> Result<()> {
    let first = cluster.node(1);
    let closed = cluster.node(3);
    cluster
        .node(1)
        .docker_ok(&["network", "create", "--driver", "overlay", "reach"])?;
    let before = swarm::create(cluster, "before", &[ON_NODE3, "--network=reach"], "1/1")?;
    closed.exec(&["nft", CLOSED_PORT_RULES])?.ok()?;
    let rules = Cleanup(closed, "nft delete table inet closed");
    let vxlan =
        "node3 (192.168.50.3) does not receive UDP 4789 from node1 (192.168.50.1) and node2 (192.168.50.2)";
    let probes = "node3 (192.168.50.3) does not receive UDP 7946 from node1 (192.168.50.1)";
    let remedy = "open UDP 4789 from 192.168.50.1 and 192.168.50.2 on node3, also in a firewall";
    wait_for_message(cluster, closed, &[vxlan, remedy, "it gets no new tasks"])?;
    is_avoided(cluster, &before)?;
    wait_for_message(cluster, closed, &[vxlan, probes])?;
    // The CLI prints them on its standard error.
    let warnings = closed.docker_ok(&["info", "--format", "{{json .Warnings}}"])?;
    ensure!(warnings.contains(probes), "{warnings}");
    // Each node reports the fault once, and blames no other node.
    for node in &cluster.nodes {
        // A manager takes the status from its own state, which may be behind that of the first node.
        until("the fault in the status", DEFAULT_TIMEOUT, || {
            let status = node.skep(&["status", "--all"])?;
            // The tables after the first paragraph repeat the findings.
            let summary = status.split("\n\n").next().unwrap_or_default();
            let reported = |text: &str| summary.matches(text).count() == 1;
            ensure!(
                reported("receive UDP 4789") && reported("receive UDP 7946"),
                "{status}"
            );
            ensure!(reported(vxlan) && reported(probes), "{}: {status}", node.name());
            Ok(Some(()))
        })?;
    }
    wait_for_message(cluster, first, &[])?;
    let tested = first.skep_output(&["test", "network"])?;
    ensure!(
        tested.code != 0 && tested.stdout.contains(vxlan),
        "the reason is missing: {tested}"
    );
    ensure!(
        tested.stdout.contains("run sudo skep doctor on node3"),
        "{tested}"
    );
    // The next fault appears once the first one is fixed.
    closed.exec(&["nft", SMALL_MTU_RULES])?.ok()?;
    let narrow = Cleanup(closed, "nft delete table inet narrow");
    drop(rules);
    let large = "full-size packets from node1 (192.168.50.1) and node2 (192.168.50.2) do not arrive on node3";
    wait_for_message(cluster, closed, &[large])?;
    check_until_cleanup(cluster, large, narrow)?;
    for node in &cluster.nodes {
        wait_for_message(cluster, node, &[])?;
    }
    swarm::wait_for_replicas(cluster.node(1), "there", "1/1", DEFAULT_TIMEOUT)?;
    swarm::remove(cluster, &["before", "there", "elsewhere"])?;
    cluster.node(1).docker_ok(&["network", "rm", "reach"])?;
    Ok(())
}

/// New tasks that need other nodes wait or go elsewhere. Other new tasks and running tasks are not affected.
fn is_avoided(cluster: &Cluster, before: &[swarm::TaskContainer]) -> Result<()> {
    let elsewhere = swarm::create(
        cluster,
        "elsewhere",
        &["--replicas=4", "--publish=8125:80"],
        "4/4",
    )?;
    ensure!(elsewhere.iter().all(|task| task.node != 3), "{elsewhere:?}");
    swarm::create(cluster, "alone", &[ON_NODE3], "1/1")?;
    let there = [
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name=there",
        ON_NODE3,
    ];
    cluster
        .node(1)
        .docker_ok(&[&there[..], &["--network=reach", "skep-test"]].concat())?;
    until("the reason why a task waits", DEFAULT_TIMEOUT, || {
        let format = "{{.CurrentState}} {{.Error}}";
        let rows =
            cluster
                .node(1)
                .docker_ok(&["service", "ps", "--no-trunc", "--format", format, "there"])?;
        ensure!(
            rows.starts_with("Pending") && rows.contains("no network to most other nodes on 1 node"),
            "{rows}"
        );
        Ok(Some(()))
    })?;
    ensure!(swarm::containers(cluster, "before")? == before);
    swarm::remove(cluster, &["alone"])
}

fn subnet_conflict_with_host_is_reported(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(3);
    let create = [
        "network",
        "create",
        "--driver",
        "overlay",
        "--subnet",
        "10.77.0.0/24",
        "twice",
    ];
    cluster.node(1).docker_ok(&create)?;
    swarm::create(cluster, "twice", &[ON_NODE3, "--network=twice"], "1/1")?;
    let link = "ip link add lan type bridge && ip address add 10.77.0.1/25 dev lan && ip link set lan up";
    node.exec(&["sh", "-c", link])?.ok()?;
    let link = Cleanup(node, "ip link delete lan");
    let text = "own network 10.77.0.0/25 overlaps the swarm's network twice (10.77.0.0/24)";
    wait_for_message(cluster, node, &[text])?;
    let warnings = node.docker_ok(&["info", "--format", "{{json .Warnings}}"])?;
    ensure!(warnings.contains(text), "{warnings}");
    drop(link);
    wait_for_message(cluster, node, &[])?;
    swarm::remove(cluster, &["twice"])?;
    cluster.node(1).docker_ok(&["network", "rm", "twice"])?;
    Ok(())
}

/// Lists the services, networks and images.
fn inventory(cluster: &Cluster) -> Result<Vec<BTreeSet<String>>> {
    let mut found = vec![
        cluster.node(1).docker_ok(&["service", "ls", "--quiet"])?,
        cluster.node(1).docker_ok(&[
            "network",
            "ls",
            "--format",
            "{{.Name}}",
            "--filter",
            "driver=overlay",
        ])?,
    ];
    for node in &cluster.nodes {
        found.push(node.engine(&["images", "--all", "--quiet"])?.ok()?);
        found.push(node.engine(&["ps", "--all", "--quiet"])?.ok()?);
    }
    // Docker lists objects of the same second in any order.
    let lines = |list: &String| list.lines().map(str::to_string).collect();
    Ok(found.iter().map(lines).collect())
}

/// An earlier test may have removed a service whose containers are not gone yet.
fn wait_until_only_web_has_containers(cluster: &Cluster) -> Result<()> {
    let tasks = "--filter=label=com.docker.swarm.task.id";
    until("the removal of earlier services", DEFAULT_TIMEOUT, || {
        for node in &cluster.nodes {
            let names = node
                .engine(&["ps", "--all", tasks, "--format={{.Names}}"])?
                .ok()?;
            ensure!(names.lines().all(|name| name.starts_with("web.")), "{names}");
        }
        Ok(Some(()))
    })
    .map(drop)
}

fn skep_test_network_runs_all_checks_and_cleans_up(cluster: &Cluster) -> Result<()> {
    wait_until_only_web_has_containers(cluster)?;
    let before = inventory(cluster)?;
    let switch = SwitchRules::add(cluster, &[COUNT_PATH_TESTS])?;
    let output = cluster.node(2).skep(&["test", "network"])?;
    ensure!(switch.counts()? == [0], "direct paths were tested: {output}");
    for text in [
        "all tests passed",
        "--egress HOST:PORT",
        "--direct-paths",
        "the client's address on node2:",
    ] {
        ensure!(output.contains(text), "{output}");
    }
    ensure!(
        output.matches("kept").count() == 2 && output.matches("1/1").count() == 3,
        "{output}"
    );
    for node in ["node1", "node2", "node3"] {
        let row = output.lines().find(|line| line.trim_start().starts_with(node));
        ensure!(row.is_some_and(|row| row.matches("3/3").count() == 4), "{output}");
    }
    until("removal of all that it made", DEFAULT_TIMEOUT, || {
        let now = inventory(cluster)?;
        ensure!(now == before, "{before:?} became {now:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// The switch drops what the card of `node3` would damage. The test cards never split a packet.
fn skep_test_network_finds_broken_offloads(cluster: &Cluster) -> Result<()> {
    let fails_with = |failure: &str| {
        let tested = cluster.node(1).skep_output(&["test", "network"])?;
        let expected = [failure, "card of node3 may", "ethtool -K INTERFACE tx off"];
        ensure!(
            tested.code != 0 && expected.iter().all(|text| tested.stdout.contains(text)),
            "{tested}"
        );
        Ok(())
    };
    let vxlan = "ip saddr 192.168.50.3 udp dport 4789";
    let switch = SwitchRules::add(cluster, &[&format!("{vxlan} meta length > 1600 drop")])?;
    fails_with("node3 reaches node1, node2 only very slowly")?;
    let node = cluster.node(3);
    let peers = "node3 (192.168.50.3) to node1 (192.168.50.1) and node2 (192.168.50.2)";
    node.restart_agent()?;
    wait_for_fault(cluster.node(1), &format!("{peers} is very slow"))?;

    // The advice helps, and a slow link passes.
    let advised = Cleanup(node, "ethtool -K eth0 tx on; tc qdisc delete dev eth0 root");
    let slow_link = "tc qdisc add dev eth0 root tbf rate 2mbit burst 8kb latency 500ms";
    node.exec(&["sh", "-c", &format!("ethtool -K eth0 tx off && {slow_link}")])?
        .ok()?;
    cluster.node(1).skep(&["test", "network"])?;
    wait_until_healthy(cluster.node(1))?;
    drop((advised, switch));

    // The protocol of the inner IPv4 header follows 8 bytes of UDP, 8 of VXLAN, 14 of Ethernet and 9 of IP.
    let switch = SwitchRules::add(cluster, &[&format!("{vxlan} @th,312,8 6 drop")])?;
    fails_with("node1 does not reach node3 on an overlay network")?;
    // The first node passes its own test with the second.
    cluster.node(1).restart_agent()?;
    node.restart_agent()?;
    wait_for_fault(cluster.node(1), &format!("{peers} does not work"))?;
    wait_for_message(cluster, cluster.node(1), &[])?;
    drop(switch);
    wait_until_healthy(cluster.node(1))?;
    until("the removal of the test's interface", DEFAULT_TIMEOUT, || {
        let links = node.exec(&["ip", "link"])?.ok()?;
        Ok((!links.contains("skep-test")).then_some(()))
    })
    .map(drop)
}
