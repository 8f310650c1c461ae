//! Breaks a node only in part, and checks that the swarm works while the fault lasts.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use skep_tests::health::wait_for_fault;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Node, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<()>] = &[
    slow("tasks_leave_a_node_whose_engine_hangs", |()| engine_hangs()),
    slow("a_closed_manager_port_moves_no_task", |()| port_is_closed()),
    slow("a_slow_nft_fails_no_task", |()| nft_is_slow()),
];

/// Longer than the timeout of a node's heartbeats.
const OBSERVATION_TIME: Duration = Duration::from_secs(25);

/// Builds a swarm of three nodes, each with two tasks of `web`.
fn build(label: &str, managers: usize) -> Result<Cluster> {
    let cluster = Cluster::builder(label).nodes(3).build()?;
    swarm::form_with_managers(&cluster, managers)?;
    swarm::create(&cluster, "web", &["--replicas=6", "--publish=8080:80"], "6/6")?;
    Ok(cluster)
}

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

/// The node of each task of `web` that is running, one on each line.
fn running_nodes(manager: &Node) -> Result<String> {
    let format = "{{.Node}} {{.CurrentState}}";
    let rows = manager.docker_ok(&["service", "ps", "--format", format, "web"])?;
    Ok(Vec::from_iter(rows.lines().filter(|row| row.contains("Running"))).join("\n"))
}

fn no_request_fails(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        for reply in cluster
            .client
            .get(&format!("http://{}:8080/", node.address()), 60)?
        {
            reply.server_info()?;
        }
    }
    Ok(())
}

fn engine_hangs() -> Result<()> {
    let cluster = build("engine-hangs", 1)?;
    let (manager, broken) = (cluster.node(1), cluster.node(3));
    let mut pids = Vec::new();
    for container in swarm::containers(&cluster, "web")?
        .iter()
        .filter(|task| task.node == 3)
    {
        pids.push(broken.docker_ok(&["inspect", "--format", "{{.State.Pid}}", &container.id])?);
    }
    let [crashing, surviving] = <[String; 2]>::try_from(pids).ok().context("two tasks on node3")?;
    let survives = || {
        Ok::<_, anyhow::Error>(
            broken
                .exec(&["test", "-e", &format!("/proc/{surviving}")])?
                .success(),
        )
    };
    let wait_for_tasks_on_broken = |count: usize| {
        until("the replacements", DEFAULT_TIMEOUT * 2, || {
            let nodes = running_nodes(manager)?;
            ensure!(
                nodes.lines().count() == 6 && nodes.matches("node3").count() == count,
                "{nodes}"
            );
            Ok(Some(()))
        })
    };
    broken.dockerd()?.pause_during(|| {
        sh(broken, &format!("kill -KILL {crashing}"))?;
        wait_for_tasks_on_broken(1)?;
        ensure!(survives()?, "the working task was stopped early");
        no_request_fails(&cluster)?;
        wait_for_tasks_on_broken(0)?;
        ensure!(!survives()?, "the replaced task still runs");
        no_request_fails(&cluster)
    })?;
    swarm::wait_for_nodes(manager, 3, DEFAULT_TIMEOUT)?;
    ensure!(swarm::containers(&cluster, "web")?.len() == 6);
    Ok(())
}

fn leader(observer: &Node) -> Result<String> {
    let mut rows = swarm::nodes(observer)?.into_iter();
    rows.find_map(|[name, _, role]| (role == "Leader").then_some(name))
        .context("no leader")
}

fn port_is_closed() -> Result<()> {
    let cluster = build("port-closed", 3)?;
    let ids = || {
        Ok::<_, anyhow::Error>(BTreeSet::from_iter(
            swarm::containers(&cluster, "web")?
                .into_iter()
                .map(|task| task.id),
        ))
    };
    let before = ids()?;
    let (first, second) = (cluster.node(1), cluster.node(2));
    ensure!(leader(second)? == first.name());
    let stay_ready = || {
        let start = Instant::now();
        while start.elapsed() < OBSERVATION_TIME {
            let rows = swarm::nodes(second)?;
            ensure!(rows.iter().all(|[_, status, _]| status == "Ready"), "{rows:?}");
            std::thread::sleep(Duration::from_secs(1));
        }
        Ok(())
    };

    // The third node alone loses its way to the leader, and connects through the second.
    let from_third = format!(
        "INPUT -s {} -p tcp --dport 2377 -j DROP",
        cluster.node(3).address()
    );
    sh(first, &format!("iptables -I {from_third}"))?;
    stay_ready()?;
    ensure!(leader(second)? == first.name());

    let from_all = "INPUT -p tcp --dport 2377 -j DROP";
    sh(
        first,
        &format!("iptables -I {from_all}; iptables -D {from_third}"),
    )?;
    until("another leader", DEFAULT_TIMEOUT, || {
        Ok((leader(second)? != first.name()).then_some(()))
    })?;
    second.docker_ok(&["network", "create", "--driver=overlay", "written"])?;
    stay_ready()?;
    wait_for_fault(first, "this manager has no contact with the swarm's leader")?;
    let status = first.skep(&["status", "--all"])?;
    ensure!(!status.contains("disaster-recovery"), "{status}");

    sh(first, &format!("iptables -D {from_all}"))?;
    swarm::wait_for_nodes(first, 3, DEFAULT_TIMEOUT)?;
    ensure!(ids()? == before, "tasks were replaced");
    Ok(())
}

fn nft_is_slow() -> Result<()> {
    let cluster = Cluster::builder("slow-nft").nodes(1).build()?;
    swarm::form(&cluster)?;
    let node = cluster.node(1);
    sh(
        node,
        r#"nft=$(command -v nft); mkdir /run/slow; mount -t tmpfs tmpfs /run/slow; cp "$nft" /run/slow/real
        printf '#!/bin/sh\nsleep 11\nexec /run/slow/real "$@"\n' > /run/slow/nft; chmod +x /run/slow/nft; mount --bind /run/slow/nft "$nft""#,
    )?;
    node.docker_ok(&["network", "create", "--driver=overlay", "app"])?;
    let create = "service create --quiet --detach --name web --network app --publish 8080:80 skep-test";
    node.docker_ok(&Vec::from_iter(create.split(' ')))?;
    until("a running task", DEFAULT_TIMEOUT * 5, || {
        Ok((swarm::replicas(node, "web")? == "1/1").then_some(()))
    })?;
    let tasks = node.docker_ok(&[
        "service",
        "ps",
        "--no-trunc",
        "--format",
        "{{.Name}} {{.Error}}",
        "web",
    ])?;
    ensure!(tasks.lines().count() == 1, "{tasks}");
    Ok(())
}
