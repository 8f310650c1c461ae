//! Tests the procedures in docs/guides/disaster-recovery.md for changed addresses and lost hosts. Covers
//! `skep swarm reconnect`, `skep backup` and `restore`, and copying the state directory to another host.
//! These tests reuse the cluster of `autolock_quorum.rs`.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::node_lifecycle::readdress;

const SPARE: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 168, 50, 35), Ipv4Addr::new(192, 168, 50, 36)];

/// Where the first node is after it has moved twice.
const LAST: Ipv4Addr = Ipv4Addr::new(192, 168, 50, 37);

/// The first node is the only manager, and the second node is in no swarm.
pub fn run(cluster: &Cluster) -> Result<()> {
    let one = cluster.node(1);
    let two = cluster.node(2);
    let dir = cluster.logs().join("backups");
    std::fs::create_dir_all(&dir)?;
    let password = dir.join("password");
    std::fs::write(&password, "swordfish")?;
    one.docker_ok(&["node", "rm", "--force", two.name()])?;
    let token = one.docker_ok(&["swarm", "join-token", "--quiet", "manager"])?;
    two.docker_ok(&["swarm", "join", "--token", &token, &one.address().to_string()])?;
    one.docker_ok(&["secret", "create", "password", text(&password)?])?;
    let create = "service create --quiet --detach --name shop --mode global --restart-delay 0s --secret password --publish 8126:80 skep-test";
    one.docker_ok(&create.split(' ').collect::<Vec<_>>())?;
    serves_at(cluster, one, one.address(), 2)?;
    managers_reconnect_after_all_addresses_change(cluster).context("all addresses change")?;
    a_backup_is_restored_at_another_address(cluster, &dir).context("skep restore")?;
    a_copy_of_the_state_runs_on_another_host(cluster, &dir).context("a copy of /var/lib/skep")?;
    Ok(std::fs::remove_dir_all(dir)?)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path that is not text")
}

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

/// Checks that the swarm knows the manager by `address`, and that all `tasks` of the service respond there
/// and have their secret.
fn serves_at(cluster: &Cluster, manager: &Node, address: Ipv4Addr, tasks: usize) -> Result<()> {
    let format = "{{.Status.State}} {{.Status.Addr}} {{.ManagerStatus.Addr}}";
    until(&format!("the manager at {address}"), DEFAULT_TIMEOUT, || {
        let shown = manager.docker_ok(&["node", "inspect", "--format", format, "self"])?;
        ensure!(shown == format!("ready {address} {address}:2377"), "{shown}");
        Ok(Some(()))
    })?;
    until(
        &format!("responses from {tasks} tasks at {address}"),
        DEFAULT_TIMEOUT,
        || {
            let running = swarm::containers(cluster, "shop")?;
            ensure!(running.len() == tasks, "{running:?}");
            let responses = cluster.client.get(&format!("http://{address}:8126/"), 8)?;
            for task in running {
                let mut seen = responses
                    .iter()
                    .filter_map(|response| response.server_info().ok());
                ensure!(
                    seen.any(|seen| seen.hostname == task.hostname()),
                    "no response from {task:?}"
                );
                let read = ["exec", &task.id, "cat", "/run/secrets/password"];
                ensure!(cluster.node(task.node).engine(&read)?.ok()? == "swordfish");
            }
            Ok(Some(()))
        },
    )?;
    Ok(())
}

fn status_contains(node: &Node, advice: &str) -> Result<()> {
    until(&format!("the advice {advice}"), DEFAULT_TIMEOUT, || {
        let status = node.skep(&["status", "--format", "json"])?;
        ensure!(status.contains(advice), "{status}");
        Ok(Some(()))
    })?;
    Ok(())
}

fn move_all(cluster: &Cluster, from: [Ipv4Addr; 2], to: [Ipv4Addr; 2]) -> Result<()> {
    for node in &cluster.nodes {
        node.stop_agent(Signal::SIGKILL)?;
    }
    for (at, node) in cluster.nodes.iter().enumerate() {
        readdress(node, from[at], to[at])?;
    }
    cluster.nodes.iter().try_for_each(Node::start_agent)
}

