//! The checks that run on every topology.

use anyhow::{Context, Result, ensure};
use skep_tests::health::{Repair, check_fault_among_others};
use skep_tests::sniffer::Sniffer;
use skep_tests::{Node, Output, client};

use crate::direct_paths;
use crate::fixture::{Fixture, HOST_PORT, MESH_PORT, Topology, address, eventually, host, words};

/// The options of a batch of requests, which nearly always reaches both tasks.
const BATCH: &str = "--count 10 --interval-ms 1 --timeout-ms 2000";
const TRANSFER_BYTES: usize = 500_000;

pub fn run(topology: &'static Topology) -> Result<()> {
    let fixture = Fixture::build(topology)?;
    let _internet = fixture.cluster.client.start(&words("serve --address ::"))?;
    let checks = [
        overlays,
        egress,
        published_ports,
        hairpin,
        with_direct_paths,
        topology.extra,
        allow_list,
        dead_node,
    ];
    let result = checks.iter().try_for_each(|check| check(&fixture));
    result.with_context(|| fixture.cluster.summary())
}

/// Checks that all requests succeeded, that `tasks` different servers responded, and that these saw the
/// address `client`.
pub fn responses(output: &Output, tasks: usize, client: Option<&str>) -> Result<()> {
    let replies = client::replies(output)?;
    let servers = client::count_by_host(&replies)?;
    ensure!(servers.len() == tasks, "responses came from {servers:?}");
    for reply in replies {
        let seen = reply.server_info()?.client;
        ensure!(
            client.is_none_or(|client| client == seen),
            "the server saw {seen}"
        );
    }
    Ok(())
}

/// Returns a script that has a long line echoed by each of the two tasks, and fails if a byte is missing.
fn transfer(host: &str, port: u16) -> String {
    format!(
        r#"first=; for i in $(seq 40); do
            set -- $({{ echo ECHO; head -c {TRANSFER_BYTES} /dev/zero; echo; }} | timeout 30 busybox nc {host} {port} |
                {{ IFS=, read -r server rest; echo "$server"; wc -c; }})
            [ "$2" = $(({TRANSFER_BYTES} + 1)) ] || {{ echo "short transfer: $*"; exit 1; }}
            [ "${{first:=$1}}" = "$1" ] || exit 0
        done; echo "only one task responded"; exit 1"#
    )
}

pub fn overlays(fixture: &Fixture) -> Result<()> {
    let node = fixture.cluster.node(1);
    for network in ["secret", "plain"] {
        let get = format!("skep-testbox get http://{network}/ {BATCH}");
        let listener = Sniffer::start(&fixture.cluster)?;
        eventually(&get, || responses(&fixture.in_task(node, &get)?, 2, None))?;
        let is_readable = listener.stop()?.readable > 0;
        let expected = network == "plain" && !fixture.topology.is_encrypted;
        ensure!(
            is_readable == expected,
            "{network} is readable on the wire: {is_readable}"
        );
        fixture.in_task(node, &transfer(network, 80))?.ok()?;
    }
    Ok(())
}

pub fn egress(fixture: &Fixture) -> Result<()> {
    let get = format!("skep-testbox get http://{}/", fixture.topology.internet);
    let source = address(fixture.topology.egress, 1);
    eventually("egress", || {
        responses(&fixture.in_task(fixture.cluster.node(1), &get)?, 1, Some(&source))
    })
}

fn from_client(fixture: &Fixture, request: &str, tasks: usize, source: &str) -> Result<()> {
    eventually(&format!("{request} from {source}"), || {
        let output = fixture
            .cluster
            .client
            .testbox(&words(&format!("{request} {BATCH}")))?;
        responses(&output, tasks, Some(source))
    })
}

pub fn published_ports(fixture: &Fixture) -> Result<()> {
    for path in fixture.topology.paths {
        for node in &fixture.cluster.nodes {
            let host = host(path.nodes, node.number());
            from_client(
                fixture,
                &format!("get http://{host}:{MESH_PORT}/"),
                2,
                path.client,
            )?;
            from_client(fixture, &format!("udp {host}:{MESH_PORT}"), 2, path.client)?;
            from_client(
                fixture,
                &format!("get http://{host}:{HOST_PORT}/"),
                1,
                path.client,
            )?;
        }
        fixture.on_client(&transfer(&address(path.nodes, 2), MESH_PORT))?;
    }
    Ok(())
}

