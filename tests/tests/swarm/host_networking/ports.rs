//! Tests the ports that containers on overlays publish on their own node: `docker run -p` and `mode=host`.

use anyhow::{Context, Result, ensure};
use skep_tests::client::replies;
use skep_tests::{Node, network, swarm, until};

use super::{GATEWAY, create_network, docker, gwbridge_address, request, run, served, sh, words};
use crate::DEFAULT_TIMEOUT;
use crate::fixture::Fixture;

const ON_FIRST_NODE: &str = "--network apps --constraint node.hostname==node1";

fn expect_refusal(node: &Node, options: &str, reason: &str) -> Result<()> {
    let error = node
        .docker(&words(&format!("run --rm {options} busybox true")))?
        .refused()?;
    ensure!(error.contains(reason), "{options}: {error}");
    Ok(())
}

/// The host port of a container's port, according to `docker port`.
fn host_port(node: &Node, container: &str, port: &str) -> Result<u16> {
    let shown = docker(node, &format!("port {container} {port}"))?;
    Ok(shown.rsplit_once(':').context("no mapping")?.1.parse()?)
}

fn expect_reachable(fixture: &Fixture, port: u16) -> Result<()> {
    let client = &fixture.cluster.client;
    let seen = served(|| client.testbox(&["get", &format!("http://{}:{port}/", fixture.node(1).address())]))?;
    ensure!(seen.client == client.address().to_string(), "{seen:?}");
    Ok(())
}

pub fn have_one_owner(fixture: &Fixture) -> Result<()> {
    const IN_USE: &str = "address already in use";
    let node = fixture.node(1);
    let _daemon = node.start_testbox(&["serve", "--port", "8221"])?;
    served(|| node.testbox(&["udp", "127.0.0.1:8221"]))?;
    run(node, "bridged", "-p 8222:80")?;
    run(node, "owner", "--network apps -p 8223:80 -p 53:80/udp")?;
    expect_refusal(node, "--network apps -p 8221:80/udp", IN_USE)?;
    let service = format!("{ON_FIRST_NODE} --restart-condition none -p mode=host,published=8221,target=80");
    docker(
        node,
        &format!("service create -d --no-resolve-image --name taker {service} skep-test"),
    )?;
    expect_refusal(node, "--network apps -p 8222:80", IN_USE)?;
    expect_refusal(node, "--network apps -p 8223:80", "port is already allocated")?;
    until("the task's error", DEFAULT_TIMEOUT, || {
        Ok(docker(node, "service ps --no-trunc taker")?
            .contains(IN_USE)
            .then_some(()))
    })?;
    fixture.remove(&["taker"])?;
    node.restart_agent()?;
    swarm::wait_for_nodes(node, fixture.cluster.nodes.len(), DEFAULT_TIMEOUT)?;
    expect_refusal(node, "-p 0.0.0.0:8223:80", IN_USE)?;
    docker(node, "rm -f owner")?;
    run(node, "heir", "--network apps -p 8223:80")?;
    expect_reachable(fixture, 8223)
}

pub fn are_chosen_and_shown(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    run(
        node,
        "first",
        "--network apps -p 80 -p 8230:81 -p 127.0.0.1:8235:82",
    )?;
    run(
        node,
        "second",
        "--network apps --expose 80 -P -p 8230-8232:81 -p 127.0.0.2:8235:82",
    )?;
    run(node, "bridged", "")?;
    let port = host_port(node, "first", "80")?;
    expect_reachable(fixture, port)?;
    expect_reachable(fixture, host_port(node, "second", "80")?)?;
    ensure!(host_port(node, "second", "81")? == 8231);
    let listed = docker(node, "ps --filter name=^first$ --format {{.Ports}}")?;
    for mapping in [
        &format!("0.0.0.0:{port}->80/tcp"),
        "[::]:8230->81/tcp",
        "127.0.0.1:8235->82/tcp",
    ] {
        ensure!(listed.contains(mapping), "{listed}");
    }
    let found = docker(node, "ps --filter publish=8231 --format {{.Names}}")?;
    ensure!(found == "second", "{found}");
    let own = node.address().to_string();
    let bridge = gwbridge_address(node)?;
    for (caller, address) in [("first", own.as_str()), ("second", GATEWAY)] {
        let seen = served(|| request(node, caller, &format!("get http://{address}:{port}/")))?;
        ensure!(seen.client == bridge, "{caller}: {seen:?}");
    }
    served(|| request(node, "bridged", &format!("get http://{own}:{port}/"))).context("from a bridge")?;
    // Docker moves the ports to the network whose name sorts first.
    create_network(node, "-d overlay --attachable ahead")?;
    docker(node, "rm -f first")?;
    let port = host_port(node, "second", "80")?;
    for verb in ["connect", "disconnect"] {
        docker(node, &format!("network {verb} ahead second"))?;
        ensure!(host_port(node, "second", "80")? == port, "{verb}");
        expect_reachable(fixture, port)?;
    }
    Ok(())
}

