//! Tests names, virtual IPs, published ports and outgoing connections without Docker's iptables rules.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use skep_tests::network::OUTSIDE_ADDRESS;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Cluster, client, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    gate(
        "names_and_the_vip_reach_all_tasks",
        names_and_the_vip_reach_all_tasks,
    ),
    gate(
        "every_node_serves_the_published_port",
        every_node_serves_the_published_port,
    ),
    gate(
        "containers_reach_the_outside_by_name",
        containers_reach_the_outside_by_name,
    ),
    gate(
        "an_unspecified_subnet_is_any_subnet_of_its_size",
        an_unspecified_subnet_is_any_subnet_of_its_size,
    ),
    slow(
        "host_ports_are_behind_an_open_bridge",
        host_ports_are_behind_an_open_bridge,
    ),
    slow(
        "only_tasks_with_a_firewall_are_tracked",
        only_tasks_with_a_firewall_are_tracked,
    ),
];

/// Enough requests for both tasks to get one.
const REQUESTS: usize = 40;

/// Checks that each task of the service resolves its name on `network`, and reaches both tasks by it.
fn check_service(cluster: &Cluster, service: &str, network: &str) -> Result<()> {
    let vip = swarm::virtual_ip(cluster.node(1), service, network)?;
    let tasks = swarm::containers(cluster, service)?;
    ensure!(tasks.len() == 2, "{tasks:?}");
    for task in &tasks {
        let node = cluster.node(task.node);
        let resolved = swarm::resolve(node, &task.id, service)?;
        ensure!(resolved == BTreeSet::from([vip]), "{resolved:?}");
        let hosts = swarm::responding_hosts(node, &task.id, &format!("http://{service}/"), REQUESTS)?;
        ensure!(hosts.len() == 2, "from {}: {hosts:?}", node.name());
    }
    Ok(())
}

fn names_and_the_vip_reach_all_tasks(cluster: &Cluster) -> Result<()> {
    check_service(cluster, "web", "app")
}

fn every_node_serves_the_published_port(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        let replies = cluster
            .client
            .get(&format!("http://{}:8080/", node.address()), REQUESTS)?;
        let hosts = client::count_by_host(&replies)?;
        ensure!(hosts.len() == 2, "through {}: {hosts:?}", node.name());
        let seen = replies[0].server_info()?.client;
        ensure!(
            seen == cluster.client.address().to_string(),
            "the task saw {seen}"
        );
    }
    Ok(())
}

fn host_ports_are_behind_an_open_bridge(cluster: &Cluster) -> Result<()> {
    let port = "mode=host,published=8081,target=80";
    swarm::create(
        cluster,
        "direct",
        &["--mode", "global", "--network", "app", "--publish", port],
        "2/2",
    )?;
    for node in &cluster.nodes {
        let options = node.docker_ok(&[
            "network",
            "inspect",
            "--format",
            "{{.Options}}",
            "docker_gwbridge",
        ])?;
        let is_open =
            options.contains("gateway_mode_ipv4:nat-unprotected") && options.contains("enable_icc:true");
        ensure!(is_open, "{options}");
        let replies = cluster
            .client
            .get(&format!("http://{}:8081/", node.address()), 1)?;
        ensure!(replies[0].server_info()?.client == cluster.client.address().to_string());
    }
    swarm::remove(cluster, &["direct"])
}

fn containers_reach_the_outside_by_name(cluster: &Cluster) -> Result<()> {
    let table = format!("outside.example {OUTSIDE_ADDRESS}");
    let listen = OUTSIDE_ADDRESS.to_string();
    let _names = cluster.client.start(&["names", &table, "--listen", &listen])?;
    let _server = cluster.client.start(&["serve", "--port", "8099"])?;
    let get = ["skep-testbox", "get", "http://outside.example:8099/"];
    let worker = cluster.node(2);
    let tasks = swarm::containers(cluster, "web")?;
    let task = tasks
        .iter()
        .find(|task| task.node == 2)
        .context("no task on the worker")?;
    for container in [
        &["exec", &task.id][..],
        &["run", "--rm", "--network", "app", "skep-test"],
        &["run", "--rm", "skep-test"],
    ] {
        // The servers may still be starting.
        until(&format!("a response for {container:?}"), DEFAULT_TIMEOUT, || {
            let replies = client::replies(&worker.docker(&[container, &get].concat())?)?;
            let seen = replies.first().context("no request")?.server_info()?.client;
            ensure!(seen == worker.address().to_string(), "the server saw {seen}");
            Ok(Some(()))
        })?;
    }
    Ok(())
}

fn only_tasks_with_a_firewall_are_tracked(cluster: &Cluster) -> Result<()> {
    super::task_netfilter::only_tasks_with_a_firewall_are_tracked(cluster, "docker-dns")
}

fn an_unspecified_subnet_is_any_subnet_of_its_size(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let subnets = ["--subnet", "0.0.0.0/26", "--ipv6", "--subnet", "::/80"];
    node.docker_ok(
        &[
            &["network", "create", "--driver", "overlay"],
            &subnets[..],
            &["small"],
        ]
        .concat(),
    )?;
    let format = "{{range .IPAM.Config}}{{.Subnet}} {{end}}";
    let shown = node.docker_ok(&["network", "inspect", "--format", format, "small"])?;
    let (v4, v6) = shown.split_once(' ').with_context(|| shown.clone())?;
    ensure!(v4.starts_with("10.") && v4.ends_with("/26"), "{shown}");
    ensure!(v6.starts_with("fd") && v6.ends_with("/80"), "{shown}");
    swarm::create(
        cluster,
        "sized",
        &["--mode", "global", "--network", "small"],
        "2/2",
    )?;
    check_service(cluster, "sized", "small")?;
    // A task shows its network's subnets both as requested and as allocated.
    node.docker_ok(&["service", "ps", "sized"])?;
    swarm::remove(cluster, &["sized"])?;
    node.docker_ok(&["network", "rm", "small"]).map(drop)
}
