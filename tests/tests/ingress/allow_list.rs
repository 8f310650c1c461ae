//! Tests how the label `skep.ingress.allow` and the swarm's default (`skep ingress allow`) restrict access to
//! published ports. Clients connect from two outside addresses, from one node's VPN, and from the nodes
//! themselves. `tricks.py` sends unusual packets.

use anyhow::{Result, ensure};
use skep_tests::suite::{Test, gate};
use skep_tests::{client, network, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture};

pub const TESTS: &[Test<Fixture>] = &[gate("only_allowed_clients_connect", only_allowed_clients_connect)];

const PORT: u16 = 8092;
const HOST_PORT: u16 = 8093;
/// Another address of the client.
pub const OTHER: &str = "192.168.50.249";
pub const BROADCAST: &str = "192.168.50.255";
/// The IPv6 addresses of the client (the first of them is allowed), and of the third node.
pub const V6: [&str; 3] = ["fd00:50::a", "fd00:50::b", "fd00:50::3"];
/// The two ends of a link between the client and the first node, without a default route.
const VPN: [&str; 2] = ["10.99.0.1", "10.99.0.2"];

/// Connects to `to` from `source`. Returns the client address that the task sees, or the name of the error.
fn connect_from(fixture: &Fixture, source: &str, to: &str, port: u16) -> Result<String> {
    let route = [format!("route replace {to}/32 dev eth0 src {source}")];
    network::configure(fixture.cluster.client.space(), &route)?;
    connect_outcome(fixture, to, port)
}

fn connect_outcome(fixture: &Fixture, to: &str, port: u16) -> Result<String> {
    let url = format!("http://{to}:{port}/");
    let get = ["get", &url, "--timeout-ms", "700"];
    let reply = &client::replies(&fixture.cluster.client.testbox(&get)?)?[0];
    match reply.error.as_str() {
        "" => Ok(reply.server_info()?.client),
        error => Ok(error.to_string()),
    }
}

/// Waits until each source gets its expected result at `to`.
pub fn expect(fixture: &Fixture, to: &str, port: u16, wanted: [(&str, &str); 2]) -> Result<()> {
    until(&format!("{wanted:?} at {to}:{port}"), DEFAULT_TIMEOUT, || {
        for (source, wanted) in wanted {
            let outcome = connect_from(fixture, source, to, port)?;
            ensure!(outcome == wanted, "{source} gets {outcome:?}");
        }
        Ok(Some(()))
    })?;
    Ok(())
}

fn only_allowed_clients_connect(fixture: &Fixture) -> Result<()> {
    let space = fixture.cluster.client.space();
    let own = fixture.cluster.client.address().to_string();
    network::configure(space, &[format!("address replace {OTHER}/24 dev eth0")])?;
    let manager = fixture.leader()?;
    let label = format!("skep.ingress.allow=10.0.0.0/8,{own}");
    fixture.create("fenced", 2, PORT, &["--label", &label])?;
    let nodes = fixture
        .cluster
        .nodes
        .iter()
        .map(|node| node.address().to_string());
    let targets: Vec<String> = nodes.chain([ADDRESS.to_string()]).collect();
    for to in &targets {
        expect(fixture, to, PORT, [(&own, &own), (OTHER, "timeout")])?;
    }
    let drops = fixture.node(1).skep(&["net", "drops"])?;
    ensure!(drops.contains("not_allowed"), "{drops}");
    let addresses = |source| vec![source, targets[0].as_str(), BROADCAST];
    crafted_packets_do_not_bypass(
        fixture,
        PORT,
        [own.as_str(), OTHER].map(addresses),
        "fragments plain tags",
    )?;
    swarm_internal_clients_are_allowed(fixture)?;
    // The default applies only to services without the label.
    manager.skep(&["ingress", "allow", "set", OTHER])?;
    let first = &targets[0];
    expect(
        fixture,
        first,
        super::fixture::PORT,
        [(&own, "timeout"), (OTHER, OTHER)],
    )?;
    expect(fixture, first, PORT, [(&own, &own), (OTHER, "timeout")])?;
    let update = ["service", "update", "--quiet", "--detach"];
    let set = |change: &[&str]| manager.docker_ok(&[&update[..], change, &["fenced"]].concat());
    set(&["--label-rm", "skep.ingress.allow"])?;
    expect(fixture, first, PORT, [(&own, "timeout"), (OTHER, OTHER)])?;
    vpn_does_not_bypass(fixture)?;
    set(&["--label-add", "skep.ingress.allow=all"])?;
    expect(fixture, first, PORT, [(&own, &own), (OTHER, OTHER)])?;
    let shown = manager.skep(&["ingress", "allow", "ls"])?;
    ensure!(shown.contains("fenced") && shown.contains(OTHER), "{shown}");
    host_ports_are_restricted(fixture, &own)?;
    manager.skep(&["ingress", "allow", "set", "all"])?;
    expect(
        fixture,
        first,
        super::fixture::PORT,
        [(&own, &own), (OTHER, OTHER)],
    )?;
    // Routes are removed first, because the kernel removes an address's routes together with the address.
    let routes = targets.iter().map(|to| format!("route del {to}/32 dev eth0"));
    network::configure(space, &routes.collect::<Vec<_>>())?;
    network::configure(space, &[format!("address del {OTHER}/24 dev eth0")])?;
    fixture.remove(&["fenced"])
}

