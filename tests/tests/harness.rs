//! Tests the test harness itself. Nodes must behave like separate machines that can be cut off, paused and
//! killed. A run must leave nothing behind.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::arp_watcher::{ArpClaim, ArpWatcher, longest_overlap_ms};
use skep_tests::namespaces::Namespaces;
use skep_tests::network::OUTSIDE_ADDRESS;
use skep_tests::router::{self, Router};
use skep_tests::suite::{self, gate};
use skep_tests::{Cluster, Node, SessionKind, command, swarm, until};

const TIMEOUT: Duration = Duration::from_secs(60);

fn main() -> ExitCode {
    let make = || {
        let cluster = Cluster::builder("harness").nodes(3).without_agent().build()?;
        println!("{}", cluster.summary());
        Ok(cluster)
    };
    let shared = suite::run(
        make,
        &[
            gate("containers_run_on_every_node", containers_run_on_every_node),
            gate(
                "nodes_have_separate_hostnames_and_files",
                nodes_have_separate_hostnames_and_files,
            ),
            gate("the_client_sees_the_nodes", the_client_sees_the_nodes),
            gate(
                "a_cut_node_is_unreachable_until_healed",
                a_cut_node_is_unreachable_until_healed,
            ),
            gate(
                "a_node_cut_behind_its_port_keeps_its_carrier",
                a_node_cut_behind_its_port_keeps_its_carrier,
            ),
            gate(
                "isolated_nodes_reach_only_the_others",
                isolated_nodes_reach_only_the_others,
            ),
            gate(
                "sessions_survive_and_measure_a_pause",
                sessions_survive_and_measure_a_pause,
            ),
            gate(
                "arp_watcher_finds_the_address_owner",
                arp_watcher_finds_the_address_owner,
            ),
            gate("the_router_spreads_flows", the_router_spreads_flows),
            gate(
                "killed_node_restarts_with_its_disk",
                killed_node_restarts_with_its_disk,
            ),
            gate(
                "dockers_own_swarm_runs_on_the_nodes",
                dockers_own_swarm_runs_on_the_nodes,
            )
            .destructive(),
        ],
    );
    let own = suite::run_without_fixture(&[gate("run_is_cleaned_up", run_is_cleaned_up)]);
    suite::all([shared, own])
}

fn containers_run_on_every_node(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        let printed = node.docker_ok(&["run", "--rm", "busybox", "echo", "hello"])?;
        ensure!(printed == "hello", "{printed}");
        let started = node.docker_ok(&["run", "-d", "--name", "server", "skep-test"])?;
        let seen = skep_tests::client::replies(&node.docker(&[
            "exec",
            "server",
            "skep-testbox",
            "get",
            "http://127.0.0.1/",
        ])?)?;
        ensure!(started.starts_with(&seen[0].server_info()?.hostname), "{seen:?}");
        node.docker_ok(&["rm", "-f", "server"])?;
    }
    Ok(())
}

fn nodes_have_separate_hostnames_and_files(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        ensure!(node.docker_ok(&["info", "--format", "{{.Name}}"])? == node.name());
        ensure!(node.docker_ok(&["ps", "-aq"])?.is_empty());
        ensure!(
            node.exec(&["ls", "/run/docker/plugins", "/var/lib/skep"])?
                .success()
        );
        let policy = node.exec(&["iptables", "-S", "FORWARD"])?.ok()?;
        ensure!(policy.contains("-P FORWARD DROP"), "{policy}");
        node.exec(&["mkdir", &format!("/sys/fs/bpf/{}", node.name())])?
            .ok()?;
        let pinned = node
            .exec(&[
                "ls",
                "-d",
                "/sys/fs/bpf/node1",
                "/sys/fs/bpf/node2",
                "/sys/fs/bpf/node3",
            ])?
            .stdout;
        ensure!(
            pinned.trim() == format!("/sys/fs/bpf/{}", node.name()),
            "{pinned}"
        );
    }
    Ok(())
}

/// Sends one echo request, and returns whether the reply came within a second.
fn ping(from: &Namespaces, to: Ipv4Addr) -> Result<bool> {
    let mut ping = from.command("busybox");
    ping.args(["ping", "-c", "1", "-W", "1", &to.to_string()]);
    Ok(command::run(&mut ping, TIMEOUT)?.success())
}

/// Repeats [`ping`] until a reply comes. One request may be lost after a link comes up: the kernel activates
/// the link in the background (net/core/link_watch.c), and repeats an ARP request only after a second.
fn wait_for_reply(from: &Namespaces, to: Ipv4Addr) -> Result<()> {
    let what = format!("a reply from {to} to {}", from.name());
    until(&what, TIMEOUT, || Ok(ping(from, to)?.then_some(()))).map(drop)
}

