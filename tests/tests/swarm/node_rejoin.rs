//! Tests nodes that rejoin the swarm after leaving it or losing all their files. Also tests a worker whose
//! address changes. In each case, a global service must run on the node again.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "node_rejoins_with_new_id_after_leave",
        node_rejoins_with_new_id_after_leave,
    ),
    slow(
        "node_rejoins_with_new_id_after_wipe",
        node_rejoins_with_new_id_after_wipe,
    ),
    slow("worker_survives_address_change", worker_survives_address_change),
];

const PORT: &str = "8124";

/// Creates a global service with a network and a port. A node that returns must get all of these again.
fn create_everywhere(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver", "overlay", "all"])?;
    let published = format!("{PORT}:80");
    let options = [
        "--mode",
        "global",
        "--network",
        "all",
        "--publish",
        published.as_str(),
    ];
    fixture.create("everywhere", &options, "3/3")?;
    Ok(())
}

fn remove_everywhere(fixture: &Fixture) -> Result<()> {
    fixture.remove(&["everywhere"])?;
    fixture.docker(&["network", "rm", "all"])?;
    Ok(())
}

/// Removes the node's record once it is down.
fn forget(fixture: &Fixture, id: &str) -> Result<()> {
    until("a node that is down", DEFAULT_TIMEOUT, || {
        let state = fixture.docker(&["node", "inspect", "--format", "{{.Status.State}}", id])?;
        ensure!(state == "down", "{state}");
        Ok(Some(()))
    })?;
    fixture.docker(&["node", "rm", id])?;
    Ok(())
}

fn id_of(fixture: &Fixture, node: &Node) -> Result<String> {
    fixture.docker(&["node", "inspect", "--format", "{{.ID}}", node.name()])
}

/// Joins as a manager and waits until the node has all that the others have.
fn join(fixture: &Fixture, node: &Node) -> Result<()> {
    let token = fixture.docker(&["swarm", "join-token", "--quiet", "manager"])?;
    let manager = format!("{}:2377", fixture.node(1).address());
    node.docker_ok(&["swarm", "join", "--token", &token, &manager])?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    swarm::wait_for_replicas(fixture.node(1), "everywhere", "3/3", DEFAULT_TIMEOUT)?;
    until("a response through the node", DEFAULT_TIMEOUT, || {
        let url = format!("http://{}:{PORT}/", node.address());
        let responses = fixture.cluster.client.get(&url, 1)?;
        Ok(responses[0].ok.then_some(()))
    })?;
    Ok(())
}

fn node_rejoins_with_new_id_after_leave(fixture: &Fixture) -> Result<()> {
    create_everywhere(fixture)?;
    let node = fixture.node(3);
    let id = id_of(fixture, node)?;
    swarm::demote(fixture.node(1), node, DEFAULT_TIMEOUT)?;
    node.docker_ok(&["swarm", "leave"])?;
    let left = node.engine(&["ps", "--all", "--quiet"])?.ok()?;
    ensure!(left.is_empty(), "containers of a swarm that it left: {left}");
    let left = node
        .engine(&["network", "ls", "--quiet", "--filter", "driver=skep"])?
        .ok()?;
    ensure!(left.is_empty(), "networks of a swarm that it left: {left}");
    forget(fixture, &id)?;
    swarm::wait_for_replicas(fixture.node(1), "everywhere", "2/2", DEFAULT_TIMEOUT)?;
    join(fixture, node)?;
    ensure!(id_of(fixture, node)? != id, "an id is never used again");
    remove_everywhere(fixture)
}

fn node_rejoins_with_new_id_after_wipe(fixture: &Fixture) -> Result<()> {
    create_everywhere(fixture)?;
    let node = fixture.node(3);
    let id = id_of(fixture, node)?;
    swarm::demote(fixture.node(1), node, DEFAULT_TIMEOUT)?;
    let lost = swarm::containers(&fixture.cluster, "everywhere")?;
    let lost = lost.iter().find(|task| task.node == node.number());
    let lost = lost.context("no task on the node")?.id.clone();
    node.stop_agent(Signal::SIGKILL)?;
    node.exec(&["sh", "-c", "rm -rf /var/lib/skep/*"])?.ok()?;
    node.start_agent()?;
    let state = node.docker_ok(&["info", "--format", "{{.Swarm.LocalNodeState}}"])?;
    ensure!(state == "inactive", "{state}");
    forget(fixture, &id)?;
    join(fixture, node)?;
    until(
        "removal of what ran for the swarm before",
        Duration::from_secs(30),
        || {
            let all = node.engine(&["ps", "--all", "--quiet", "--no-trunc"])?.ok()?;
            ensure!(!all.contains(&lost), "{all}");
            Ok(Some(()))
        },
    )?;
    remove_everywhere(fixture)
}

/// Changes the node's address as a new DHCP lease does, with the same subnet and gateway.
fn readdress(node: &Node, before: Ipv4Addr, after: Ipv4Addr) -> Result<()> {
    let script = format!(
        "way=$(ip route show default) && ip address del {before}/24 dev eth0 && ip address add {after}/24 dev eth0 && \
         {{ test -z \"$way\" || ip route replace $way; }}"
    );
    node.exec(&["sh", "-c", &script])?.ok()?;
    Ok(())
}

/// Checks that the node's tasks are reachable through the first node, and the node itself at its new address.
fn is_reached_at(fixture: &Fixture, node: &Node, address: Ipv4Addr) -> Result<()> {
    let shown = ["node", "inspect", "--format", "{{.Status.Addr}}", node.name()];
    until("the new address", DEFAULT_TIMEOUT, || {
        let shown = fixture.docker(&shown)?;
        ensure!(shown == address.to_string(), "{shown}");
        Ok(Some(()))
    })?;
    let tasks = swarm::containers(&fixture.cluster, "everywhere")?;
    let there = tasks.iter().find(|task| task.node == node.number());
    let there = there.context("no task on the node")?;
    for entry in [fixture.node(1).address(), address] {
        until("a response from the node's task", DEFAULT_TIMEOUT, || {
            let url = format!("http://{entry}:{PORT}/");
            let responses = fixture.cluster.client.get(&url, 12)?;
            let mut seen = responses
                .iter()
                .filter_map(|response| response.server_info().ok());
            Ok(seen.any(|seen| seen.hostname == there.hostname()).then_some(()))
        })?;
    }
    Ok(())
}

fn worker_survives_address_change(fixture: &Fixture) -> Result<()> {
    create_everywhere(fixture)?;
    let node = fixture.node(3);
    swarm::demote(fixture.node(1), node, DEFAULT_TIMEOUT)?;
    let old = node.address();
    let new = Ipv4Addr::new(192, 168, 50, 33);
    for (before, after) in [(old, new), (new, old)] {
        node.stop_agent(Signal::SIGTERM)?;
        readdress(node, before, after)?;
        node.start_agent()?;
        is_reached_at(fixture, node, after)?;
    }
    fixture.docker(&["node", "promote", node.name()])?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    remove_everywhere(fixture)
}