/// `addresses` has the arguments of `tricks.py` for an allowed and for a blocked client. `ways` lists the
/// tricks that reach the port.
pub fn crafted_packets_do_not_bypass(
    fixture: &Fixture,
    port: u16,
    addresses: [Vec<&str>; 2],
    ways: &str,
) -> Result<()> {
    let port = port.to_string();
    let reached = |addresses: &[&str]| {
        let script = ["python3", "-c", include_str!("tricks.py"), &port];
        fixture
            .cluster
            .client
            .exec(&[&script[..], addresses].concat())?
            .ok()
    };
    until("responses to the client that is allowed", DEFAULT_TIMEOUT, || {
        let reached = reached(&addresses[0])?;
        ensure!(reached.trim() == ways, "{reached}");
        Ok(Some(()))
    })?;
    let reached = reached(&addresses[1])?;
    ensure!(reached.trim().is_empty(), "port {port} is reached by: {reached}");
    Ok(())
}

/// Checks a node's own processes, and a container that connects to another node.
fn swarm_internal_clients_are_allowed(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1);
    let other = fixture.node(2).address();
    for to in [
        "127.0.0.1".to_string(),
        node.address().to_string(),
        other.to_string(),
    ] {
        let url = format!("http://{to}:{PORT}/");
        client::replies(&node.testbox(&["get", &url])?)?[0].server_info()?;
        let run = ["run", "--rm", "skep-test", "skep-testbox", "get", &url];
        if to != "127.0.0.1" {
            client::replies(&node.docker(&run)?)?[0].server_info()?;
        }
    }
    Ok(())
}

fn vpn_does_not_bypass(fixture: &Fixture) -> Result<()> {
    let node = fixture.node(1).space()?;
    let client = fixture.cluster.client.space();
    let cable = format!("link add vpn0 type veth peer name vpn0 netns {}", node.init().pid);
    network::configure(client, &[cable])?;
    for (space, address) in [(client, VPN[0]), (&*node, VPN[1])] {
        let lines = [
            format!("address add {address}/24 dev vpn0"),
            "link set vpn0 up".to_string(),
        ];
        network::configure(space, &lines)?;
    }
    let limit = |networks: &str| fixture.leader()?.skep(&["ingress", "allow", "set", networks]);
    for (networks, wanted) in [(VPN[0], true), (OTHER, false)] {
        limit(networks)?;
        until(&format!("{wanted} by the VPN"), DEFAULT_TIMEOUT, || {
            let outcome = connect_outcome(fixture, VPN[1], PORT)?;
            ensure!((outcome != "timeout") == wanted, "{outcome}");
            Ok(Some(()))
        })?;
    }
    network::configure(client, &["link del vpn0".to_string()])
}

fn host_ports_are_restricted(fixture: &Fixture, own: &str) -> Result<()> {
    let port = format!("mode=host,published={HOST_PORT},target=80");
    let udp = format!("{port},protocol=udp");
    let label = format!("skep.ingress.allow={own},{}", V6[0]);
    let create = ["service", "create", "--quiet", "--detach", "--name", "hosted"];
    let options = [
        "--constraint",
        "node.hostname==node3",
        "--publish",
        &port,
        "--publish",
        &udp,
        "--label",
        &label,
    ];
    fixture
        .leader()?
        .docker_ok(&[&create[..], &options, &["skep-test"]].concat())?;
    fixture.wait_for_tasks("hosted", 1)?;
    let to = fixture.node(3).address().to_string();
    expect(fixture, &to, HOST_PORT, [(own, own), (OTHER, "timeout")])?;
    let node = fixture.node(3).space()?;
    let client = fixture.cluster.client.space();
    let change = |verb: &str, flags: &str| {
        let mut spaces = [client, client, &*node].into_iter().zip(V6);
        spaces.try_for_each(|(space, address)| {
            network::configure(space, &[format!("address {verb} {address}/64 dev eth0 {flags}")])
        })
    };
    change("replace", "nodad")?;
    let addresses =
        [(own, V6[0]), (OTHER, V6[1])].map(|(v4, v6)| vec![v4, to.as_str(), BROADCAST, v6, V6[2]]);
    let ways = "broadcast fragments ipv6 ipv6-fragments ipv6-multicast ipv6-options plain tags";
    crafted_packets_do_not_bypass(fixture, HOST_PORT, addresses, ways)?;
    change("del", "")?;
    fixture.remove(&["hosted"])
}