fn the_client_sees_the_nodes(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        wait_for_reply(cluster.client.space(), node.address())?;
        wait_for_reply(&*node.space()?, OUTSIDE_ADDRESS)?;
    }
    Ok(())
}

fn a_cut_node_is_unreachable_until_healed(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(2);
    node.cut()?;
    ensure!(!ping(cluster.client.space(), node.address())?);
    node.heal()?;
    wait_for_reply(cluster.client.space(), node.address())
}

fn a_node_cut_behind_its_port_keeps_its_carrier(cluster: &Cluster) -> Result<()> {
    let client = cluster.client.space();
    let node = cluster.node(2);
    let carrier = || node.exec(&["cat", "/sys/class/net/eth0/carrier"])?.ok();
    node.cut_keeping_carrier()?;
    ensure!(!ping(client, node.address())? && carrier()? == "1");
    node.heal_keeping_carrier()?;
    wait_for_reply(client, node.address())?;
    node.cut()?;
    ensure!(carrier()? == "0");
    node.heal()?;
    wait_for_reply(client, node.address())
}

fn isolated_nodes_reach_only_the_others(cluster: &Cluster) -> Result<()> {
    let [first, second] = [1, 2].map(|number| cluster.node(number));
    let from = first.space()?;
    wait_for_reply(&from, second.address())?;
    first.set_isolated(true)?;
    second.set_isolated(true)?;
    ensure!(!ping(&from, second.address())?);
    wait_for_reply(cluster.client.space(), second.address())?;
    first.set_isolated(false)?;
    second.set_isolated(false)?;
    wait_for_reply(&from, second.address())
}

fn sessions_survive_and_measure_a_pause(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let _server = node.start_testbox(&["serve", "--port", "9000"])?;
    let address = format!("{}:9000", node.address());
    until("the server responds", TIMEOUT, || {
        Ok(cluster.client.get(&format!("http://{address}/"), 1)?[0]
            .ok
            .then_some(()))
    })?;
    let kinds = [
        (SessionKind::Echo, 10),
        (SessionKind::Idle, 200),
        (SessionKind::Stream, 5),
        (SessionKind::Udp, 5),
    ];
    let length = 2 * TIMEOUT;
    let start = |(kind, count)| {
        let interval = Duration::from_millis(10);
        cluster
            .client
            .start_sessions(&address, kind, count, length, interval)
    };
    let sessions = kinds.map(start).into_iter().collect::<Result<Vec<_>>>()?;
    let connects = cluster
        .client
        .start_connects(&address, 100, Duration::from_secs(2))?;
    let mut probe = None;
    node.pause_during(|| {
        // The requests begin during the pause, because a busy machine may take longer to pause the node than
        // they last.
        let host = node.address().to_string();
        let interval = Duration::from_millis(50);
        probe = Some(cluster.client.start_availability_probe(
            &host,
            9000,
            interval,
            Duration::from_secs(4),
        )?);
        std::thread::sleep(Duration::from_millis(1500));
        Ok(())
    })?;
    let connects = connects.finish()?;
    let report = probe.context("the node was not paused")?.finish()?;
    ensure!(connects.failed == 0 && connects.connects == 200, "{connects:?}");
    ensure!(
        report.longest_gap_ms > 350 && report.received == report.sent,
        "{report:?}"
    );
    for (sessions, (kind, count)) in sessions.into_iter().zip(kinds) {
        let sessions = sessions.stop()?;
        ensure!(sessions.len() == count);
        for session in sessions {
            ensure!(session.ok && session.task == node.name(), "{session:?}");
            let saw = session.longest_gap_ms > 300;
            ensure!(saw || kind == SessionKind::Idle, "{session:?}");
        }
    }
    let info = node.docker(&["info"])?;
    ensure!(info.success(), "dockerd did not wake: {info}");
    Ok(())
}

fn arp_watcher_finds_the_address_owner(cluster: &Cluster) -> Result<()> {
    let watcher = ArpWatcher::start(cluster)?;
    let addresses = [1, 2].map(|number| cluster.node(number).address().to_string());
    let both = addresses.each_ref().map(String::as_str);
    let duplicate = format!("{}/24", addresses[0]);
    for (verb, owners) in [("add", [&[1, 3][..], &[2]]), ("del", [&[1][..], &[2]])] {
        cluster
            .node(3)
            .exec(&["ip", "address", verb, &duplicate, "dev", "eth0"])?
            .ok()?;
        let captured = watcher.watch(&both, Duration::from_secs(2))?.finish()?;
        for (address, owners) in both.into_iter().zip(owners) {
            let claims = captured
                .iter()
                .filter(|claim| claim.address.to_string() == address);
            let claims: Vec<ArpClaim> = claims.cloned().collect();
            ensure!(claims.len() > 20, "{address}: only {} responses", claims.len());
            let nodes = claims
                .iter()
                .map(ArpClaim::node)
                .collect::<Result<BTreeSet<_>>>()?;
            ensure!(nodes.iter().eq(owners), "{address}: {nodes:?} responded");
            let overlaps = longest_overlap_ms(&claims) > 0;
            ensure!(overlaps == (owners.len() > 1), "{claims:?}");
        }
    }
    Ok(())
}

