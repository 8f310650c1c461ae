//! Tests everyday use: plain containers on attachable networks, and `docker run`, `logs` and `attach` through
//! Skep. Also covers service updates, access to outside names and addresses, large packets, and a virtual IP
//! without tasks.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, basic};
use skep_tests::{Cluster, client, network, swarm, until};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    basic(
        "attachable_network_accepts_plain_containers",
        attachable_network_accepts_plain_containers,
    ),
    basic("networks_are_isolated", networks_are_isolated),
    basic(
        "recreated_network_is_a_new_network",
        recreated_network_is_a_new_network,
    ),
    basic(
        "containers_have_egress_and_external_dns",
        containers_have_egress_and_external_dns,
    ),
    basic(
        "streams_pass_through_to_the_engine",
        streams_pass_through_to_the_engine,
    ),
    basic(
        "a_vip_without_tasks_refuses_at_once",
        a_vip_without_tasks_refuses_at_once,
    ),
    basic("an_update_replaces_every_task", an_update_replaces_every_task),
    basic("big_packets_arrive", big_packets_arrive),
];

/// The CLI watches a service for this long after the service has converged. `basics.rs` tests the default of
/// 5 s.
const SHORT_MONITOR: &str = "--update-monitor=1s";

fn attachable_network_accepts_plain_containers(cluster: &Cluster) -> Result<()> {
    let first = cluster.node(1);
    first.docker_ok(&["network", "create", "-d", "overlay", "--attachable", "tools"])?;
    first.docker_ok(&[
        "service",
        "create",
        SHORT_MONITOR,
        "--name",
        "api",
        "--network",
        "tools",
        "skep-test",
    ])?;
    first.wait_until_all_applied()?;
    for node in &cluster.nodes {
        let name = format!("tool-{}", node.name());
        node.docker_ok(&["run", "-d", "--name", &name, "--network", "tools", "skep-test"])?;
        ensure!(swarm::responding_hosts(node, &name, "http://api/", 3)?.len() == 1);
        let shown = node.docker_ok(&[
            "network",
            "inspect",
            "--format",
            "{{.Driver}} {{.Scope}} {{.Attachable}}",
            "tools",
        ])?;
        ensure!(shown == "overlay swarm true", "{shown}");
    }
    first.wait_until_all_applied()?;
    // Each container is reached by its name, from another node.
    let responders = swarm::responding_hosts(cluster.node(2), "tool-node2", "http://tool-node3/", 3)?;
    let expected =
        cluster
            .node(3)
            .docker_ok(&["inspect", "--format", "{{.Config.Hostname}}", "tool-node3"])?;
    ensure!(responders == BTreeSet::from([expected]), "{responders:?}");
    for node in &cluster.nodes {
        node.docker_ok(&["rm", "-f", &format!("tool-{}", node.name())])?;
    }
    first.docker_ok(&["service", "rm", "api"])?;
    until("removal of the network", DEFAULT_TIMEOUT, || {
        first.docker_ok(&["network", "rm", "tools"]).map(Some)
    })?;
    Ok(())
}

fn networks_are_isolated(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    node.docker_ok(&["network", "create", "-d", "overlay", "other"])?;
    node.docker_ok(&[
        "service",
        "create",
        SHORT_MONITOR,
        "--name",
        "stranger",
        "--network",
        "other",
        "skep-test",
    ])?;
    let tasks = swarm::containers(cluster, "web")?;
    let target = swarm::resolve(cluster.node(tasks[0].node), &tasks[0].name, "tasks.web")?;
    let target = target.first().context("no address")?;
    let outsider = swarm::containers(cluster, "stranger")?;
    let outsider = outsider.first().context("the outsider does not run")?;
    let home = cluster.node(outsider.node);
    ensure!(
        swarm::resolve(home, &outsider.name, "web").is_err(),
        "a name of another network is seen"
    );
    let vip = swarm::virtual_ip(node, "web", "app")?;
    for address in [*target, vip] {
        let url = format!("http://{address}/");
        let output = home.docker(&[
            "exec",
            &outsider.name,
            "skep-testbox",
            "get",
            &url,
            "--timeout-ms",
            "1500",
        ])?;
        let replies = client::replies(&output)?;
        ensure!(
            !replies[0].ok,
            "{address} of another network responded: {replies:?}"
        );
    }
    node.docker_ok(&["service", "rm", "stranger"])?;
    until("removal of the network", DEFAULT_TIMEOUT, || {
        node.docker_ok(&["network", "rm", "other"]).map(Some)
    })?;
    Ok(())
}

