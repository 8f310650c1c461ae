//! Tests that traffic on an encrypted network is never readable on the wire. Meanwhile, nodes join, agents
//! restart, keys change (`skep net rekey`), and WireGuard becomes unavailable. Also tests
//! `skep swarm encrypt-all on`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use skep_tests::sniffer::Sniffer;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{Node, SessionKind, client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    gate(
        "encrypted_network_leaks_no_cleartext",
        encrypted_network_leaks_no_cleartext,
    ),
    slow(
        "always_encrypted_swarm_leaks_no_cleartext",
        always_encrypted_swarm_leaks_no_cleartext,
    ),
];

/// Requests in each phase: from every task to the VIP.
const REQUESTS: usize = 40;

/// Runs `work` while the switch is captured. Returns how many responses were readable.
fn count_cleartext(fixture: &Fixture, phase: &str, work: impl FnOnce() -> Result<()>) -> Result<u64> {
    let listener = Sniffer::start(&fixture.cluster)?;
    work().with_context(|| phase.to_string())?;
    let stats = listener.stop()?;
    println!(
        "  {phase}: {} of {} frames could be read",
        stats.readable, stats.frames
    );
    Ok(stats.readable)
}

/// Every task reaches the service by its name, and all of its tasks.
fn check_from_all_tasks(fixture: &Fixture, service: &str, tasks: &[TaskContainer]) -> Result<()> {
    for task in tasks {
        let url = format!("http://{service}/");
        let responders = swarm::responding_hosts(fixture.node(task.node), &task.id, &url, REQUESTS)?;
        ensure!(
            responders.len() > 1,
            "{} is served by {responders:?} only",
            task.short_name()
        );
    }
    Ok(())
}

fn mtu(node: &Node, container: &str) -> Result<String> {
    let arguments = ["exec", container, "cat", "/sys/class/net/eth0/mtu"];
    node.docker_ok(&arguments)
}

/// Returns the host PIDs of the node's userspace WireGuard processes.
fn tunnels(node: &Node) -> Result<Vec<i32>> {
    let found = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
        let command = std::fs::read(entry.path().join("cmdline")).ok()?;
        let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
        let address = node.address().to_string();
        let is_ours = words.get(1) == Some(&&b"tunnel"[..]) && words.contains(&address.as_bytes());
        let theirs = std::fs::read_link(entry.path().join("ns/net")).ok()?;
        let init = node.space().ok()?.init().pid;
        let ours = std::fs::read_link(format!("/proc/{init}/ns/net")).ok()?;
        (is_ours && theirs == ours).then_some(pid)
    });
    Ok(found.collect())
}

/// Removes the node's WireGuard: its process, or its kernel device.
fn end_tunnel(node: &Node) -> Result<()> {
    match tunnels(node)?[..] {
        [process] => kill(Pid::from_raw(process), Signal::SIGKILL)?,
        [] => {
            let devices = "nsenter --net=/run/skep/tunnel.net ip -oneline link show type wireguard";
            let name = format!("$({devices} | cut -d: -f2)");
            let line = format!("nsenter --net=/run/skep/tunnel.net ip link delete {name}");
            node.exec(&["sh", "-c", &line])?.ok()?;
        }
        ref several => bail!("{}: {several:?}", node.name()),
    }
    Ok(())
}

/// Replaces the keys of the task's node.
fn new_keys(fixture: &Fixture, task: &TaskContainer) -> Result<()> {
    let node = fixture.node(task.node);
    let keys = || node.skep(&["net", "tunnel"]);
    let before = keys()?;
    check_without_loss(fixture, task, || {
        node.skep(&["net", "rekey"])?;
        ensure!(keys()? != before, "the keys are the old ones: {before}");
        Ok(())
    })
}

/// Runs `work` while the task sends UDP traffic to its service. No datagram may be lost.
fn check_without_loss(
    fixture: &Fixture,
    task: &TaskContainer,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let node = fixture.node(task.node);
    let target = format!("{}:80", swarm::virtual_ip(fixture.node(1), "safe", "closed")?);
    let arguments = [
        "udp",
        &target,
        "--count",
        "800",
        "--interval-ms",
        "20",
        "--timeout-ms",
        "5000",
    ];
    let load = node.start_inside(&task.id, &arguments)?;
    work()?;
    let replies = load.finish()?;
    let lost = replies.iter().filter(|reply| !reply.ok).count();
    ensure!(
        replies.len() == 800 && lost == 0,
        "{lost} of {} were lost",
        replies.len()
    );
    Ok(())
}

