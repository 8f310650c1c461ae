//! Tests a node whose state directory is full, read-only or damaged, or whose Docker Engine is down. The node
//! must report the problem. New tasks must go to other nodes, and running tasks must continue.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::health::{Repair, check_fault, wait_for_fault, wait_until_healthy};
use skep_tests::small_disk::on_a_small_disk;
use skep_tests::suite::{Test, slow};
use skep_tests::{Node, swarm, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow(
        "worker_with_unwritable_disk_gets_no_tasks",
        worker_with_unwritable_disk_gets_no_tasks,
    ),
    slow(
        "manager_with_full_disk_waits_for_space",
        manager_with_full_disk_waits_for_space,
    ),
    slow(
        "a_manager_with_damaged_caches_loses_nothing",
        a_manager_with_damaged_caches_loses_nothing,
    ),
    slow(
        "a_node_without_docker_gets_no_tasks",
        a_node_without_docker_gets_no_tasks,
    ),
];

const ASSIGNMENT_CACHE: &str = "/var/lib/skep/assignments.pb";
const DRIVER: &str = "/var/lib/skep/network/driver.json";
const ON_NODE3: &str = "--constraint=node.hostname==node3";

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

/// Waits until `docker node` shows the state, and a message with `reason` in it.
fn wait_for_state(fixture: &Fixture, node: &Node, state: &str, reason: &str) -> Result<()> {
    until(&format!("{state}: {reason}"), DEFAULT_TIMEOUT, || {
        let rows = swarm::nodes(fixture.node(1))?;
        let row = rows.iter().find(|[name, ..]| name == node.name());
        ensure!(row.is_some_and(|[_, shown, _]| shown == state), "{rows:?}");
        let format = "{{.Status.Message}}";
        let message = fixture.docker(&["node", "inspect", "--format", format, node.name()])?;
        ensure!(message.contains(reason), "{message:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// Checks that the node reports its full disk, and is healthy when it has space again.
fn check_full_disk(node: &Node) -> Result<()> {
    let free = || sh(node, "rm /var/lib/skep/fill").map(drop);
    check_fault(node, "/var/lib/skep is full", Repair::AdviceThen(&free))
}

fn worker_with_unwritable_disk_gets_no_tasks(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    swarm::demote(fixture.node(1), node, DEFAULT_TIMEOUT)?;
    fixture.docker(&["network", "create", "--driver", "overlay", "disks"])?;
    let before = fixture.create("before", &[ON_NODE3, "--network=disks"], "1/1")?;
    on_a_small_disk(node, 16, || {
        wait_for_state(fixture, node, "Ready", "")?;
        sh(
            node,
            "cat /dev/zero >/var/lib/skep/fill || test -s /var/lib/skep/fill",
        )?;
        wait_for_state(
            fixture,
            node,
            "Unknown",
            "the state directory /var/lib/skep is full",
        )?;
        wait_for_fault(fixture.node(1), "/var/lib/skep is full")?;
        let elsewhere = fixture.create("elsewhere", &["--replicas=4"], "4/4")?;
        ensure!(elsewhere.iter().all(|task| task.node != 3), "{elsewhere:?}");
        ensure!(swarm::containers(&fixture.cluster, "before")? == before);
        let later = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name=later",
            ON_NODE3,
        ];
        fixture.docker(&[&later[..], &["--network=disks", "skep-test"]].concat())?;
        until("the reason why a task waits", DEFAULT_TIMEOUT, || {
            let format = "{{.CurrentState}} {{.Error}}";
            let rows = fixture.docker(&["service", "ps", "--no-trunc", "--format", format, "later"])?;
            ensure!(
                rows.starts_with("Pending") && rows.contains("1 node not available for new tasks"),
                "{rows}"
            );
            Ok(Some(()))
        })?;
        // The node still stops the tasks on request.
        fixture.remove(&["before", "elsewhere"])?;
        check_full_disk(node)?;
        wait_for_state(fixture, node, "Ready", "")?;
        swarm::wait_for_replicas(fixture.node(1), "later", "1/1", DEFAULT_TIMEOUT)?;
        sh(node, "mount -o remount,ro /run/disk")?;
        wait_for_state(
            fixture,
            node,
            "Unknown",
            "the state directory /var/lib/skep is read-only",
        )?;
        let remount = || sh(node, "mount -o remount,rw /run/disk").map(drop);
        check_fault(node, "/var/lib/skep is read-only", Repair::AdviceThen(&remount))?;
        wait_for_state(fixture, node, "Ready", "")
    })?;
    fixture.docker(&["node", "promote", node.name()])?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    fixture.remove(&["later"])?;
    fixture.docker(&["network", "rm", "disks"])?;
    Ok(())
}

/// Only its manager stops, and starts again by itself. The node and the swarm work on.
fn manager_with_full_disk_waits_for_space(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    let before = fixture.create("before", &[ON_NODE3, "--publish=8126:80"], "1/1")?;
    let large = fixture.cluster.logs().join("large");
    std::fs::write(&large, [b'x'; 500_000])?;
    let large = large.display().to_string();
    let mut names = Vec::new();
    on_a_small_disk(node, 16, || {
        // The agent has just started, which must not be reported as a fault of the other nodes.
        let (status, _) = until("the manager to start", DEFAULT_TIMEOUT, || {
            let status = node.skep(&["status"])?;
            Ok(status.contains("reachable").then_some(status))
        })?;
        ensure!(status.contains("3 of 3 reachable"), "{status}");
        swarm::wait_for_nodes(node, 3, DEFAULT_TIMEOUT)?;
        let agent = node.agent()?.pid;
        sh(
            node,
            "cat /dev/zero >/var/lib/skep/fill || test -s /var/lib/skep/fill",
        )?;
        // The log takes what fits into the pages that it has.
        let (error, _) = until("the manager to stop", DEFAULT_TIMEOUT, || {
            let name = format!("large{}", names.len());
            fixture.docker(&["config", "create", &name, &large])?;
            names.push(name);
            let listed = node.docker(&["node", "ls"])?;
            Ok((!listed.success()).then_some(listed.stderr))
        })?;
        ensure!(error.contains("the disk is full"), "{error}");
        let containers = node.docker_ok(&["ps", "--quiet", "--no-trunc"])?;
        ensure!(containers.contains(&before[0].id), "{containers}");
        // The manager may notice the full disk before the agent's regular check does.
        until("the status to name the full disk", DEFAULT_TIMEOUT, || {
            let status = node.skep(&["status"])?;
            ensure!(
                status.starts_with("failing: the state directory /var/lib/skep is full"),
                "{status}"
            );
            Ok(Some(()))
        })?;
        let doctor = node.skep_output(&["doctor"])?.stdout;
        ensure!(
            doctor.starts_with("error disk: the disk of /var/lib/skep is full"),
            "{doctor}"
        );
        wait_for_state(fixture, node, "Unknown", "the disk is full")?;
        fixture.create("meanwhile", &["--replicas=2"], "2/2")?;
        check_full_disk(node)?;
        until("the manager to be back", DEFAULT_TIMEOUT, || {
            let services = node.docker(&["service", "ls", "--format", "{{.Name}}"])?;
            Ok((services.success() && services.stdout.contains("meanwhile")).then_some(()))
        })?;
        swarm::wait_for_nodes(node, 3, DEFAULT_TIMEOUT)?;
        ensure!(node.agent()?.pid == agent, "the agent was started anew");
        ensure!(swarm::containers(&fixture.cluster, "before")? == before);
        Ok(())
    })?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    fixture.docker(&[&["config", "rm"], &names[..]].concat())?;
    fixture.remove(&["before", "meanwhile"])
}

/// Flips one bit in the middle.
fn damage(node: &Node, file: &str) -> Result<()> {
    let script = format!(
        "at=$(($(stat -c %s {file}) / 2)); byte=$(od -An -tu1 -j$at -N1 {file})
         printf \"\\\\$(printf %03o $((byte ^ 1)))\" | dd of={file} bs=1 seek=$at conv=notrunc status=none"
    );
    sh(node, &script).map(|_| ())
}

fn a_manager_with_damaged_caches_loses_nothing(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    fixture.docker(&["network", "create", "--driver", "overlay", "disks"])?;
    let before = fixture.create("before", &[ON_NODE3, "--network=disks"], "1/1")?;
    node.stop_agent(Signal::SIGKILL)?;
    damage(node, ASSIGNMENT_CACHE)?;
    damage(node, DRIVER)?;
    node.start_agent()?;
    // The first request of all waits for the manager.
    node.docker_ok(&["node", "ls"])?;
    check_retained(node, ASSIGNMENT_CACHE)?;
    check_retained(node, DRIVER)?;
    swarm::wait_for_nodes(fixture.node(1), 3, DEFAULT_TIMEOUT)?;
    ensure!(swarm::containers(&fixture.cluster, "before")? == before);
    reaches_itself(node, &before[0].name)?;
    // After a boot the containers are gone, and so is what the agent had in memory.
    let local_network = ["network", "inspect", "--format", "{{.ID}}", "disks"];
    let known = node.engine(&local_network)?.ok()?;
    let process = ["inspect", "--format", "{{.State.Pid}}", &before[0].id];
    let process = node.engine(&process)?.ok()?;
    node.stop_agent(Signal::SIGKILL)?;
    sh(node, &format!("kill -9 {process}"))?;
    damage(node, DRIVER)?;
    sh(node, "rm /run/skep/driver.json /var/lib/skep/network/*.damaged")?;
    node.start_agent()?;
    check_retained(node, DRIVER)?;
    let (after, _) = until("another task", DEFAULT_TIMEOUT, || {
        let now = swarm::containers(&fixture.cluster, "before")?;
        Ok(now.into_iter().find(|task| *task != before[0]))
    })?;
    swarm::wait_for_replicas(fixture.node(1), "before", "1/1", DEFAULT_TIMEOUT)?;
    reaches_itself(node, &after.name)?;
    ensure!(
        node.engine(&local_network)?.ok()? == known,
        "the network was made anew"
    );
    sh(node, "rm /var/lib/skep/network/*.damaged")?;
    check_fault(node, &format!("{ASSIGNMENT_CACHE}.damaged"), Repair::LastResort)?;
    fixture.remove(&["before"])?;
    fixture.docker(&["network", "rm", "disks"])?;
    Ok(())
}

/// Names resolve again once the node has reached its managers.
fn reaches_itself(node: &Node, container: &str) -> Result<()> {
    until("a response by the service's name", DEFAULT_TIMEOUT, || {
        Ok(Some(swarm::responding_hosts(
            node,
            container,
            "http://before/",
            1,
        )?))
    })?;
    Ok(())
}

fn check_retained(node: &Node, file: &str) -> Result<()> {
    let status = node.skep(&["status", "--all"])?;
    ensure!(status.contains(&format!("{file}.damaged")), "{status}");
    Ok(())
}

fn a_node_without_docker_gets_no_tasks(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(3);
    node.without_dockerd(|| {
        wait_for_state(
            fixture,
            node,
            "Unknown",
            "the Docker Engine of this node does not respond",
        )?;
        let create = [
            "service",
            "create",
            "--quiet",
            "--detach",
            "--name=elsewhere",
            "--replicas=3",
        ];
        fixture.docker(&[&create[..], &["skep-test"]].concat())?;
        swarm::wait_for_replicas(fixture.node(1), "elsewhere", "3/3", DEFAULT_TIMEOUT)?;
        let nodes = fixture.docker(&["service", "ps", "--format", "{{.Node}}", "elsewhere"])?;
        ensure!(!nodes.contains("node3"), "{nodes}");
        wait_for_fault(fixture.node(1), "the Docker Engine of this node does not respond").map(drop)
    })?;
    wait_until_healthy(fixture.node(1))?;
    wait_for_state(fixture, node, "Ready", "")?;
    fixture.remove(&["elsewhere"])
}
