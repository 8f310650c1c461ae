//! Follows `docker_gwbridge` from Docker's own Swarm mode to Skep and back, on the newest Engine, whose rules
//! close that bridge.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use skep_tests::client::replies;
use skep_tests::session::Sessions;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, Node, Output, SessionKind, swarm, until};

use super::build_images;

pub const TESTS: &[Test<()>] = &[slow("gwbridge_is_taken_over_and_restored", run)];

const TIMEOUT: Duration = Duration::from_secs(90);
/// The pause between the requests of a session.
const PAUSE: Duration = Duration::from_millis(20);
const SUBNET: &str = "172.29.5.0/24";
const SETTINGS: &str = "{{(index .IPAM.Config 0).Subnet}} {{.Options}} {{.Labels}}";

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn engine(node: &Node, line: &str) -> Result<String> {
    node.engine(&words(line))?.ok()
}

fn sh(node: &Node, script: &str) -> Result<String> {
    node.exec(&["sh", "-ec", script])?.ok()
}

fn settings(node: &Node) -> Result<String> {
    node.engine(&["network", "inspect", "--format", SETTINGS, "docker_gwbridge"])?
        .ok()
}

/// Returns the client's address as the server saw it.
fn client_of(output: &Output) -> Result<String> {
    Ok(replies(output)?
        .first()
        .context("no request")?
        .server_info()?
        .client)
}

fn get(node: &Node, container: &str, address: &str) -> Result<Output> {
    let line = format!("exec {container} skep-testbox get http://{address}/ --timeout-ms 2000");
    node.engine(&words(&line))
}

/// Waits until the host port of the container `web` serves all kinds of clients.
fn expect_host_port(cluster: &Cluster, when: &str) -> Result<()> {
    let node = cluster.node(1);
    let address = format!("{}:8081", node.address());
    let url = format!("http://{address}/");
    let waited = until(&format!("the host port {when}"), TIMEOUT, || {
        client_of(&cluster.client.testbox(&["get", &url])?).context("from the LAN")?;
        client_of(&node.testbox(&["get", "http://127.0.0.1:8081/"])?).context("from the loopback")?;
        client_of(&get(node, "other", &address)?).context("from another overlay")?;
        client_of(&get(node, "bridged", &address)?).context("from a bridge")?;
        Ok(Some(()))
    });
    waited.map(drop)
}

fn start_incoming(cluster: &Cluster) -> Result<Sessions> {
    let address = format!("{}:8081", cluster.node(1).address());
    cluster
        .client
        .start_sessions(&address, SessionKind::Echo, 2, 10 * TIMEOUT, PAUSE)
}

fn expect_alive(sessions: Sessions) -> Result<()> {
    let sessions = sessions.stop()?;
    ensure!(
        sessions.len() == 2 && sessions.iter().all(|session| session.ok),
        "{sessions:?}"
    );
    Ok(())
}

fn run(_: &()) -> Result<()> {
    build_images()?;
    let cluster = Cluster::builder("gwbridge")
        .nodes(1)
        .engine(Engine::Newest)
        .build()?;
    let node = cluster.node(1);
    let options =
        "-o com.docker.network.bridge.name=docker_gwbridge -o com.docker.network.bridge.enable_icc=false";
    engine(
        node,
        &format!("network create --subnet {SUBNET} {options} docker_gwbridge"),
    )?;
    let original = settings(node)?;
    engine(node, "run -d --name resident --network docker_gwbridge skep-test")?;
    engine(node, "run -d --name bridged skep-test")?;
    swarm::form(&cluster)?;
    for (name, ports) in [("web", "-p 8081:80"), ("other", "")] {
        node.docker_ok(&["network", "create", "-d", "overlay", "--attachable", name])?;
        node.docker_ok(&words(&format!(
            "run -d --name {name} --network {name} {ports} skep-test"
        )))?;
    }
    expect_host_port(&cluster, "while the bridge has a container")?;
    ensure!(
        settings(node)? == original,
        "a network with a container was replaced"
    );

    let _server = cluster.client.start(&["serve"])?;
    let outside = format!("{}:80", cluster.client.address());
    let (outgoing, _) = until("outgoing sessions", TIMEOUT, || {
        node.start_sessions("other", &outside, SessionKind::Echo, 2, 10 * TIMEOUT, PAUSE)
            .map(Some)
    })?;
    let incoming = start_incoming(&cluster)?;
    engine(node, "rm -f resident")?;
    let copy = wait_for_copy(node)?;
    expect_host_port(&cluster, "on the copy")?;
    let index = sh(node, "ip -o link show docker_gwbridge | cut -d: -f1")?;
    let pruned = engine(node, "network prune -f")?;
    ensure!(pruned.contains("docker_gwbridge"), "{pruned}");
    ensure!(
        sh(node, "ip -o link show docker_gwbridge | cut -d: -f1")? == index,
        "the bridge is a new one"
    );
    expect_host_port(&cluster, "after a prune")?;
    ensure!(wait_for_copy(node)? == copy);
    expect_alive(outgoing)?;
    expect_alive(incoming)?;
    forged_vxlan_source_is_dropped(node)?;
    without_the_agent(&cluster)?;

    engine(node, "rm -f web other")?;
    node.docker_ok(&["swarm", "leave", "--force"])?;
    until("the original network", TIMEOUT, || {
        let now = settings(node)?;
        ensure!(now == original, "{now}");
        let left = sh(
            node,
            "ip link; ip rule; ip route show table all; ip neighbour; iptables -S",
        )?;
        ensure!(
            ["skep", "proto 83", "lookup 2954", "169.254."]
                .iter()
                .all(|own| !left.contains(own)),
            "{left}"
        );
        Ok(Some(()))
    })?;
    Ok(())
}

