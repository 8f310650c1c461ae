//! Tests `skep migrate plan`, `leave`, `rescue`, `status` and `release` against a real Docker swarm with two
//! managers. Uses a separate cluster.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::json;
use skep_tests::cluster::agent_binary;
use skep_tests::suite::{Test, gate};
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[gate("a_docker_swarm_is_rescued", a_docker_swarm_is_rescued)];

const COPY: &str = "/run/old-swarm";
/// Appends its secret to a file in its volume at each start. Its second volume stays empty.
const DATABASE: &str = "docker service create --quiet --detach --name db --secret password --network back --stop-grace-period 0s \
    --mount type=volume,source=empty,target=/empty \
    --mount type=volume,source=data,target=/data busybox sh -c 'cat /run/secrets/password >>/data/seen; sleep 9999'";
const NODES: &str = "{{.ID}} {{.Description.Hostname}} {{.Spec.Role}} {{.Spec.Labels}} {{.Status.State}}";

/// In these scripts, `docker` reaches the node's Engine.
fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

fn has_seen(node: &Node, expected: &str) -> Result<()> {
    until("the secret in the volume", DEFAULT_TIMEOUT, || {
        let seen = sh(node, "cat /var/lib/docker/volumes/data/_data/seen")?;
        ensure!(seen == expected, "{seen:?}");
        Ok(Some(()))
    })?;
    Ok(())
}

/// Creates a Docker swarm whose database runs on the second node, copies the first node's swarm directory,
/// and dissolves the swarm. Returns the swarm's list of nodes.
fn old_swarm(cluster: &Cluster) -> Result<String> {
    let one = cluster.node(1);
    let two = cluster.node(2);
    for node in [one, two] {
        node.stop_agent(Signal::SIGTERM)?;
        sh(
            node,
            r#"sed -i 's/"live-restore": true/"live-restore": false/' /etc/docker/daemon.json"#,
        )?;
        node.restart_dockerd()?;
    }
    sh(
        one,
        &format!(
            "docker swarm init --availability pause --advertise-addr {}",
            one.address()
        ),
    )?;
    let join = |role: &str, availability: &str| {
        let token = sh(one, &format!("docker swarm join-token --quiet {role}"))?;
        let address = one.address();
        sh(
            two,
            &format!("docker swarm join --availability {availability} --token {token} {address}"),
        )?;
        sh(two, "docker info --format '{{.Swarm.NodeID}}'")
    };
    let dead = join("worker", "drain")?;
    sh(two, "docker swarm leave")?;
    let second = join("manager", "active")?;
    sh(
        one,
        "printf swordfish | docker secret create password -; docker network create -d overlay back",
    )?;
    sh(one, DATABASE)?;
    has_seen(two, "swordfish")?;
    sh(one, &format!("docker node update --label-add disk=big {second}"))?;
    until(
        "Docker's managers know that the task runs",
        DEFAULT_TIMEOUT,
        || {
            let state = sh(one, "docker service ps --format '{{.CurrentState}}' db")?;
            Ok(state.starts_with("Running").then_some(()))
        },
    )?;
    sh(
        one,
        &format!("docker node update --availability active {}", one.name()),
    )?;
    // The files do not show yet that this last change was confirmed.
    sh(one, &format!("docker node rm --force {dead}"))?;
    let nodes = one
        .engine(&["node", "inspect", "--format", NODES, one.name(), two.name()])?
        .ok()?;
    // These nodes cannot reach each other by SSH. `plan` shows the plan all the same, and `run` changes
    // nothing.
    let no_ssh = ["--ssh", "false {address}"];
    let plan = one.skep_output(&[&["migrate", "plan"], &no_ssh[..]].concat())?;
    ensure!(
        plan.stdout
            .contains(&format!("task 1 runs only on {}", two.name())),
        "{plan}"
    );
    ensure!(
        !plan.stdout.contains("drain") && !plan.stdout.contains("UNCERTAIN"),
        "{plan}"
    );
    let run = one.skep_output(&[&["migrate", "run", "--yes"], &no_ssh[..]].concat())?;
    for output in [plan, run] {
        ensure!(output.refused()?.contains("(see --ssh)"), "{output}");
    }
    sh(
        one,
        &format!("cp -a --sparse=always /var/lib/docker/swarm {COPY}"),
    )?;
    for node in [two, one] {
        node.skep(&["migrate", "leave", "--yes"])?;
        node.start_agent()?;
    }
    sh(two, "docker system prune --all --volumes --force")?;
    // The first node had no task. Its images came from no registry.
    sh(
        one,
        "docker system prune --all --force; docker image inspect busybox",
    )?;
    Ok(nodes)
}

/// The node gets the forwarding rules of a migration that is then abandoned. `command` must remove them.
fn ends_forwarding(node: &Node, command: &str) -> Result<()> {
    let table = json!({"hosts": [node.address()], "ports": [], "steered_from": "lost", "in_skep": {}});
    let request = json!({"ForwardPorts": {"table": table, "own": node.address()}});
    sh(
        node,
        &format!("echo '{request}' | {} migrate serve", agent_binary()?.display()),
    )?;
    let has_rules = || sh(node, "nft list tables").map(|tables| tables.contains("skep_migration"));
    ensure!(has_rules()?, "the rules were not made");
    node.skep(&["migrate", command, "--yes"])?;
    ensure!(!has_rules()?, "`{command}` has left the rules");
    Ok(())
}

fn a_docker_swarm_is_rescued(_: &()) -> Result<()> {
    let cluster = Cluster::builder("rescue").nodes(2).build()?;
    let one = cluster.node(1);
    let two = cluster.node(2);
    let nodes = old_swarm(&cluster)?;
    ends_forwarding(two, "leave")?;
    // Whether the last change counts as confirmed depends on when etcd wrote to its disk.
    one.skep(&[
        "migrate",
        "rescue",
        COPY,
        "--yes",
        "--with-unconfirmed",
        "--accept-loss=changes",
    ])?;
    let status = until("the database waits for its volume", DEFAULT_TIMEOUT, || {
        let status = one.skep(&["migrate", "status"])?;
        ensure!(status.contains("which has not joined yet"), "{status}");
        Ok(Some(status))
    })?;
    let json = one.skep(&["migrate", "status", "--format", "json"])?;
    let json: serde_json::Value = serde_json::from_str(&json)?;
    ensure!(
        json["state"] == "done" && json["report"]["awaited_hosts"][0]["name"] == two.name(),
        "{json}"
    );
    let line = status
        .0
        .lines()
        .find_map(|line| line.trim().strip_prefix("docker swarm join "));
    let line = format!("swarm join {}", line.context("no line to join with")?);
    let join: Vec<&str> = line.split(' ').collect();
    two.docker_ok(&join)?;
    swarm::wait_for_nodes(one, 2, DEFAULT_TIMEOUT)?;
    has_seen(two, "swordfishswordfish")?;
    let now = one.docker_ok(&["node", "inspect", "--format", NODES, one.name(), two.name()])?;
    ensure!(now == nodes, "before:\n{nodes}\nnow:\n{now}");
    let status = one.skep(&["migrate", "status"])?;
    ensure!(!status.contains("docker swarm join"), "{status}");
    ends_forwarding(two, "release")?;
    let holds = sh(two, "docker ps --all --quiet --filter name=skep-hold")?;
    ensure!(holds.is_empty(), "holds are left");
    Ok(())
}
