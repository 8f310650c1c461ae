//! Nodes behind one-to-one NAT.

use anyhow::{Result, ensure};
use skep_tests::health::wait_for_fault;
use skep_tests::swarm;

use crate::checks::{self, responses};
use crate::fixture::{Fixture, HOST_PORT, MESH_PORT, TIMEOUT, eventually, sh, words};

/// The nodes have the same private subnet but no private path, as at two providers. No node reaches its own
/// public address.
pub fn connect(fixture: &Fixture) -> Result<()> {
    fixture.on_client(
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.eth0.send_redirects=0
        nft 'table ip cloud {
            chain from_nodes { type filter hook prerouting priority raw; }
            chain between { type filter hook forward priority filter; }
            chain to_nodes { type filter hook postrouting priority filter; }
        }'
        for N in 1 2; do
            ip route add 198.51.100.$N via 192.168.50.$N src 203.0.113.1
            nft add rule ip cloud from_nodes ip saddr 192.168.50.$N ip saddr set 198.51.100.$N
            nft add rule ip cloud between ip saddr 198.51.100.$N ip daddr 198.51.100.$N drop
            nft add rule ip cloud to_nodes ip daddr 198.51.100.$N ip daddr set 192.168.50.$N
        done",
    )?;
    fixture
        .cluster
        .nodes
        .iter()
        .try_for_each(|node| node.set_isolated(true))
}

pub fn checks(fixture: &Fixture) -> Result<()> {
    own_public_address(fixture)?;
    unencrypted_warning(fixture)?;
    second_manager(fixture)?;
    other_nat(fixture)?;
    one_site(fixture)?;
    address_appears(fixture)
}

fn own_public_address(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(1);
    for port in [MESH_PORT, HOST_PORT] {
        let get = format!("get http://198.51.100.1:{port}/");
        eventually(&get, || responses(&node.testbox(&words(&get))?, 1, None))?;
        for container in [&format!("exec {}", fixture.tasks[0].id), "run --rm skep-test"] {
            let command = format!("{container} skep-testbox {get}");
            eventually(&command, || responses(&node.docker(&words(&command))?, 1, None))?;
        }
    }
    Ok(())
}

fn expect_warning(fixture: &Fixture, expected: bool) -> Result<()> {
    eventually(&format!("the warning to be shown: {expected}"), || {
        for node in &fixture.cluster.nodes {
            let status = node.skep(&["status", "--all"])?;
            let info = node.docker_ok(&["info", "--format", "{{.Warnings}}"])?;
            for text in [status, info] {
                ensure!(
                    text.contains("cross public addresses") == expected,
                    "{}: {text}",
                    node.name()
                );
            }
        }
        Ok(())
    })
}

fn unencrypted_warning(fixture: &Fixture) -> Result<()> {
    expect_warning(fixture, true)?;
    for (setting, expected) in [
        ("on", false),
        ("off", true),
        ("off --allow-public", false),
        ("off", true),
    ] {
        fixture
            .cluster
            .node(1)
            .skep(&words(&format!("swarm encrypt-all {setting}")))?;
        expect_warning(fixture, expected)?;
    }
    Ok(())
}

/// The restart shows that the node remembers its local address.
pub fn second_manager(fixture: &Fixture) -> Result<()> {
    let cluster = &fixture.cluster;
    cluster.node(2).restart_agent()?;
    fixture.docker("node promote node2")?;
    eventually("the second manager", || {
        cluster.node(2).docker_ok(&["node", "ls"]).map(drop)
    })?;
    swarm::demote(cluster.node(1), cluster.node(2), TIMEOUT)
}

fn other_nat(fixture: &Fixture) -> Result<()> {
    fixture.on_client(
        "nft add rule ip cloud between ip saddr 198.51.100.2 udp dport 7946 ip saddr set 198.51.100.99",
    )?;
    eventually("the advice to use a VPN", || {
        let status = fixture.cluster.node(1).skep(&["status", "--all"])?;
        ensure!(
            status.contains("--advertise-addr 198.51.100.99") && status.contains("needs a VPN"),
            "{status}"
        );
        Ok(())
    })?;
    wait_for_fault(fixture.cluster.node(1), "translates addresses (NAT)").map(drop)
}

/// The router drops all UDP between the nodes, so only the private path can work.
fn one_site(fixture: &Fixture) -> Result<()> {
    for node in &fixture.cluster.nodes {
        node.set_isolated(false)?;
        let label = format!("node update --label-add skep.network.site=a {}", node.name());
        // The update fails if the node reports a change at the same time.
        eventually(&label, || fixture.docker(&label).map(drop))?;
    }
    fixture.on_client("nft add rule ip cloud between ip protocol udp drop")?;
    expect_warning(fixture, false)?;
    checks::overlays(fixture)
}

/// The address of a VPN that was down during the join looks like NAT until the VPN starts.
fn address_appears(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(2);
    let expect = |expected: bool| {
        eventually(&format!("the warning about NAT to be shown: {expected}"), || {
            let status = node.skep_output(&["status", "--all"])?.stdout;
            ensure!(status.contains("assumes NAT") == expected, "{status}");
            Ok(())
        })
    };
    sh(&*node.space()?, "ip address add 198.51.100.2/32 dev eth0")?;
    expect(true)?;
    node.restart_agent()?;
    swarm::wait_for_nodes(fixture.cluster.node(1), 2, TIMEOUT)?;
    expect(false)?;

    // The later checks need the node behind NAT again.
    sh(&*node.space()?, "ip address del 198.51.100.2/32 dev eth0")?;
    node.skep(&words(
        "swarm reconnect 198.51.100.1 --advertise-addr 198.51.100.2",
    ))?;
    swarm::wait_for_nodes(fixture.cluster.node(1), 2, TIMEOUT).map(drop)
}
