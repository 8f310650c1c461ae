//! Tests the administrator's rules for the routing mesh, on a host without the chain `DOCKER-USER`.

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    slow(
        "host_rules_apply_or_the_mesh_is_closed",
        host_rules_apply_or_the_mesh_is_closed,
    ),
    slow(
        "a_node_without_tasks_replaces_a_filtered_bridge",
        a_node_without_tasks_replaces_a_filtered_bridge,
    )
    .destructive(),
];

/// The chain whose last rule is Docker's verdict on new connections to the bridge.
const BRIDGE_CHAIN: &str = "filter-forward-in__docker_gwbridge";
const BAN: &str = "FORWARD -p tcp --dport 8080 -j REJECT";

fn set_verdict(node: &Node, verdict: &str) -> Result<()> {
    let chain = format!("ip docker-bridges {BRIDGE_CHAIN}");
    node.exec(&[
        "nft",
        &format!("flush chain {chain}; add rule {chain} counter {verdict}"),
    ])?
    .ok()
    .map(drop)
}

/// Waits until a request to the second node has this error.
fn expect(cluster: &Cluster, what: &str, error: &str) -> Result<()> {
    let url = format!("http://{}:8080/", cluster.node(2).address());
    let waited = until(what, DEFAULT_TIMEOUT, || {
        let replies = cluster.client.get(&url, 1)?;
        ensure!(replies[0].error == error, "{replies:?}");
        Ok(Some(()))
    });
    waited.map(drop)
}

fn host_rules_apply_or_the_mesh_is_closed(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    let sh = |script: &str| node.exec(&["sh", "-ec", script])?.ok();
    let check = || {
        set_verdict(node, "accept")?;
        sh(&format!("iptables -P FORWARD DROP; iptables -A {BAN}"))?;
        expect(cluster, "the ban", "refused")?;
        sh(&format!("iptables -D {BAN}"))?;
        expect(cluster, "a response despite the policy", "")?;
        sh(&format!("iptables -I {BAN}"))?;
        expect(cluster, "the second ban", "refused")?;

        set_verdict(node, "drop")?;
        wait_for(cluster.node(1), &["status"], "refuses outside clients")?;
        expect(cluster, "a closed mesh", "timeout")?;
        let report = node.skep_output(&["doctor"])?;
        ensure!(report.stdout.contains("gwbridge-filtered"), "{report}");
        Ok(())
    };
    sh("nft list table ip docker-bridges >/run/docker-bridges.nft")?;
    let result = check();
    sh("iptables -P FORWARD ACCEPT; iptables -F FORWARD
        nft delete table ip docker-bridges; nft -f /run/docker-bridges.nft")?;
    result
}

fn wait_for(node: &Node, command: &[&str], text: &str) -> Result<()> {
    let waited = until(text, DEFAULT_TIMEOUT, || {
        let output = node.skep_output(command)?;
        ensure!(output.stdout.contains(text), "{output}");
        Ok(Some(()))
    });
    waited.map(drop)
}

/// This Engine writes no rules, so the test sets the verdict that belongs to each network.
fn a_node_without_tasks_replaces_a_filtered_bridge(cluster: &Cluster) -> Result<()> {
    const FLOATING_IP: &str = "192.168.50.200";
    let (manager, node) = (cluster.node(1), cluster.node(2));
    let run = |script: &str| {
        let script =
            format!("export DOCKER_HOST=unix:///run/skep/engine.sock DOCKER_API_VERSION=1.44; {script}");
        until(&script, DEFAULT_TIMEOUT, || {
            node.exec(&["sh", "-ec", &script])?.ok().map(Some)
        })
    };
    let has_address = format!("ip address | grep -F {FLOATING_IP}");
    manager.skep(&[
        "floating-ip",
        "add",
        &format!("{FLOATING_IP}/24"),
        "--nodes",
        "node.role==worker",
    ])?;
    manager.docker_ok(&[
        "service",
        "update",
        "--detach",
        "--constraint-add",
        "node.role==manager",
        "web",
    ])?;
    run("test -z \"$(docker ps --quiet)\"")?;
    run("docker network rm docker_gwbridge
        docker network create --subnet 172.18.0.0/16 -o com.docker.network.bridge.name=docker_gwbridge docker_gwbridge
        docker run --detach --name resident --network docker_gwbridge skep-test")?;
    set_verdict(node, "drop")?;
    wait_for(manager, &["status"], "replacing it: resident")?;
    expect(cluster, "a response of a host without rules", "")?;
    run(&has_address)?;

    run(
        "nft 'table inet own { chain bans { type filter hook forward priority -5; ip saddr 203.0.113.1 drop; }; }'",
    )?;
    expect(cluster, "a closed mesh", "timeout")?;
    run(&format!("! {has_address}"))?;

    run("docker rm --force resident")?;
    run("docker network inspect docker_gwbridge | grep nat-unprotected")?;
    set_verdict(node, "accept")?;
    expect(cluster, "an open mesh", "")?;
    run("nft add rule inet own bans tcp dport 8080 reject")?;
    expect(cluster, "the ban", "refused")
}
