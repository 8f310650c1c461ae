//! The steps of `cargo xtask demo`. The demo forms a swarm, deploys a service, and reaches it from outside
//! and by name. It then kills a container and a node, and scales and removes the service. Each step is
//! checked, and the first failure ends the demo.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{client, until};

use super::runner::{DemoRunner, WAIT_TIMEOUT};

/// A hash picks the task for each request. With 20 requests for each task, all six get one.
const REQUESTS: usize = 120;

/// Runs all steps. With `keep`, no node is killed, because all three must remain.
pub fn run(demo: &DemoRunner<'_>, keep: bool) -> Result<()> {
    demo.step("1. A swarm of three managers", || form_swarm(demo))?;
    demo.step("2. A service with six replicas, published on port 8080", || {
        deploy(demo)
    })?;
    demo.step("3. From outside, through each node", || {
        request_from_outside(demo)
    })?;
    demo.step("4. By name, from a container on each node", || {
        request_by_name(demo)
    })?;
    demo.step("5. A task's container is killed", || kill_container(demo))?;
    if keep {
        println!("\n(no node is killed, since the cluster is to be kept)");
    } else {
        demo.step("6. A whole node is killed under load", || kill_node(demo))?;
    }
    demo.step("7. Scale, remove, and everything is gone", || remove(demo))
}

pub fn form_swarm(demo: &DemoRunner<'_>) -> Result<String> {
    let first = demo.cluster.node(1);
    demo.docker(
        first,
        &["swarm", "init", "--advertise-addr", &first.address().to_string()],
    )?;
    let token = demo.docker(first, &["swarm", "join-token", "--quiet", "manager"])?;
    for node in &demo.cluster.nodes[1..] {
        demo.docker(
            node,
            &[
                "swarm",
                "join",
                "--token",
                &token,
                &format!("{}:2377", first.address()),
            ],
        )?;
    }
    swarm::wait_for_nodes(first, 3, WAIT_TIMEOUT)?;
    demo.docker(first, &["node", "ls"])?;
    Ok("three Ready nodes, one Leader".to_string())
}

fn deploy(demo: &DemoRunner<'_>) -> Result<String> {
    let node = demo.cluster.node(1);
    demo.docker(node, &["network", "create", "--driver", "overlay", "app"])?;
    let start = Instant::now();
    demo.create_service(
        node,
        &[
            "--no-resolve-image",
            "--name",
            "web",
            "--replicas",
            "6",
            "--network",
            "app",
            "--publish",
            "8080:80",
            "skep-test",
        ],
    )?;
    let created = start.elapsed();
    swarm::wait_for_replicas(node, "web", "6/6", WAIT_TIMEOUT)?;
    // Any manager can serve the request.
    demo.docker(demo.cluster.node(2), &["service", "ls"])?;
    demo.docker(node, &["service", "ps", "web"])?;
    Ok(format!(
        "6/6; the command returned after {:.1} s, converged",
        created.as_secs_f64()
    ))
}

/// Maps each container's host name to its task name.
fn task_names(tasks: &[TaskContainer]) -> BTreeMap<String, String> {
    tasks
        .iter()
        .map(|task| (task.hostname().to_string(), task.short_name().to_string()))
        .collect()
}

fn request_from_outside(demo: &DemoRunner<'_>) -> Result<String> {
    let tasks = swarm::containers(demo.cluster, "web")?;
    ensure!(
        tasks.len() == 6,
        "expected six containers, found {}: {tasks:?}",
        tasks.len()
    );
    let names = task_names(&tasks);
    let mut all = BTreeSet::new();
    let mut rows = Vec::new();
    for node in &demo.cluster.nodes {
        let url = format!("http://{}:8080/", node.address());
        demo.print_client_command(&format!("skep-testbox get {url} --count {REQUESTS}"));
        let replies = demo.cluster.client.get(&url, REQUESTS)?;
        let mut clients = BTreeSet::new();
        for reply in &replies {
            clients.insert(reply.server_info()?.client);
        }
        let counts = client::count_by_host(&replies)?;
        let mut cells = Vec::new();
        for (host, count) in &counts {
            cells.push(format!(
                "{} x{count}",
                names.get(host).map_or(host.as_str(), String::as_str)
            ));
        }
        let client_addresses: Vec<String> = clients.into_iter().collect();
        rows.push(format!(
            "{:<6} {:<18} {}",
            node.name(),
            client_addresses.join(" "),
            cells.join("  ")
        ));
        ensure!(
            client_addresses == [demo.cluster.client.address().to_string()],
            "the server saw {client_addresses:?}, not the client's own address"
        );
        all.extend(counts.into_keys());
    }
    println!(
        "\nnode   client as seen     tasks that answered\n{}",
        rows.join("\n")
    );
    ensure!(all.len() == 6, "only {} of six tasks answered", all.len());
    let total = REQUESTS * demo.cluster.nodes.len();
    Ok(format!(
        "{total} requests through three nodes, none failed, all six tasks answered, the client's address kept"
    ))
}

