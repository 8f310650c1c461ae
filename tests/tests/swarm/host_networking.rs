//! Tests how containers on overlays relate to their host: its servers, its bridge networks and its ports.

mod ports;
mod routers;

use anyhow::{Context, Result, ensure};
use skep_tests::client::{ServerInfo, replies};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Node, Output, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;

pub const TESTS: &[Test<Fixture>] = &[
    slow("host_servers_see_containers_on_gwbridge", |fixture| {
        with_overlay(fixture, servers)
    }),
    slow("host_bridge_networks_are_isolated", |fixture| {
        with_overlay(fixture, bridges)
    }),
    gate("host_ports_have_one_owner", |fixture| {
        with_overlay(fixture, ports::have_one_owner)
    }),
    slow("host_ports_keep_their_allow_list_after_a_redirect", |fixture| {
        with_overlay(fixture, ports::check_redirected_clients)
    }),
    slow("host_ports_are_chosen_and_shown", |fixture| {
        with_overlay(fixture, ports::are_chosen_and_shown)
    }),
    gate("host_ports_serve_allowed_ipv6_clients", |fixture| {
        with_overlay(fixture, ports::serve_allowed_ipv6_clients)
    }),
    slow("host_translates_a_tasks_udp_to_its_published_port", |fixture| {
        with_overlay(fixture, ports::are_the_source_of_udp)
    }),
    slow("host_bridge_keeps_the_default_route", |fixture| {
        with_overlay(fixture, ports::stay_on_the_bridge)
    }),
    slow("a_container_routes_for_listed_networks", |fixture| {
        with_overlay(fixture, routers::route_for_listed_networks)
    }),
];

const GATEWAY: &str = "10.81.0.1";
/// Marks the containers and networks of these tests.
const LABEL: &str = "host-test";

