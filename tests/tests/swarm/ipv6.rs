//! Tests DNS names and virtual IPs on dual-stack networks (`docker network create --ipv6`), and IPv6 clients
//! of published ports.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use skep_tests::flows::FlowStream;
use skep_tests::suite::{Test, gate, slow};
use skep_tests::swarm::{self, TaskContainer};
use skep_tests::{client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::Fixture;
use super::flows::wait_for_flow;
use super::networks::remove_ingress;

pub const TESTS: &[Test<Fixture>] = &[
    gate("a_network_has_both_families", a_network_has_both_families),
    slow("published_ports_respond_on_ipv6", published_ports_respond_on_ipv6),
];

/// Servers that listen on IPv6, too.
fn serve(fixture: &Fixture, name: &str, options: &[&str], replicas: usize) -> Result<Vec<TaskContainer>> {
    let create = ["service", "create", "--quiet", "--detach", "--name", name];
    let count = replicas.to_string();
    let count = ["--replicas", count.as_str()];
    let command = ["skep-test", "skep-testbox", "serve", "--address", "::"];
    fixture.docker(&[&create[..], &count, options, &command].concat())?;
    swarm::wait_for_replicas(
        fixture.node(1),
        name,
        &format!("{replicas}/{replicas}"),
        DEFAULT_TIMEOUT,
    )?;
    swarm::containers(&fixture.cluster, name)
}

/// Waits until `name` resolves to `count` IPv6 addresses in the container, and returns them.
fn resolve(fixture: &Fixture, from: &TaskContainer, name: &str, count: usize) -> Result<BTreeSet<String>> {
    let query = [
        "exec",
        &from.id,
        "skep-testbox",
        "resolve",
        name,
        "--type",
        "AAAA",
    ];
    let (found, _) = until(&format!("{count} addresses of {name}"), DEFAULT_TIMEOUT, || {
        let text = fixture.node(from.node).docker_ok(&query)?;
        let response: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
        let addresses = response["addresses"].as_array().into_iter().flatten();
        let found: BTreeSet<String> = addresses.filter_map(Value::as_str).map(str::to_string).collect();
        ensure!(found.len() == count, "{text}");
        Ok(Some(found))
    })?;
    Ok(found)
}

/// Sends requests from a container. Returns the host names and client addresses that the servers report.
fn fetch_server_infos(
    fixture: &Fixture,
    from: &TaskContainer,
    address: &str,
    count: usize,
) -> Result<BTreeSet<[String; 2]>> {
    let url = format!("http://[{address}]/");
    let count = count.to_string();
    let get = ["exec", &from.id, "skep-testbox", "get", &url, "--count", &count];
    let replies = client::replies(&fixture.node(from.node).docker(&get)?)?;
    let seen = replies
        .iter()
        .map(|reply| reply.server_info().map(|seen| [seen.hostname, seen.client]));
    seen.collect::<Result<_>>().with_context(|| url.clone())
}

fn a_network_has_both_families(fixture: &Fixture) -> Result<()> {
    let create = [
        "network",
        "create",
        "--driver",
        "overlay",
        "--attachable",
        "--ipv6",
    ];
    let subnets = ["--subnet", "10.71.0.0/24", "--subnet", "fd00:71::/64"];
    fixture.docker(&[&create[..], &subnets, &["both"]].concat())?;
    let shown: Value = serde_json::from_str(&fixture.docker(&["network", "inspect", "both"])?)?;
    ensure!(shown[0]["EnableIPv6"] == true, "{shown}");
    let gateways = json!([
        {"Subnet": "10.71.0.0/24", "Gateway": "10.71.0.1"},
        {"Subnet": "fd00:71::/64", "Gateway": "fd00:71::1"},
    ]);
    ensure!(shown[0]["IPAM"]["Config"] == gateways, "{shown}");

    let tasks = serve(fixture, "web", &["--network", "both"], 3)?;
    let vip = resolve(fixture, &tasks[0], "web", 1)?;
    let addresses = resolve(fixture, &tasks[0], "tasks.web", 3)?;
    let shown = fixture.docker(&[
        "service",
        "inspect",
        "--format",
        "{{json .Endpoint.VirtualIPs}}",
        "web",
    ])?;
    ensure!(
        vip.iter().all(|vip| shown.contains(&format!("{vip}/64"))),
        "{vip:?} {shown}"
    );
    for container in &tasks {
        resolve(fixture, container, "tasks.web", 3)?;
        let mut hosts = BTreeSet::new();
        for address in &addresses {
            let seen = fetch_server_infos(fixture, container, address, 2)?;
            ensure!(seen.len() == 1, "{seen:?}");
            hosts.extend(seen.into_iter().map(|[host, client]| {
                // A task that calls itself does so from its own address, as all others do.
                (host, addresses.contains(&client))
            }));
        }
        ensure!(hosts.len() == 3 && hosts.iter().all(|(_, own)| *own), "{hosts:?}");
        for vip in &vip {
            let seen = fetch_server_infos(fixture, container, vip, 60)?;
            let hosts: BTreeSet<&String> = seen.iter().map(|[host, _]| host).collect();
            ensure!(hosts.len() == 3, "the VIP leads to {hosts:?}");
        }
    }

    let follow = FlowStream::start(fixture.node(1), &["--service", "web"])?;
    // After some calls, the VIP leads to another task. A task's calls to itself do not leave its container.
    for address in &vip {
        let from = tasks[0].name.rsplit_once('.').context("no task's name")?.0;
        let to = [("/from/task", from), ("/to/service", "web"), ("/to/port", "80")];
        wait_for_flow(
            &follow,
            address,
            &[&to[..], &[("/network", "both")]].concat(),
            || fetch_server_infos(fixture, &tasks[0], address, 1).map(drop),
        )?;
    }
    drop(follow);

    // A user's container with an address of its choice.
    let run = [
        "run",
        "--rm",
        "--network",
        "both",
        "--ip6",
        "fd00:71::99",
        "skep-test",
    ];
    let get = ["skep-testbox", "get", "http://[fd00:71::2]/"];
    let replies = client::replies(&fixture.node(2).docker(&[&run[..], &get].concat())?)?;
    let seen = replies.first().context("no response")?.server_info()?;
    ensure!(seen.client == "fd00:71::99", "{seen:?}");
    fixture.remove(&["web"])?;
    fixture.docker(&["network", "rm", "both"])?;
    Ok(())
}

/// Client and nodes are on an IPv6 network; the ingress network is one of both families.
fn published_ports_respond_on_ipv6(fixture: &Fixture) -> Result<()> {
    let client = "2001:db8:50::100";
    let add = |address: &str| format!("ip address replace {address}/64 dev eth0 nodad");
    fixture.cluster.client.exec(&["sh", "-c", &add(client)])?.ok()?;
    let address = |number: usize| format!("2001:db8:50::{number}");
    for node in &fixture.cluster.nodes {
        node.exec(&["sh", "-c", &add(&address(node.number()))])?.ok()?;
    }
    remove_ingress(fixture, "ingress")?.ok()?;
    let create = ["network", "create", "--driver", "overlay", "--ingress", "--ipv6"];
    fixture.docker(&[&create[..], &["mine"]].concat())?;
    // The tasks' default route is another network's, which has no IPv6.
    fixture.docker(&["network", "create", "--driver", "overlay", "app"])?;
    let options = ["--network", "app", "--publish", "8072:80"];
    let tasks = serve(fixture, "web", &options, 2)?;
    for node in &fixture.cluster.nodes {
        let url = format!("http://[{}]:8072/", address(node.number()));
        until(&format!("both tasks by {url}"), DEFAULT_TIMEOUT, || {
            let replies = fixture.cluster.client.get(&url, 16)?;
            let seen = replies.iter().map(|reply| reply.server_info());
            let seen = seen.collect::<Result<Vec<_>>>()?;
            ensure!(seen.iter().all(|seen| seen.client == client), "{seen:?}");
            let hosts: BTreeSet<&String> = seen.iter().map(|seen| &seen.hostname).collect();
            ensure!(hosts.len() == 2, "{hosts:?}");
            Ok(Some(()))
        })?;
        // IPv4 still works.
        fixture
            .cluster
            .client
            .get(&format!("http://{}:8072/", node.address()), 1)?[0]
            .server_info()?;
    }
    let follow = FlowStream::start(fixture.node(1), &["--service", "web"])?;
    let url = format!("http://[{}]:8072/", address(3));
    let from_outside = [
        ("/from/address", client),
        ("/to/service", "web"),
        ("/to/port", "80"),
    ];
    wait_for_flow(&follow, &url, &from_outside, || {
        fixture.cluster.client.get(&url, 1).map(drop)
    })?;
    drop(follow);
    a_vpn_takes_the_default_route(fixture, &tasks[0])?;
    fixture.remove(&["web"])?;
    fixture.docker(&["network", "rm", "app"])?;
    remove_ingress(fixture, "mine")?.ok()?;
    let create = ["network", "create", "--driver", "overlay", "--ingress"];
    fixture.docker(&[&create[..], &["--subnet", "10.255.0.0/16", "ingress"]].concat())?;
    Ok(())
}

fn a_vpn_takes_the_default_route(fixture: &Fixture, task: &TaskContainer) -> Result<()> {
    let node = fixture.node(task.node);
    let pid = node
        .engine(&["inspect", "--format", "{{.State.Pid}}", &task.id])?
        .ok()?;
    let script = "sysctl -qw net.ipv6.conf.default.disable_ipv6=0
        ip link add vpn up type veth peer name vpn-peer; ip link set vpn-peer up
        ip -6 route add default dev vpn; ip -6 route get 2001:db8:99::1";
    let route = node
        .exec(&["nsenter", "--net", "--target", &pid, "sh", "-ec", script])?
        .ok()?;
    ensure!(route.contains("dev vpn"), "{route}");
    Ok(())
}