/// Without its agent and without WireGuard, a node's task reaches only the tasks of its own node.
fn check_fails_closed(fixture: &Fixture, task: &TaskContainer) -> Result<()> {
    let node = fixture.node(task.node);
    let url = format!("http://{}/", swarm::virtual_ip(node, "safe", "closed")?);
    node.stop_agent(Signal::SIGTERM)?;
    end_tunnel(node)?;
    let arguments = [
        "exec",
        &task.id,
        "skep-testbox",
        "get",
        &url,
        "--count",
        "12",
        "--timeout-ms",
        "500",
    ];
    let replies = client::replies(&node.engine(&arguments)?)?;
    node.start_agent()?;
    for reply in &replies {
        ensure!(
            !reply.ok || reply.server_info()?.hostname == task.hostname(),
            "{reply:?}"
        );
    }
    ensure!(
        replies.iter().any(|reply| !reply.ok),
        "no other task got a request"
    );
    Ok(())
}

fn encrypted_network_leaks_no_cleartext(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver", "overlay", "open"])?;
    fixture.docker(&[
        "network",
        "create",
        "--driver",
        "overlay",
        "--opt",
        "encrypted",
        "closed",
    ])?;
    let shown = fixture.docker(&["network", "inspect", "--format", "{{json .Options}}", "closed"])?;
    ensure!(shown.contains(r#""encrypted":"""#), "{shown}");

    let plain = fixture.create("plain", &["--replicas", "3", "--network", "open"], "3/3")?;
    let readable = count_cleartext(fixture, "a network that is not encrypted", || {
        check_from_all_tasks(fixture, "plain", &plain)
    })?;
    ensure!(readable > 0, "the listener is deaf: the rest would prove nothing");
    fixture.remove(&["plain"])?;

    let mut tasks = Vec::new();
    let none = count_cleartext(fixture, "the first tasks, and the first packets", || {
        tasks = fixture.create("safe", &["--replicas", "2", "--network", "closed"], "2/2")?;
        check_from_all_tasks(fixture, "safe", &tasks)
    })?;
    ensure!(none == 0, "{none} responses were in cleartext");
    let size = mtu(fixture.node(tasks[0].node), &tasks[0].id)?;
    ensure!(size == "1390", "an MTU of {size}");

    let none = count_cleartext(fixture, "a third node joins in", || {
        fixture.docker(&["service", "scale", "--detach", "safe=3"])?;
        swarm::wait_for_replicas(fixture.node(1), "safe", "3/3", DEFAULT_TIMEOUT)?;
        tasks = swarm::containers(&fixture.cluster, "safe")?;
        check_from_all_tasks(fixture, "safe", &tasks)
    })?;
    ensure!(none == 0, "{none} responses were in cleartext");

    let none = count_cleartext(fixture, "an agent restarts", || {
        let other = tasks
            .iter()
            .find(|task| task.node != 2)
            .context("no other task")?;
        check_without_loss(fixture, other, || fixture.node(2).restart_agent().map(drop))?;
        // DNS starts a moment after the agent's socket.
        until("names again", DEFAULT_TIMEOUT, || {
            check_from_all_tasks(fixture, "safe", &tasks).map(Some)
        })
        .map(drop)
    })?;
    ensure!(none == 0, "{none} responses were in cleartext");

    let none = count_cleartext(fixture, "a node gets new keys", || new_keys(fixture, &tasks[0]))?;
    ensure!(none == 0, "{none} responses were in cleartext");

    let none = count_cleartext(fixture, "what encrypts is taken away", || {
        for node in &fixture.cluster.nodes {
            end_tunnel(node)?;
        }
        let ((), took) = until("traffic again", DEFAULT_TIMEOUT, || {
            check_from_all_tasks(fixture, "safe", &tasks).map(Some)
        })?;
        println!("  it came back by itself within {took:.1?}");
        Ok(())
    })?;
    ensure!(none == 0, "{none} responses were in cleartext");

    let none = count_cleartext(fixture, "and on one node nobody brings it back", || {
        check_fails_closed(fixture, &tasks[0])?;
        until("traffic again", DEFAULT_TIMEOUT, || {
            check_from_all_tasks(fixture, "safe", &tasks).map(Some)
        })
        .map(drop)
    })?;
    ensure!(none == 0, "{none} responses were in cleartext");

    fixture.remove(&["safe"])?;
    until("removal of the networks", Duration::from_secs(30), || {
        fixture.docker(&["network", "rm", "open", "closed"]).map(Some)
    })?;
    Ok(())
}

/// Requests through the published port of every node, which its own sockets send into the mesh.
fn check_mesh(fixture: &Fixture, tasks: usize) -> Result<()> {
    let mut responders = BTreeSet::new();
    for node in &fixture.cluster.nodes {
        let output = node.testbox(&["get", "http://127.0.0.1:8096/", "--count", "20"])?;
        responders.extend(client::count_by_host(&client::replies(&output)?)?.into_keys());
    }
    ensure!(responders.len() == tasks, "served by {responders:?}");
    Ok(())
}

/// Covers unencrypted networks that are in use, and the routing mesh.
fn always_encrypted_swarm_leaks_no_cleartext(fixture: &Fixture) -> Result<()> {
    fixture.docker(&["network", "create", "--driver", "overlay", "any"])?;
    let options = ["--replicas", "3", "--network", "any", "--publish", "8096:80"];
    let tasks = fixture.create("any", &options, "3/3")?;
    let send_traffic = || {
        check_from_all_tasks(fixture, "any", &tasks)?;
        check_mesh(fixture, tasks.len())
    };
    let readable = count_cleartext(fixture, "a network in use", || {
        until("the mesh", DEFAULT_TIMEOUT, || send_traffic().map(Some)).map(drop)
    })?;
    ensure!(readable > 0, "the listener is deaf: the rest would prove nothing");
    let output = fixture.node(1).skep(&["swarm", "encrypt-all", "status"])?;
    ensure!(
        ["any", "ingress"].iter().all(|name| output.contains(name)),
        "{output}"
    );
    let node = fixture.node(tasks[0].node);
    let task = &tasks[0].id;
    let kind = SessionKind::Echo;
    let pause = Duration::from_millis(10);
    let sessions = node.start_sessions(task, "any:80", kind, 6, 3 * DEFAULT_TIMEOUT, pause)?;

    fixture.node(2).skep(&["swarm", "encrypt-all", "on"])?;
    let shown = fixture.docker(&["network", "inspect", "--format", "{{json .Options}}", "any"])?;
    ensure!(shown.contains(r#""encrypted":"""#), "{shown}");
    // The nodes change over one after the other.
    node.wait_until_all_applied()?;
    until("what nobody reads", DEFAULT_TIMEOUT, || {
        Ok((count_cleartext(fixture, "the swarm changes over", send_traffic)? == 0).then_some(()))
    })?;
    let none = count_cleartext(fixture, "a swarm that encrypts always", send_traffic)?;
    ensure!(none == 0, "{none} responses were in cleartext");
    // The containers' interfaces still have the larger MTU of an unencrypted network.
    for address in swarm::resolve(node, task, "tasks.any")? {
        let address = address.to_string();
        node.docker_ok(&["exec", task, "ping", "-c", "3", "-s", "1400", &address])?;
    }

    fixture.node(2).skep(&["swarm", "encrypt-all", "off"])?;
    until("what can be read", DEFAULT_TIMEOUT, || {
        Ok((count_cleartext(fixture, "and no longer", send_traffic)? > 0).then_some(()))
    })?;
    node.wait_until_all_applied()?;
    for session in sessions.stop()? {
        ensure!(session.ok, "a session did not outlive the change: {session:?}");
    }
    fixture.remove(&["any"])?;
    until("removal of the network", Duration::from_secs(30), || {
        fixture.docker(&["network", "rm", "any"]).map(Some)
    })?;
    Ok(())
}