/// Runs a test with the overlay `apps`, whose name sorts before `bridge`. Removes the test's containers and
/// networks afterwards.
fn with_overlay(fixture: &Fixture, test: fn(&Fixture) -> Result<()>) -> Result<()> {
    create_network(
        fixture.node(1),
        "-d overlay --attachable --subnet 10.81.0.0/24 apps",
    )?;
    let result = test(fixture);
    let filter = format!("-q --filter label={LABEL}");
    for node in &fixture.cluster.nodes {
        let containers = docker(node, &format!("ps -a {filter}"))?;
        if !containers.is_empty() {
            docker(node, &format!("rm -f {containers}"))?;
        }
    }
    let removed = until("removal of the networks", DEFAULT_TIMEOUT, || {
        let networks = docker(fixture.node(1), &format!("network ls {filter}"))?;
        if !networks.is_empty() {
            docker(fixture.node(1), &format!("network rm {networks}"))?;
        }
        Ok(Some(()))
    });
    result.and(removed.map(drop))
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn docker(node: &Node, line: &str) -> Result<String> {
    node.docker_ok(&words(line))
}

fn sh(node: &Node, line: &str) -> Result<String> {
    node.exec(&["sh", "-ec", line])?.ok()
}

fn create_network(node: &Node, options: &str) -> Result<String> {
    docker(node, &format!("network create --label {LABEL} {options}"))
}

/// Starts a container that serves TCP and UDP port 80.
fn run(node: &Node, name: &str, options: &str) -> Result<String> {
    docker(
        node,
        &format!("run -d --label {LABEL} --name {name} {options} skep-test"),
    )
}

/// Runs a command of `skep-testbox` in a container.
fn request(node: &Node, container: &str, command: &str) -> Result<Output> {
    node.docker(&words(&format!("exec {container} skep-testbox {command}")))
}

/// Repeats a request until it succeeds, and returns what the server saw.
fn served(request: impl Fn() -> Result<Output>) -> Result<ServerInfo> {
    let attempt = || {
        replies(&request()?)?
            .first()
            .context("no reply")?
            .server_info()
            .map(Some)
    };
    Ok(until("a response", DEFAULT_TIMEOUT, attempt)?.0)
}

fn expect_closed(node: &Node, container: &str, address: &str) -> Result<()> {
    let output = request(
        node,
        container,
        &format!("get http://{address}/ --timeout-ms 300"),
    )?;
    ensure!(
        replies(&output)?.first().is_some_and(|reply| !reply.ok),
        "{container} reaches {address}"
    );
    Ok(())
}

fn gwbridge_address(node: &Node) -> Result<String> {
    let format = "{{(index .IPAM.Config 0).Gateway}}";
    node.docker_ok(&["network", "inspect", "-f", format, "docker_gwbridge"])
}

fn servers(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    create_network(
        node,
        "-d overlay --attachable --internal --subnet 10.82.0.0/24 closed",
    )?;
    run(node, "caller", "--network apps")?;
    run(node, "inmate", "--network closed")?;
    // A host that came from Swarm has its own bridge, often with a subnet that its administrator chose.
    // The agent may restore the network between the two commands.
    until("another docker_gwbridge", DEFAULT_TIMEOUT, || {
        node.docker(&words("network rm docker_gwbridge"))?;
        let options =
            "--subnet 172.29.5.0/24 --gateway 172.29.5.1 -o com.docker.network.bridge.name=docker_gwbridge";
        create_network(node, &format!("{options} docker_gwbridge")).map(Some)
    })?;
    let pruned = docker(node, &format!("network prune -f --filter label={LABEL}"))?;
    ensure!(!pruned.contains("docker_gwbridge"), "{pruned}");
    sh(node, "echo 1 > /proc/sys/net/ipv4/conf/docker_gwbridge/rp_filter")?;
    let bridge = "172.29.5.1";
    let _bound = node.start_testbox(&["serve", "--port", "8211", "--address", bridge])?;
    let _unbound = node.start_testbox(&["serve", "--port", "8212"])?;
    let firewall = |verb: &str| {
        let rule = format!("iptables -w {verb} INPUT -p tcp --dport 8211:8212");
        sh(
            node,
            &format!("{rule} -j DROP; {rule} -i docker_gwbridge -s 172.29.5.0/24 -j ACCEPT"),
        )
    };
    firewall("-I")?;
    let mut alias = String::new();
    for command in [
        format!("get http://{GATEWAY}:8211/"),
        format!("get http://{bridge}:8211/"),
        format!("get http://{}:8212/", node.address()),
        format!("udp {GATEWAY}:8212"),
    ] {
        alias = served(|| request(node, "caller", &command))
            .context(command.clone())?
            .client;
        ensure!(alias.starts_with("172.29.5."), "{command}: {alias}");
    }
    firewall("-D")?;
    docker(node, &format!("exec caller ping -c 1 -W 30 -s 4000 {GATEWAY}"))?;
    for address in [GATEWAY, bridge] {
        let output = request(
            node,
            "caller",
            &format!("get http://{address}:2377/ --timeout-ms 30000"),
        )?;
        ensure!(output.stdout.contains("\"refused\""), "{output:?}");
    }
    expect_closed(node, "inmate", "10.82.0.1:8212")?;
    expect_closed(node, "inmate", &format!("{bridge}:8212"))?;
    // Only the host reaches a container at its alias.
    served(|| node.testbox(&["get", &format!("http://{alias}/")]))?;
    let tasks = fixture.create(
        "meshed",
        &words("-p 8213:80 --constraint node.hostname==node1"),
        "1/1",
    )?;
    expect_closed(node, &tasks[0].id, &alias)?;
    for address in [GATEWAY, bridge, &node.address().to_string()] {
        served(|| request(node, "caller", &format!("get http://{address}:8213/")))?;
    }
    fixture.remove(&["meshed"])
}

fn bridges(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    // A virtual machine behind a bridge that is not Docker's.
    let machine = run(node, "machine", "--network none")?;
    let pid = docker(node, &format!("inspect -f {{{{.State.Pid}}}} {machine}"))?;
    sh(
        node,
        &format!(
            "ip link add br-lan up type bridge; ip address add 10.85.0.1/24 dev br-lan
         ip link add tap-lan up master br-lan type veth peer name eth0 netns {pid}
         nsenter -t {pid} -n sh -ec 'ip address add 10.85.0.2/24 dev eth0; ip link set eth0 up'"
        ),
    )?;
    run(node, "caller", "--network apps")?;
    create_network(
        node,
        "--subnet 10.83.0.0/24 -o com.docker.network.bridge.name=custom0 named",
    )?;
    create_network(node, "--subnet 10.84.0.0/24 --internal private")?;
    run(node, "database", "-p 8214:80")?;
    docker(node, "network connect --ip 10.83.0.9 named database")?;
    docker(node, "network connect --ip 10.84.0.9 private database")?;
    let on_default = docker(
        node,
        "inspect -f {{.NetworkSettings.Networks.bridge.IPAddress}} database",
    )?;
    served(|| request(node, "caller", &format!("get http://{}:8214/", node.address())))?;
    served(|| request(node, "caller", "get http://10.85.0.2/"))?;
    sh(node, "ip link del br-lan")?;
    for address in [on_default.as_str(), "10.83.0.9", "10.84.0.9"] {
        expect_closed(node, "caller", address)?;
    }
    Ok(())
}
