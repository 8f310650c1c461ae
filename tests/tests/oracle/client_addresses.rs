//! Compares the address that a task sees when an IPv6 client connects to its host port. Where Swarm shows the
//! client's address, Skep must show it too, or refuse the client.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::replies;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, Node, Output, health, swarm, until};

use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[
    slow(
        "ipv6_clients_keep_their_address_or_are_refused",
        keep_their_address_or_are_refused,
    ),
    slow(
        "ipv6_clients_use_the_proxy_where_swarm_does",
        use_the_proxy_where_swarm_does,
    ),
];

const TIMEOUT: Duration = Duration::from_secs(60);
const CLIENT: &str = "2001:db8:50::250";
const NODE: &str = "[2001:db8:50::1]";
/// The port of a task on a network without IPv6.
const IPV4_NETWORK: u16 = 8081;
const IPV6_NETWORK: u16 = 8082;
/// The port of a task that has an IPv6 address, but listens only for IPv4.
const IPV4_SERVER: u16 = 8083;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    Client,
    Proxy,
    Nothing,
}

fn keep_their_address_or_are_refused(_: &()) -> Result<()> {
    build_images()?;
    let side = |is_skep| {
        let cluster = start(is_skep, Engine::Newest, "--ipv6 --subnet fd00:18::/64")?;
        let node = cluster.node(1);
        let without_address = if is_skep { Seen::Nothing } else { Seen::Client };
        let check = || {
            expect(&cluster, IPV6_NETWORK, Seen::Client)?;
            expect(&cluster, IPV4_NETWORK, without_address)?;
            expect(&cluster, IPV4_SERVER, Seen::Nothing)
        };
        check()?;
        if is_skep {
            health::wait_for_fault(node, "host port 8081/tcp refuses IPv6 clients")?;
            other_clients_are_served(&cluster)?;
        }
        sh(node, "ip6tables -A INPUT -i eth0 -p tcp -j REJECT")?;
        if is_skep {
            // A starting agent reads the host's rules at once.
            node.restart_agent()?;
            health::wait_for_fault(node, "host port 8081/tcp refuses IPv6 clients")?;
        }
        check().context("with a filter for input")?;
        if is_skep {
            docker(node, "service update --detach --network-add six four")?;
            until("the advice helps", TIMEOUT, || {
                Ok((outside(&cluster, IPV4_NETWORK)? == Seen::Client).then_some(()))
            })?;
            health::wait_until_healthy(node)?;
        }
        Ok(())
    };
    concurrently(|| side(false), || side(true)).map(drop)
}

/// Checks the clients that resemble the refused ones.
fn other_clients_are_served(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let url = |host: &str, port: u16| format!("http://{host}:{port}/");
    sh(
        node,
        "ip6tables -t nat -A PREROUTING -p tcp --dport 9081 -j REDIRECT --to-ports 8081",
    )?;
    docker(node, "network create --ipv6 --subnet fd00:19::/64 local")?;
    let from_container = |network: &str| {
        // The last request counts, because a container may get its IPv6 default route just after its start.
        let get = format!(
            "run --rm --network {network} skep-test skep-testbox get {} --count 3 --interval-ms 1000",
            url(NODE, IPV4_NETWORK)
        );
        node.docker(&Vec::from_iter(get.split(' ')))
    };
    for (name, output) in [
        (
            "IPv4",
            cluster
                .client
                .testbox(&["get", &url("192.168.50.1", IPV4_NETWORK)])?,
        ),
        ("REDIRECT", cluster.client.testbox(&["get", &url(NODE, 9081)])?),
        (
            "the loopback",
            node.testbox(&["get", &url("[::1]", IPV4_NETWORK)])?,
        ),
        ("the node", node.testbox(&["get", &url(NODE, IPV4_NETWORK)])?),
        ("an overlay", from_container("six")?),
        ("a bridge", from_container("local")?),
    ] {
        ensure!(seen(&output)? != Seen::Nothing, "{name}: {output}");
    }
    Ok(())
}