/// The new network has the name and subnet of one whose last containers are still being removed.
fn recreated_network_is_a_new_network(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    for round in 0..3 {
        let name = format!("again{round}");
        node.docker_ok(&[
            "network",
            "create",
            "-d",
            "overlay",
            "--subnet",
            "10.77.0.0/24",
            "again",
        ])?;
        node.docker_ok(&[
            "service",
            "create",
            SHORT_MONITOR,
            "--name",
            &name,
            "--replicas",
            "3",
            "--network",
            "again",
            "skep-test",
        ])?;
        let errors = node.docker_ok(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", &name])?;
        ensure!(errors.trim().is_empty(), "round {round}: {errors}");
        node.docker_ok(&["service", "rm", &name])?;
        until("removal of the network", DEFAULT_TIMEOUT, || {
            node.docker_ok(&["network", "rm", "again"]).map(Some)
        })?;
    }
    Ok(())
}

fn containers_have_egress_and_external_dns(cluster: &Cluster) -> Result<()> {
    let outside = network::OUTSIDE_ADDRESS.to_string();
    let names = cluster
        .client
        .start(&["names", &format!("www.example {outside}"), "--listen", &outside])?;
    let server = cluster.client.start(&["serve", "--port", "80"])?;
    until("the start of both servers", DEFAULT_TIMEOUT, || {
        cluster
            .client
            .testbox(&["resolve", "www.example", "--server", &outside])?
            .ok()?;
        cluster.client.get(&format!("http://{outside}/"), 1)?[0]
            .server_info()
            .map(Some)
    })?;
    let tasks = swarm::containers(cluster, "web")?;
    for number in 1..=3 {
        let task = tasks
            .iter()
            .find(|task| task.node == number)
            .context("no task on the node")?;
        let node = cluster.node(number);
        let output = node.docker(&["exec", &task.name, "skep-testbox", "get", "http://www.example/"])?;
        let seen = client::replies(&output)?[0].server_info()?;
        ensure!(
            seen.client == node.address().to_string(),
            "masqueraded as {}",
            seen.client
        );
    }
    drop((names, server));
    Ok(())
}

fn streams_pass_through_to_the_engine(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    let script = "for i in 1 2 3; do echo line $i; sleep 0.3; done";
    node.docker_ok(&["run", "-d", "--name", "talker", "busybox", "sh", "-c", script])?;
    ensure!(node.docker_ok(&["logs", "-f", "talker"])? == "line 1\nline 2\nline 3");
    ensure!(node.docker_ok(&["wait", "talker"])? == "0");
    let attached = node.docker_ok(&["start", "-a", "talker"])?;
    ensure!(attached == "line 1\nline 2\nline 3", "{attached}");
    node.docker_ok(&["rm", "talker"])?;
    let output = node.docker(&[
        "run",
        "--rm",
        "busybox",
        "sh",
        "-c",
        "echo out; echo err >&2; exit 7",
    ])?;
    ensure!(
        (output.code, output.stdout.trim(), output.stderr.trim()) == (7, "out", "err"),
        "{output}"
    );
    let images = node.docker_ok(&["images", "--format", "{{.Repository}}"])?;
    ensure!(images.contains("busybox"), "{images}");
    Ok(())
}

fn a_vip_without_tasks_refuses_at_once(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    node.docker_ok(&[
        "service",
        "create",
        SHORT_MONITOR,
        "--name",
        "empty",
        "--network",
        "app",
        "--replicas",
        "1",
        "-p",
        "8090:80",
        "skep-test",
    ])?;
    node.docker_ok(&["service", "scale", "empty=0"])?;
    until("no task", DEFAULT_TIMEOUT, || {
        Ok(swarm::containers(cluster, "empty")?.is_empty().then_some(()))
    })?;
    let task = swarm::containers(cluster, "web")?
        .into_iter()
        .next()
        .context("web has no task")?;
    let get = ["exec", &task.name, "skep-testbox", "get", "http://empty/"];
    // The time of one request may include a pause of the client.
    until("refusals at once", DEFAULT_TIMEOUT, || {
        let inside = client::replies(&cluster.node(task.node).docker(&get)?)?;
        let outside = cluster
            .client
            .get(&format!("http://{}:8090/", node.address()), 1)?;
        for reply in inside.iter().chain(&outside) {
            ensure!(
                !reply.ok && reply.error != "timeout" && reply.ms < 1500.0,
                "{reply:?}"
            );
        }
        Ok(Some(()))
    })?;
    node.docker_ok(&["service", "rm", "empty"])?;
    Ok(())
}

fn an_update_replaces_every_task(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(3);
    node.docker_ok(&[
        "service",
        "create",
        SHORT_MONITOR,
        "--name",
        "app2",
        "--network",
        "app",
        "--replicas",
        "3",
        "--env",
        "TASK=old",
        "skep-test",
    ])?;
    let before: Vec<String> = swarm::containers(cluster, "app2")?
        .into_iter()
        .map(|task| task.id)
        .collect();
    node.docker_ok(&["service", "update", "--env-add", "TASK=new", "app2"])?;
    let after = swarm::containers(cluster, "app2")?;
    ensure!(
        after.len() == 3 && after.iter().all(|task| !before.contains(&task.id)),
        "{after:?}"
    );
    for task in &after {
        let output = cluster.node(task.node).docker(&[
            "exec",
            &task.name,
            "skep-testbox",
            "get",
            "http://127.0.0.1/",
        ])?;
        ensure!(client::replies(&output)?[0].server_info()?.task == "new");
    }
    node.docker_ok(&["service", "rm", "app2"])?;
    Ok(())
}

/// The MTU that containers have must fit through the tunnel: a full-sized packet that must not be
/// fragmented arrives on another node.
fn big_packets_arrive(cluster: &Cluster) -> Result<()> {
    let tasks = swarm::containers(cluster, "web")?;
    let from = tasks
        .iter()
        .find(|task| task.node == 1)
        .context("no task on node1")?;
    let node = cluster.node(1);
    let mtu = node.docker_ok(&["exec", &from.name, "cat", "/sys/class/net/eth0/mtu"])?;
    let mtu: usize = mtu.parse().with_context(|| format!("MTU {mtu:?}"))?;
    ensure!(
        (1280..=1450).contains(&mtu),
        "an MTU of {mtu} in an underlay of 1500"
    );
    let size = (mtu - 28).to_string();
    for address in swarm::resolve(node, &from.name, "tasks.web")? {
        node.docker_ok(&[
            "exec",
            &from.name,
            "ping",
            "-c",
            "1",
            "-W",
            "2",
            "-s",
            &size,
            &address.to_string(),
        ])
        .with_context(|| format!("{size} bytes to {address}"))?;
    }
    Ok(())
}