fn request_by_name(demo: &DemoRunner<'_>) -> Result<String> {
    let tasks = swarm::containers(demo.cluster, "web")?;
    let vip = swarm::virtual_ip(demo.cluster.node(1), "web", "app")?;
    println!("\nThe VIP of web on app is {vip}.");
    for node in &demo.cluster.nodes {
        let Some(task) = tasks.iter().find(|task| task.node == node.number()) else {
            anyhow::bail!("no task runs on {}", node.name());
        };
        println!();
        for name in ["web", "tasks.web"] {
            let output = demo.exec(node, &task.name, &["skep-testbox", "resolve", name])?;
            println!("{}", output.ok()?);
        }
        let own = swarm::resolve(node, &task.name, "web")?;
        ensure!(
            own == BTreeSet::from([vip]),
            "web resolves to {own:?}, not to the VIP"
        );
        let each = swarm::resolve(node, &task.name, "tasks.web")?;
        ensure!(
            each.len() == 6 && !each.contains(&vip),
            "tasks.web resolves to {each:?}, not to six tasks"
        );
        let count = REQUESTS.to_string();
        let output = demo.exec(
            node,
            &task.name,
            &["skep-testbox", "get", "http://web/", "--count", &count],
        )?;
        let hosts = client::count_by_host(&client::replies(&output)?)?;
        println!("{REQUESTS} answers of {} tasks", hosts.len());
        ensure!(
            hosts.len() == 6,
            "requests to the VIP from {} reached {hosts:?}",
            node.name()
        );
    }
    Ok(
        "web is the VIP, tasks.web six addresses; requests to the VIP reach all six tasks from every node"
            .to_string(),
    )
}

fn kill_container(demo: &DemoRunner<'_>) -> Result<String> {
    let victim_node = demo.cluster.node(2);
    let tasks = swarm::containers(demo.cluster, "web")?;
    let Some(victim) = tasks.iter().find(|task| task.node == 2) else {
        anyhow::bail!("no task runs on node2")
    };
    demo.docker(victim_node, &["kill", &victim.name])?;
    let ((), took) = until("six tasks without the killed one", WAIT_TIMEOUT, || {
        let now = swarm::containers(demo.cluster, "web")?;
        Ok((now.len() == 6 && !now.contains(victim)).then_some(()))
    })?;
    swarm::wait_for_replicas(demo.cluster.node(1), "web", "6/6", WAIT_TIMEOUT)?;
    demo.docker(demo.cluster.node(1), &["service", "ps", "web"])?;
    ensure!(
        demo.is_smoke || took < Duration::from_secs(20),
        "the replacement took {took:.1?}"
    );
    Ok(format!(
        "replaced after {:.1} s (the service's restart delay included)",
        took.as_secs_f64()
    ))
}

