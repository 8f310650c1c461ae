//! Tests what depends on a container's interface, which has a smaller MTU than in Swarm, and a fixed name.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::client::replies;
use skep_tests::suite::{Test, slow};
use skep_tests::{Cluster, Engine, swarm, until};

use super::{build_images, concurrently};

pub const TESTS: &[Test<()>] = &[
    slow("nested_containers_need_no_icmp", nested_containers_need_no_icmp),
    slow("interface_names_cause_a_warning", interface_names_cause_a_warning),
];

/// Gives the container `$NAME` a nested network namespace with an MTU of 1500, as Docker-in-Docker does.
const NEST: &str = "
    outer=$(docker --host unix:///run/skep/engine.sock inspect --format '{{.State.Pid}}' $NAME)
    inner=$(docker --host unix:///run/skep/engine.sock inspect --format '{{.State.Pid}}' nested-$NAME)
    ip link add inner netns $outer type veth peer name eth0 netns $inner
    nsenter --target $outer --net sh -ec 'ip address add 192.168.99.1/24 dev inner; ip link set inner up
        sysctl -w net.ipv4.ip_forward=1
        nft \"table ip nest { chain out { type nat hook postrouting priority 100; iifname inner masquerade; }; }\"'
    nsenter --target $inner --net sh -ec 'ip address add 192.168.99.2/24 dev eth0; ip link set eth0 up
        ip route add default via 192.168.99.1'";
const DROP_ICMP: &str =
    "table ip deaf { chain input { type filter hook input priority 0; ip protocol icmp drop; }; }";

fn nested_containers_need_no_icmp(_: &()) -> Result<()> {
    build_images()?;
    let side = |is_skep| {
        let cluster = start(is_skep)?;
        let (node, client) = (cluster.node(1), &cluster.client);
        let docker = |line: String| node.docker_ok(&Vec::from_iter(line.split(' ')));
        client.exec(&["nft", DROP_ICMP])?.ok()?;
        let _server = client.start(&["serve", "--port", "8099"])?;
        // The server responds with the request, which takes several segments.
        let url = format!("http://{}:8099/{}/request", client.address(), "a".repeat(8000));
        until("the server", Duration::from_secs(60), || {
            Ok(replies(&node.testbox(&["get", &url])?)?
                .pop()
                .filter(|reply| reply.ok))
        })?;
        for (name, mtu) in [("usual", 1500), ("narrow", 1300)] {
            docker(format!(
                "network create --driver overlay --attachable -o com.docker.network.driver.mtu={mtu} {name}"
            ))?;
            docker(format!("run --detach --name {name} --network {name} skep-test"))?;
            docker(format!(
                "run --detach --name nested-{name} --network none skep-test"
            ))?;
            node.exec(&["sh", "-ec", &format!("NAME={name}{NEST}")])?.ok()?;
            let output = node.docker(&["exec", &format!("nested-{name}"), "skep-testbox", "get", &url])?;
            let reply = replies(&output)?.pop().context("no request was made")?;
            ensure!(reply.ok && reply.body.len() > 8000, "{name}: {}", reply.error);
        }
        Ok(())
    };
    concurrently(|| side(false), || side(true)).map(drop)
}

fn interface_names_cause_a_warning(_: &()) -> Result<()> {
    build_images()?;
    let cluster = start(true)?;
    let warns = |line: &str| -> Result<bool> {
        let line = line.replace("NAMED", "driver-opt=com.docker.network.endpoint.ifname=lan");
        let output = cluster.node(1).docker(&Vec::from_iter(line.split(' ')))?;
        output.ok()?;
        Ok(output
            .stderr
            .contains("ifname has no effect on the overlay network app"))
    };
    for (line, expected) in [
        ("network create --driver overlay --attachable app", false),
        (
            "service create --detach --name plain --network app skep-test",
            false,
        ),
        (
            "service create --detach --name named --network name=app,NAMED skep-test",
            true,
        ),
        ("service update --detach --label-add a=b named", true),
        ("create --network app skep-test", false),
        ("create --network name=app,NAMED skep-test", true),
        ("create --network name=bridge,NAMED skep-test", false),
    ] {
        ensure!(warns(line)? == expected, "{line}");
    }
    Ok(())
}

fn start(is_skep: bool) -> Result<Cluster> {
    let builder = match is_skep {
        true => Cluster::builder("ifacesb"),
        false => Cluster::builder("ifacesa").without_agent(),
    };
    let cluster = builder.nodes(1).engine(Engine::Newest).build()?;
    swarm::form(&cluster)?;
    Ok(cluster)
}