pub fn serve_allowed_ipv6_clients(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let client = &fixture.cluster.client;
    let configure = |verb: &str, flags: &str| {
        let lines =
            |host: u8| [86, 87].map(|net| format!("address {verb} fd00:{net}::{host}/64 dev eth0 {flags}"));
        network::configure(&*node.space()?, &lines(1))?;
        network::configure(client.space(), &lines(2))
    };
    configure("replace", "nodad")?;
    let ports = "-p mode=host,target=80 -p mode=host,target=80,published=8240,protocol=udp";
    let options = format!("{ON_FIRST_NODE} {ports} --label skep.ingress.allow=fd00:86::/64");
    let tasks = fixture.create("limited", &words(&options), "1/1")?;
    let port = host_port(node, &tasks[0].id, "80/tcp")?;
    let listed = docker(node, "service ps --format {{.Ports}} limited")?;
    ensure!(listed.contains(&format!(":{port}->80/tcp")), "{listed}");
    let commands = |host: &str| [format!("get http://{host}:{port}/"), format!("udp {host}:8240")];
    for command in commands("[fd00:86::1]") {
        served(|| client.testbox(&words(&command)))?;
    }
    for command in [commands("[fd00:87::1]"), commands(&node.address().to_string())].concat() {
        let output = client.testbox(&words(&format!("{command} --timeout-ms 300")))?;
        ensure!(!replies(&output)?[0].ok, "{command}");
    }
    configure("del", "")?;
    fixture.remove(&["limited"])
}

pub fn check_redirected_clients(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let client = &fixture.cluster.client;
    let rule = "PREROUTING -p tcp --dport 8244 -j REDIRECT --to-port 8245";
    sh(node, &format!("iptables -w -t nat -I {rule}"))?;
    let url = format!("http://{}:8244/", node.address());
    let create = |name: &str, allowed: &str| {
        let port = "-p mode=host,published=8245,target=80";
        fixture.create(
            name,
            &words(&format!(
                "{ON_FIRST_NODE} {port} --label skep.ingress.allow={allowed}"
            )),
            "1/1",
        )
    };
    create("admitting", &client.address().to_string())?;
    served(|| client.testbox(&["get", &url]))?;
    fixture.remove(&["admitting"])?;
    create("refusing", "192.0.2.1")?;
    served(|| node.testbox(&["get", "http://127.0.0.1:8245/"]))?;
    let output = client.testbox(&["get", &url, "--timeout-ms", "1000"])?;
    sh(node, &format!("iptables -w -t nat -D {rule}"))?;
    ensure!(!replies(&output)?[0].ok, "{output}");
    fixture.remove(&["refusing"])
}

/// A task sends first from the target port of a port in the routing mesh. So does its successor.
pub fn are_the_source_of_udp(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let client = &fixture.cluster.client;
    let _server = client.start(&["serve", "--port", "8261"])?;
    let peer = format!("{}:8261", client.address());
    let options = format!("{ON_FIRST_NODE} -p 8260:5060/udp");
    for name in ["caller", "successor"] {
        let tasks = fixture.create(name, &words(&options), "1/1")?;
        let send = format!("exec {} skep-testbox udp {peer} --source-port 5060", tasks[0].id);
        let seen = served(|| node.docker(&words(&send)))?;
        ensure!(
            seen.client == node.address().to_string() && seen.client_port == 8260,
            "{name}: {seen:?}"
        );
        fixture.remove(&[name])?;
    }
    Ok(())
}

pub fn stay_on_the_bridge(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let expect_gateway = |container: &str, gateway: &str, port: u16| {
        let routes = docker(node, &format!("exec {container} ip route"))?;
        ensure!(
            routes.contains(&format!("default via {gateway} ")),
            "{container}: {routes}"
        );
        ensure!(host_port(node, container, "80")? == port);
        expect_reachable(fixture, port)
    };
    create_network(node, "--subnet 10.83.0.0/24 project")?;
    run(node, "later", "--network project -p 8250:80")?;
    docker(node, "network connect apps later")?;
    expect_gateway("later", "10.83.0.1", 8250)?;
    docker(node, "restart -t 0 later")?;
    expect_gateway("later", "10.83.0.1", 8250)?;
    docker(node, "network disconnect project later")?;
    expect_gateway("later", &gwbridge_address(node)?, 8250)?;
    run(node, "both", "--network apps --network project -p 8251:80")?;
    expect_gateway("both", "10.83.0.1", 8251)
}