fn the_router_spreads_flows(cluster: &Cluster) -> Result<()> {
    let router = Router::start(cluster)?;
    let mut servers = Vec::new();
    for node in &cluster.nodes {
        router.prepare(node)?;
        servers.push(node.start_testbox(&["serve", "--port", "9001"])?);
    }
    let nodes: Vec<&Node> = cluster.nodes.iter().collect();
    let url = format!("http://{}:9001/", router::ANYCAST_ADDRESS);
    for count in [3, 1] {
        router.spread(&nodes[..count])?;
        let replies = until("all servers respond", TIMEOUT, || {
            let replies = cluster.client.get(&url, 60)?;
            Ok((skep_tests::client::count_by_host(&replies)?.len() == count).then_some(replies))
        })?;
        ensure!(replies.0[0].server_info()?.client == router::REMOTE_CLIENT.to_string());
    }
    Ok(())
}

fn killed_node_restarts_with_its_disk(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(3);
    node.docker_ok(&["run", "-d", "--name", "old", "busybox", "sleep", "1000"])?;
    let dockerd = node.dockerd()?;
    ensure!(dockerd.is_alive());
    node.kill()?;
    ensure!(!node.is_alive() && !dockerd.is_alive());
    ensure!(!ping(cluster.client.space(), node.address())?);
    node.start()?;
    let state = node.docker_ok(&["ps", "-a", "--format", "{{.Names}} {{.State}}"])?;
    ensure!(state == "old exited", "{state}");
    wait_for_reply(cluster.client.space(), node.address())?;
    node.docker_ok(&["rm", "old"]).map(drop)
}

/// Real Swarm shows that the nodes are good enough for an orchestrator, and that the helpers in [`swarm`]
/// match Swarm's output. Swarm has no VIPs here, because they need IPVS.
fn dockers_own_swarm_runs_on_the_nodes(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    swarm::form(cluster)?;
    node.docker_ok(&["network", "create", "-d", "overlay", "app"])?;
    node.docker_ok(&[
        "service",
        "create",
        "-d",
        "--name",
        "web",
        "--replicas",
        "6",
        "--network",
        "app",
        "skep-test",
    ])?;
    swarm::wait_for_replicas(node, "web", "6/6", Duration::from_secs(60))?;
    let tasks = swarm::containers(cluster, "web")?;
    ensure!(
        tasks.len() == 6 && tasks.iter().all(|task| task.name.starts_with("web.")),
        "{tasks:?}"
    );
    let vip = swarm::virtual_ip(node, "web", "app")?;
    for task in tasks.iter().take(2) {
        let node = cluster.node(task.node);
        ensure!(swarm::resolve(node, &task.name, "web")?.contains(&vip));
        ensure!(swarm::resolve(node, &task.name, "tasks.web")?.len() == 6);
    }
    node.docker_ok(&["service", "rm", "web"])?;
    until("no container", Duration::from_secs(60), || {
        Ok(swarm::containers(cluster, "web")?.is_empty().then_some(()))
    })?;
    Ok(())
}

fn run_is_cleaned_up(_: &()) -> Result<()> {
    let cluster = Cluster::builder("left").without_agent().build()?;
    let node = cluster.node(1);
    node.docker_ok(&["run", "-d", "busybox", "sleep", "1000"])?;
    let first = node.space()?.init();
    let directory = cluster.directory().to_path_buf();
    let mounts = || std::fs::read_to_string("/proc/self/mountinfo");
    ensure!(!mounts()?.contains("skep-left"));
    drop(cluster);
    ensure!(!first.is_alive());
    for path in [
        directory.as_path(),
        Path::new("/run/skep-left"),
        Path::new("/var/lib/skep-left"),
    ] {
        ensure!(!path.exists(), "{} is left", path.display());
    }
    let groups = std::process::Command::new("find")
        .args(["/sys/fs/cgroup", "-name", "skep-left*"])
        .output()?;
    ensure!(
        groups.stdout.is_empty(),
        "{}",
        String::from_utf8_lossy(&groups.stdout)
    );
    Ok(())
}