/// A container on a bridge must not make a server of the host, such as docker-proxy, reply to the VXLAN port
/// of another node.
fn forged_vxlan_source_is_dropped(node: &Node) -> Result<()> {
    const FIRST_SOURCE_PORT: &str = r#"
import socket, subprocess, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("172.17.0.1", 8077))
server.settimeout(30)
subprocess.run(["nsenter", "--net", "--target", sys.argv[1], "python3", "-c", """
import socket
for port in 4789, 4790:
    client = socket.socket(type=socket.SOCK_DGRAM)
    client.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
    client.bind(("192.168.50.2", port))
    client.sendto(b"", ("172.17.0.1", 8077))
"""], check=True)
print(server.recvfrom(1)[1][1])
"#;
    sh(node, "echo 2 >/proc/sys/net/ipv4/conf/docker0/rp_filter")?;
    let pid = engine(node, "inspect --format {{.State.Pid}} bridged")?;
    let port = node.exec(&["python3", "-c", FIRST_SOURCE_PORT, &pid])?.ok()?;
    ensure!(port == "4790", "a datagram from the forged port {port} arrives");
    Ok(())
}

/// Waits until Skep's open network has replaced the original, and returns its settings.
fn wait_for_copy(node: &Node) -> Result<String> {
    let (copy, _) = until("Skep's network", TIMEOUT, || {
        let now = settings(node)?;
        ensure!(
            now.starts_with(SUBNET) && now.contains("enable_icc:true"),
            "{now}"
        );
        Ok(Some(now))
    })?;
    Ok(copy)
}

/// A restart of Docker ends no connection, and lifts no ban. A deleted table opens no alias.
fn without_the_agent(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let _server = node.start_testbox(&["serve", "--port", "8078"])?;
    let alias_of = |container| {
        let seen = || client_of(&get(node, container, "172.29.5.1:8078")?).map(Some);
        until("the host's server", TIMEOUT, seen).map(|(alias, _)| alias)
    };
    let alias = alias_of("web")?;
    engine(
        node,
        "run -d --name resident --network docker_gwbridge --ip 172.29.5.9 skep-test",
    )?;
    cluster
        .client
        .exec(&["ip", "route", "add", SUBNET, "via", &node.address().to_string()])?
        .ok()?;
    let expect_closed = |address: &str| -> Result<()> {
        let url = format!("http://{address}/");
        until("the host's own connection", TIMEOUT, || {
            client_of(&node.testbox(&["get", &url])?).map(Some)
        })?;
        let from_lan = cluster.client.testbox(&["get", &url, "--timeout-ms", "2000"])?;
        for output in [from_lan, get(node, "other", address)?] {
            ensure!(
                replies(&output)?.iter().all(|reply| !reply.ok),
                "{address} is open: {output}"
            );
        }
        Ok(())
    };
    expect_closed("172.29.5.9")?;
    expect_closed(&alias)?;
    let incoming = start_incoming(cluster)?;
    node.stop_agent(Signal::SIGTERM)?;
    node.restart_dockerd()?;
    expect_alive(incoming)?;
    // A starting Engine has its rules in this order.
    let client = cluster.client.address();
    sh(
        node,
        &format!(
            "iptables -I DOCKER-USER -s {client} -j DROP; iptables -D FORWARD -j DOCKER-FORWARD; iptables -I FORWARD -j DOCKER-FORWARD"
        ),
    )?;
    let url = format!("http://{}:8081/", node.address());
    let banned = cluster.client.testbox(&["get", &url, "--timeout-ms", "2000"])?;
    ensure!(client_of(&banned).is_err(), "a banned client connects: {banned}");
    sh(
        node,
        "iptables -F DOCKER-USER; iptables -D FORWARD -j DOCKER-USER; iptables -I FORWARD -j DOCKER-USER",
    )?;
    sh(node, "nft delete table inet skep")?;
    expect_closed(&alias)?;
    let output = get(node, "resident", &alias)?;
    ensure!(
        client_of(&output).is_err(),
        "a container on the bridge reaches an alias: {output}"
    );
    engine(node, "rm -f resident")?;
    node.start_agent()?;
    expect_host_port(cluster, "with the agent")
}