fn use_the_proxy_where_swarm_does(_: &()) -> Result<()> {
    build_images()?;
    let side = |is_skep| {
        // The older Engine writes no IPv6 rules by default.
        for (engine, gwbridge) in [
            (Engine::Newest, "--ipv6=false"),
            (Engine::System, "--ipv6 --subnet fd00:18::/64"),
        ] {
            let cluster = start(is_skep, engine, gwbridge)?;
            expect(&cluster, IPV4_NETWORK, Seen::Proxy).context(engine.name())?;
            if is_skep {
                health::wait_until_healthy(cluster.node(1))?;
            }
        }
        Ok(())
    };
    concurrently(|| side(false), || side(true)).map(drop)
}

/// Starts a node whose `docker_gwbridge` has these options, with one task for each port.
fn start(is_skep: bool, engine: Engine, gwbridge: &str) -> Result<Cluster> {
    let builder = match is_skep {
        true => Cluster::builder("clientsb"),
        false => Cluster::builder("clientsa").without_agent(),
    };
    let cluster = builder.nodes(1).engine(engine).build()?;
    let node = cluster.node(1);
    let address = "ip address add dev eth0 nodad";
    cluster
        .client
        .exec(&["sh", "-ec", &format!("{address} {CLIENT}/64")])?
        .ok()?;
    sh(node, &format!("{address} 2001:db8:50::1/64"))?;
    let create = format!(
        "network create -o com.docker.network.bridge.name=docker_gwbridge {gwbridge} docker_gwbridge"
    );
    node.engine(&Vec::from_iter(create.split(' ')))?.ok()?;
    swarm::form(&cluster)?;
    docker(node, "network create --driver overlay four")?;
    let ipv6 = if is_skep { " --ipv6" } else { "" };
    docker(
        node,
        &format!("network create --driver overlay --attachable{ipv6} six"),
    )?;
    for (name, network, port, address) in [
        ("four", "four", IPV4_NETWORK, "::"),
        ("six", "six", IPV6_NETWORK, "::"),
        ("legacy", "six", IPV4_SERVER, "0.0.0.0"),
    ] {
        let options = [
            "--no-resolve-image",
            "--endpoint-mode=dnsrr",
            &format!("--network={network}"),
            &format!("--publish=mode=host,published={port},target=80"),
            &format!("--entrypoint=skep-testbox serve --address {address}"),
        ];
        swarm::create(&cluster, name, &options, "1/1")?;
        until("the server", TIMEOUT, || {
            let output = cluster
                .client
                .testbox(&["get", &format!("http://192.168.50.1:{port}/")])?;
            Ok((seen(&output)? != Seen::Nothing).then_some(()))
        })?;
    }
    Ok(cluster)
}

/// An open port may need a moment, but the task must never see a wrong address.
fn expect(cluster: &Cluster, port: u16, expected: Seen) -> Result<()> {
    let (seen, _) = until("the first response", TIMEOUT, || {
        let seen = outside(cluster, port)?;
        Ok((seen == expected || seen != Seen::Nothing).then_some(seen))
    })?;
    ensure!(seen == expected, "port {port} sees {seen:?}, not {expected:?}");
    Ok(())
}

fn outside(cluster: &Cluster, port: u16) -> Result<Seen> {
    seen(
        &cluster
            .client
            .testbox(&["get", &format!("http://{NODE}:{port}/")])?,
    )
}

fn seen(output: &Output) -> Result<Seen> {
    let reply = replies(output)?.pop().context("no request was made")?;
    Ok(match reply.ok {
        false => Seen::Nothing,
        true if reply.server_info()?.client == CLIENT => Seen::Client,
        true => Seen::Proxy,
    })
}

fn docker(node: &Node, line: &str) -> Result<()> {
    node.docker_ok(&Vec::from_iter(line.split(' '))).map(drop)
}

fn sh(node: &Node, script: &str) -> Result<()> {
    node.exec(&["sh", "-ec", script])?.ok().map(drop)
}
