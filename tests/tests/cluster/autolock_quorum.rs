//! Tests locked managers (`--autolock`, `swarm unlock`), a lost quorum, and `swarm init --force-new-cluster`.
//! Also tests an exhausted address pool. These tests use a separate cluster.

use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::health::{Repair, check_fault, wait_for_fault};
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[slow(
    "autolock_and_force_new_cluster",
    autolock_and_force_new_cluster,
)];

const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker swarm unlock\" to unlock it.";

fn local_state(node: &Node) -> Result<String> {
    node.docker_ok(&["info", "--format", "{{.Swarm.LocalNodeState}}"])
}

/// `docker swarm unlock` reads the key from its input.
fn unlock(node: &Node, key: &str) -> Result<String> {
    let mut command = node.docker_command(&["swarm", "unlock"]);
    let piped = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = piped.spawn().context("start docker swarm unlock")?;
    let mut input = child.stdin.take().context("its input")?;
    writeln!(input, "{key}").context("write the key")?;
    drop(input);
    let output = child.wait_with_output().context("wait for docker swarm unlock")?;
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

fn autolock_and_force_new_cluster(_: &()) -> Result<()> {
    let cluster = Cluster::builder("lone").nodes(2).build()?;
    let pools = [
        "--default-addr-pool",
        "10.71.0.0/26",
        "--default-addr-pool-mask-length",
        "27",
    ];
    swarm::form_with_options(&cluster, 2, &pools)?;
    let one = cluster.node(1);
    let two = cluster.node(2);
    subnets_run_out(one)?;
    one.docker_ok(&[
        "service",
        "create",
        "--quiet",
        "--detach",
        "--name",
        "web",
        "skep-test",
    ])?;
    swarm::wait_for_replicas(one, "web", "1/1", DEFAULT_TIMEOUT)?;
    is_locked_and_unlocked(one)?;
    force_new_cluster(one, two)?;
    restore_retained_store(one, two)?;
    super::recovery::run(&cluster)
}

fn subnets_run_out(node: &Node) -> Result<()> {
    let create = |name: &str| node.docker(&["network", "create", "--driver", "overlay", name]);
    let subnet = |name: &str| {
        let format = "{{(index .IPAM.Config 0).Subnet}}";
        node.docker_ok(&["network", "inspect", "--format", format, name])
    };
    ensure!(subnet("ingress")? == "10.71.0.0/27");
    create("first")?.ok()?;
    ensure!(subnet("first")? == "10.71.0.32/27");
    let error = create("second")?.refused()?;
    ensure!(
        error.contains("could not find an available, non-overlapping IPv4 address pool"),
        "{error}"
    );
    node.docker_ok(&["network", "rm", "first"])?;
    create("second")?.ok()?;
    ensure!(subnet("second")? == "10.71.0.32/27");
    node.docker_ok(&["network", "rm", "second"])?;
    Ok(())
}

fn is_locked_and_unlocked(node: &Node) -> Result<()> {
    let none = node.docker(&["swarm", "unlock-key", "--quiet"])?.refused()?;
    ensure!(none.contains("no unlock key is set"), "{none}");
    node.docker_ok(&["swarm", "update", "--autolock=true"])?;
    let first = node.docker_ok(&["swarm", "unlock-key", "--quiet"])?;
    ensure!(first.starts_with("SWMKEY-1-"), "{first}");
    let key = node.docker_ok(&["swarm", "unlock-key", "--rotate", "--quiet"])?;
    ensure!(key != first);
    // The lock is applied shortly after the spec changes. A start before that is still unlocked, or needs the
    // first key.
    until("a locked manager", DEFAULT_TIMEOUT, || {
        node.restart_agent()?;
        ensure!(local_state(node)? == "locked");
        let error = unlock(node, &first)?;
        if error.trim().is_empty() {
            swarm::wait_for_nodes(node, 2, DEFAULT_TIMEOUT)?;
        }
        ensure!(
            error.contains("swarm could not be unlocked: invalid key provided"),
            "the first key: {error}"
        );
        Ok(Some(()))
    })?;
    let error = node.docker(&["node", "ls"])?.refused()?;
    ensure!(error.contains(LOCKED), "{error}");
    let error = node.docker(&["swarm", "leave"])?.refused()?;
    ensure!(error.contains("Swarm is encrypted and locked."), "{error}");
    // The advised command asks for the key.
    let repair = || -> Result<()> {
        let error = unlock(node, &key)?;
        ensure!(error.trim().is_empty(), "{error}");
        Ok(())
    };
    check_fault(node, "the manager of this node is locked", Repair::By(&repair))?;
    swarm::wait_for_nodes(node, 2, DEFAULT_TIMEOUT)?;
    let error = node.docker(&["swarm", "unlock"])?.refused()?;
    ensure!(error.contains("swarm is not locked"), "{error}");
    node.docker_ok(&["swarm", "update", "--autolock=false"])?;
    until("a manager that is not locked", DEFAULT_TIMEOUT, || {
        node.restart_agent()?;
        ensure!(local_state(node)? == "active");
        Ok(Some(()))
    })?;
    swarm::wait_for_nodes(node, 2, DEFAULT_TIMEOUT)?;
    Ok(())
}

fn force_new_cluster(one: &Node, two: &Node) -> Result<()> {
    let error = two.docker(&["swarm", "init", "--force-new-cluster"])?.refused()?;
    ensure!(error.contains("the swarm works"), "{error}");
    two.kill()?;
    let text = "The swarm does not have a leader. It's possible that too few managers are online.";
    until("the lost quorum", DEFAULT_TIMEOUT, || {
        let error = one.docker(&["service", "ls"])?.refused()?;
        ensure!(error.contains(text), "{error}");
        Ok(Some(()))
    })?;
    wait_for_fault(one, "the swarm has no leader")?;
    let error = one
        .docker(&["service", "create", "--detach", "skep-test"])?
        .refused()?;
    ensure!(error.contains(text), "{error}");
    let error = one.docker(&["swarm", "leave"])?.refused()?;
    ensure!(error.contains("--force-new-cluster"), "{error}");
    one.docker_ok(&[
        "swarm",
        "init",
        "--force-new-cluster",
        "--advertise-addr",
        &one.address().to_string(),
    ])?;
    swarm::wait_for_replicas(one, "web", "1/1", DEFAULT_TIMEOUT)?;
    let rows = swarm::nodes(one)?;
    let managers = rows.iter().filter(|[_, _, role]| !role.is_empty()).count();
    ensure!(managers == 1, "{rows:?}");
    // The other one comes back as a worker of this swarm.
    two.revive()?;
    swarm::wait_for_nodes(one, 2, DEFAULT_TIMEOUT)?;
    until("a worker", DEFAULT_TIMEOUT, || {
        let error = two.docker(&["node", "ls"])?.refused()?;
        ensure!(error.contains("Worker nodes can't be used"), "{error}");
        Ok(Some(()))
    })?;
    // A manager that leaves is shown as having left.
    one.docker_ok(&["node", "promote", two.name()])?;
    until("two managers", DEFAULT_TIMEOUT, || {
        let rows = swarm::nodes(two)?;
        let managers = rows.iter().filter(|[_, _, role]| !role.is_empty()).count();
        ensure!(managers == 2, "{rows:?}");
        Ok(Some(()))
    })?;
    leave_without_leader(one, two)?;
    let row = [two.name(), "Down", "Unreachable"].map(ToString::to_string);
    until(
        "the one that left as down and unreachable",
        DEFAULT_TIMEOUT,
        || {
            let rows = swarm::nodes(one)?;
            ensure!(rows.contains(&row), "{rows:?}");
            Ok(Some(()))
        },
    )?;
    one.docker_ok(&["node", "rm", two.name()])?;
    ensure!(swarm::nodes(one)?.len() == 1);
    Ok(())
}

/// A manager that leaves waits for the next leader. Without its vote the other manager would never lead
/// again.
fn leave_without_leader(one: &Node, two: &Node) -> Result<()> {
    one.stop_agent(Signal::SIGKILL)?;
    let mentions = |text: &str| {
        until(text, DEFAULT_TIMEOUT, || {
            let error = two.docker_ok(&["info", "--format", "{{.Swarm.Error}}"])?;
            ensure!(error.contains(text), "{error}");
            Ok(Some(()))
        })
    };
    mentions("does not have a leader")?;
    let mut leave = two.docker_command(&["swarm", "leave", "--force"]);
    let mut leaving = leave
        .stdout(Stdio::null())
        .spawn()
        .context("start docker swarm leave")?;
    let back = mentions("is leaving its swarm").and_then(|_| one.start_agent());
    let left = leaving.wait().context("wait for docker swarm leave")?;
    back?;
    ensure!(left.success(), "docker swarm leave: {left}");
    Ok(())
}

/// The swarm continues without its first manager, which then restores its retained store.
fn restore_retained_store(one: &Node, two: &Node) -> Result<()> {
    let token = one.docker_ok(&["swarm", "join-token", "--quiet", "manager"])?;
    let address = format!("{}:2377", one.address());
    two.docker_ok(&["swarm", "join", "--token", token.trim(), &address])?;
    swarm::wait_for_nodes(one, 2, DEFAULT_TIMEOUT)?;
    // The task may still be moving from the node that was removed.
    swarm::wait_for_replicas(one, "web", "1/1", DEFAULT_TIMEOUT)?;
    let force = ["swarm", "init", "--force-new-cluster"];
    one.kill()?;
    two.docker_ok(&force)?;
    one.revive()?;
    until(
        "what the manager had is kept while the swarm works",
        DEFAULT_TIMEOUT,
        || {
            let error = one.docker(&force)?.refused()?;
            ensure!(error.contains("the swarm works"), "{error}");
            Ok(Some(()))
        },
    )?;
    swarm::wait_for_finding(one, "retained-data", DEFAULT_TIMEOUT)?;
    two.docker_ok(&["swarm", "leave", "--force"])?;
    until("the former manager is one again", DEFAULT_TIMEOUT, || {
        one.docker(&force)?.ok()?;
        Ok(Some(()))
    })?;
    let rows = swarm::nodes(one)?;
    ensure!(
        rows.iter()
            .any(|[name, _, role]| name == one.name() && role == "Leader"),
        "{rows:?}"
    );
    until("a session with the node's own manager", DEFAULT_TIMEOUT, || {
        let status = skep_tests::http::get(one, "/skep/status")?;
        let session = &status["swarm"]["session"];
        ensure!(session["manager"] == address, "{session}");
        Ok(Some(()))
    })?;
    swarm::wait_for_replicas(one, "web", "1/1", DEFAULT_TIMEOUT)?;
    Ok(())
}