/// A node and its task dial the node's own addresses.
pub fn hairpin(fixture: &Fixture) -> Result<()> {
    for node in &fixture.cluster.nodes {
        let own = fixture
            .topology
            .paths
            .iter()
            .map(|path| host(path.nodes, node.number()));
        for host in own.chain(["127.0.0.1".to_string()]) {
            let get = format!("get http://{host}:{MESH_PORT}/ {BATCH}");
            eventually(&format!("{get} on {}", node.name()), || {
                responses(&node.testbox(&words(&get))?, 2, None)
            })?;
            if host == "127.0.0.1" {
                continue;
            }
            let get = format!("skep-testbox get 'http://{host}:{MESH_PORT}/' {BATCH}");
            eventually(&format!("{get} in the task on {}", node.name()), || {
                responses(&fixture.in_task(node, &get)?, 2, None)
            })?;
        }
    }
    Ok(())
}

/// Repeats the checks of traffic between nodes with direct paths on.
fn with_direct_paths(fixture: &Fixture) -> Result<()> {
    fixture.on_nodes(fixture.topology.before_direct_paths)?;
    fixture.cluster.node(1).skep(&words("net direct on"))?;
    let get = format!("skep-testbox get http://plain/ {BATCH}");
    eventually("a verdict on the direct path", || {
        responses(&fixture.in_task(fixture.cluster.node(1), &get)?, 2, None)?;
        // With an IPv6 underlay, no packet asks for a direct path.
        match fixture.topology.is_ipv6() {
            true => Ok(()),
            false => direct_paths::expect(fixture, "IPv4", fixture.topology.is_one_segment),
        }
    })?;
    [overlays, published_ports, hairpin]
        .iter()
        .try_for_each(|check| check(fixture))?;
    fixture.cluster.node(1).skep(&words("net direct off"))?;
    fixture.cluster.node(1).wait_until_all_applied()?;
    Ok(())
}

pub fn floating_ip(fixture: &Fixture) -> Result<()> {
    const ADDRESS: &str = "192.168.50.100";
    let manager = fixture.cluster.node(1);
    manager.skep(&["floating-ip", "add", &format!("{ADDRESS}/24")])?;
    from_client(
        fixture,
        &format!("get http://{ADDRESS}:{MESH_PORT}/"),
        2,
        fixture.topology.paths[0].client,
    )
}

pub fn skep_test_network(fixture: &Fixture) -> Result<()> {
    let command = format!("test network --egress {}:80", fixture.topology.internet);
    let output = fixture.cluster.node(1).skep(&words(&command))?;
    ensure!(
        output.contains("all tests passed") && output.contains("kept"),
        "{output}"
    );
    Ok(())
}

/// The first list has the node's own addresses, under which no client may appear.
fn allow_list(fixture: &Fixture) -> Result<()> {
    let paths = fixture.topology.paths;
    let allow = |list: Vec<String>| {
        fixture.docker(&format!(
            "service update --quiet --detach --label-add skep.ingress.allow={} web",
            list.join(",")
        ))
    };
    allow(paths.iter().map(|path| address(path.nodes, 1)).collect())?;
    fixture.cluster.node(1).wait_until_all_applied()?;
    for path in paths {
        for port in [MESH_PORT, HOST_PORT] {
            let get = format!("get http://{}:{port}/ --timeout-ms 300", host(path.nodes, 1));
            eventually(&format!("a timeout of {get}"), || {
                let replies = client::replies(&fixture.cluster.client.testbox(&words(&get))?)?;
                ensure!(replies[0].error == "timeout", "{replies:?}");
                Ok(())
            })?;
        }
    }
    allow(paths.iter().map(|path| path.client.to_string()).collect())?;
    first_node_serves(fixture, HOST_PORT, 1)?;
    first_node_serves(fixture, MESH_PORT, 2)
}

fn dead_node(fixture: &Fixture) -> Result<()> {
    fixture.cluster.node(2).kill_now()?;
    first_node_serves(fixture, MESH_PORT, 1)?;
    dead_worker_is_reported(fixture.cluster.node(1), fixture.cluster.node(2))
}

/// The advice removes the worker, so this check must be the last one on its swarm.
pub fn dead_worker_is_reported(manager: &Node, worker: &Node) -> Result<()> {
    // With the default period, the manager needs 15 s to mark the worker as down.
    manager.docker_ok(&words("swarm update --dispatcher-heartbeat 500ms"))?;
    let down = format!("node {} is down", worker.name());
    check_fault_among_others(manager, &down, Repair::LastResort)
}

fn first_node_serves(fixture: &Fixture, port: u16, tasks: usize) -> Result<()> {
    for path in fixture.topology.paths {
        from_client(
            fixture,
            &format!("get http://{}:{port}/", host(path.nodes, 1)),
            tasks,
            path.client,
        )?;
    }
    Ok(())
}