fn managers_reconnect_after_all_addresses_change(cluster: &Cluster) -> Result<()> {
    let one = cluster.node(1);
    let two = cluster.node(2);
    let usual = [one.address(), two.address()];
    move_all(cluster, usual, SPARE)?;
    status_contains(two, "skep swarm reconnect")?;
    two.skep(&["swarm", "reconnect", &SPARE[0].to_string()])?;
    serves_at(cluster, one, SPARE[0], 2)?;
    serves_at(cluster, two, SPARE[1], 2)?;
    // If a manager's name resolves to its address, no manual step is needed.
    sh(two, &format!("echo {LAST} {} >>/etc/hosts", one.name()))?;
    move_all(cluster, SPARE, [LAST, usual[1]])?;
    serves_at(cluster, one, LAST, 2)?;
    serves_at(cluster, two, usual[1], 2)
}

fn a_backup_is_restored_at_another_address(cluster: &Cluster, dir: &Path) -> Result<()> {
    let one = cluster.node(1);
    let two = cluster.node(2);
    swarm::demote(one, two, DEFAULT_TIMEOUT)?;
    let file = dir.join("swarm.backup");
    let key_file = dir.join("key");
    let file = text(&file)?;
    let key_file = text(&key_file)?;
    let refused = |node: &Node, arguments: &[&str], reason: &str| {
        let error = node.skep_output(arguments)?.refused()?;
        ensure!(error.contains(reason), "{arguments:?}: {error}");
        Ok(())
    };
    let nightly = ["backup", "--keep", "2", text(dir)?];
    refused(one, &nightly, "no backup key")?;
    refused(two, &["backup", file], "not a swarm manager")?;
    let output = one.skep(&["backup", file])?;
    let key = one.skep(&["backup", "--show-key"])?;
    ensure!(output.contains(&key) && output.contains("2 services"), "{output}");
    ensure!(!one.skep(&nightly)?.contains(&key));
    let restore = ["restore", file, "--key-file", key_file];
    std::fs::write(key_file, format!("SKEPKEY-1-{}", "A".repeat(43)))?;
    refused(one, &restore, "the key does not open this backup")?;
    std::fs::write(key_file, &key)?;
    refused(one, &restore, "in a swarm already")?;
    two.skep(&[&restore[..], &["--check"]].concat())?;

    let of_worker = || {
        let all = swarm::containers(cluster, "shop")?;
        anyhow::Ok(all.into_iter().find(|task| task.node == two.number()))
    };
    let before = of_worker()?;
    // The only manager leaves without notifying the worker, and keeps nothing, like a new host.
    one.docker_ok(&["swarm", "leave", "--force"])?;
    readdress(one, LAST, SPARE[0])?;
    let output = one.skep(&restore)?;
    ensure!(
        output.contains(&format!("reconnect {}:2377", SPARE[0])),
        "{output}"
    );
    until("the worker finds the manager", DEFAULT_TIMEOUT, || {
        let status = skep_tests::http::get(two, "/skep/status")?;
        let session = &status["swarm"]["session"];
        ensure!(session["manager"] == format!("{}:2377", SPARE[0]), "{session}");
        Ok(Some(()))
    })?;
    serves_at(cluster, one, SPARE[0], 2)?;
    ensure!(of_worker()? == before, "the worker's task was replaced");
    ensure!(one.skep(&["backup", "--show-key"])? == key);
    Ok(())
}

fn a_copy_of_the_state_runs_on_another_host(cluster: &Cluster, dir: &Path) -> Result<()> {
    let one = cluster.node(1);
    let two = cluster.node(2);
    let archive = dir.join("state.tar");
    let archive = text(&archive)?;
    two.docker_ok(&["swarm", "leave"])?;
    one.stop_agent(Signal::SIGTERM)?;
    sh(one, &format!("tar -cf {archive} -C /var/lib skep"))?;
    one.kill()?;
    two.stop_agent(Signal::SIGTERM)?;
    sh(
        two,
        &format!("rm -rf /var/lib/skep/* && tar -xf {archive} -C /var/lib"),
    )?;
    two.start_agent()?;
    status_contains(two, "--force-new-cluster")?;
    two.docker_ok(&["swarm", "init", "--force-new-cluster"])?;
    serves_at(cluster, two, two.address(), 1)
}