fn kill_node(demo: &DemoRunner<'_>) -> Result<String> {
    let first = demo.cluster.node(1);
    let victim = demo.cluster.node(3);
    let timeout = Duration::from_secs(5);
    let mut loads = Vec::new();
    println!(
        "\nThe client sends 50 requests a second through node1 and node2 each, and gives up on one after 5 s."
    );
    // More requests than the client sends until the tasks are rescheduled, however long that takes.
    let max_requests = 10_000;
    for node in &demo.cluster.nodes[..2] {
        let url = format!("http://{}:8080/", node.address());
        loads.push((
            node.name(),
            demo.cluster
                .client
                .start_get(&url, max_requests, Duration::from_millis(20), timeout)?,
        ));
    }
    std::thread::sleep(demo.scale_duration(Duration::from_secs(2)));
    let pid = victim.space()?.init().pid;
    println!("\n# kill -9 {pid}        (the first process of node3, and with it all others)");
    let killed = Instant::now();
    let killed_ms = victim.kill_now()?;
    let death = killed_ms..=client::unix_ms();
    let ((), moved) = until("six tasks on the two nodes that are left", WAIT_TIMEOUT, || {
        Ok((swarm::containers(demo.cluster, "web")?.len() == 6).then_some(()))
    })?;
    swarm::wait_for_replicas(first, "web", "6/6", WAIT_TIMEOUT)?;
    demo.docker(first, &["node", "ls"])?;
    demo.docker(
        first,
        &["service", "ps", "--filter", "desired-state=running", "web"],
    )?;
    // The first requests to the new tasks count, too.
    std::thread::sleep(demo.scale_duration(Duration::from_secs(3)));
    let mut slowest: f64 = 0.0;
    let mut last_slow_ms = 0;
    let mut total = 0;
    let mut in_flight = 0;
    let mut lost = 0;
    for (name, load) in loads {
        let replies = load.stop()?;
        let (failed, ended) = client::failed_after(&replies, &death);
        ensure!(replies.iter().any(|reply| reply.ok), "no response through {name}");
        ensure!(
            demo.is_smoke || failed.is_empty(),
            "requests through {name} failed: {failed:?}"
        );
        lost += failed.len();
        in_flight += ended;
        for reply in replies.iter().filter(|reply| reply.ok) {
            slowest = slowest.max(reply.ms);
            if reply.ms > 200.0 {
                last_slow_ms = last_slow_ms.max(reply.unix_ms);
            }
        }
        total += replies.len();
    }
    ensure!(
        demo.is_smoke || in_flight < 5,
        "{in_flight} requests ended with the node"
    );
    let failed = format!("{in_flight} ended with the dying node, {lost} others failed");
    println!(
        "\n{total} requests, {failed}; the slowest took {slowest:.0} ms ({:.0} s watched)",
        killed.elapsed().as_secs_f64()
    );
    let slow = last_slow_ms.saturating_sub(killed_ms);
    Ok(format!(
        "tasks moved after {:.1} s; {total} requests meanwhile, {failed}, slowest {slowest:.0} ms, last slow one {slow} ms after the kill",
        moved.as_secs_f64()
    ))
}

fn remove(demo: &DemoRunner<'_>) -> Result<String> {
    let node = demo.cluster.node(1);
    demo.docker(node, &["service", "scale", "web=3"])?;
    swarm::wait_for_replicas(node, "web", "3/3", WAIT_TIMEOUT)?;
    until("three containers", WAIT_TIMEOUT, || {
        Ok((swarm::containers(demo.cluster, "web")?.len() == 3).then_some(()))
    })?;
    demo.docker(node, &["service", "ls"])?;
    demo.docker(node, &["service", "rm", "web"])?;
    swarm::wait_for_removal(demo.cluster, "web", WAIT_TIMEOUT)?;
    let ((), _) = until("removal of the network", WAIT_TIMEOUT, || {
        // The network's last endpoints disappear with the last tasks.
        let output = node.docker(&["network", "rm", "app"])?;
        output.ok().map(|_| Some(()))
    })?;
    println!("\nnode1$ docker network rm app\napp");
    for node in demo.cluster.nodes.iter().filter(|node| node.is_alive()) {
        let services = demo.docker(node, &["service", "ls", "--quiet"])?;
        let containers = demo.docker(
            node,
            &[
                "ps",
                "--all",
                "--quiet",
                "--filter",
                "label=com.docker.swarm.task",
            ],
        )?;
        ensure!(
            services.is_empty() && containers.is_empty(),
            "left on {}: {services} {containers}",
            node.name()
        );
    }
    node.wait_until_all_applied()?;
    let url = format!("http://{}:8080/", node.address());
    let reply = demo.cluster.client.get(&url, 1)?;
    demo.print_client_command(&format!("skep-testbox get {url}"));
    println!("{}", reply[0].error);
    ensure!(reply[0].error == "refused", "the port still answers: {reply:?}");
    Ok("scaled to 3/3, removed; no service, no container, the port refuses at once".to_string())
}
