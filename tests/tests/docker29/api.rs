//! Tests that the docker CLI 29 can parse Skep's responses, and that Skep passes on what clients negotiate
//! with the Engine.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use skep_tests::suite::{Test, gate};
use skep_tests::{Cluster, Node, client, http, swarm};

use super::DEFAULT_TIMEOUT;

pub const TESTS: &[Test<Cluster>] = &[
    gate(
        "the_cli_parses_every_kind_of_object",
        the_cli_parses_every_kind_of_object,
    ),
    gate(
        "a_host_name_as_name_server_is_refused",
        a_host_name_as_name_server_is_refused,
    ),
    gate("old_and_new_api_versions_pass", old_and_new_api_versions_pass),
    gate("ping_names_the_engines_builder", ping_names_the_engines_builder),
    gate("buildkit_upgrades_to_http2", buildkit_upgrades_to_http2),
    gate(
        "events_come_in_the_accepted_format",
        events_come_in_the_accepted_format,
    ),
];

/// The client's preface with an empty SETTINGS frame (RFC 9113, 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS_FRAME: u8 = 4;

fn connect(node: &Node) -> Result<UnixStream> {
    let stream = UnixStream::connect(node.docker_host().trim_start_matches("unix://"))?;
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT))?;
    Ok(stream)
}

fn the_cli_parses_every_kind_of_object(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let run = "run --detach --name plain --network app --publish 8081:80 skep-test";
    node.docker_ok(&Vec::from_iter(run.split(' ')))?;
    let tasks = swarm::containers(cluster, "web")?;
    let remote = tasks
        .iter()
        .find(|task| task.node == 2)
        .context("no task on the worker")?;
    let task_id = remote.name.rsplit('.').next().context("no task id")?;
    for (command, expected) in [
        ("info", "Swarm: active"),
        ("node ls", "node2"),
        ("node inspect --pretty node2", "192.168.50.2"),
        ("node ps node2", "web."),
        ("service ls", "8080->80"),
        ("service inspect --pretty web", "PublishedPort = 8080"),
        ("service ps web", "Running"),
        (&format!("inspect --type task {task_id}"), "NetworksAttachments"),
        ("network ls", "ingress"),
        ("network inspect --verbose app ingress", "EndpointIP"),
        ("network inspect bridge docker_gwbridge", "Gateway"),
        ("ps", "8081->80"),
        ("port plain", "8081"),
        (&format!("container inspect {}", remote.name), "IPAddress"),
    ] {
        let shown = node.docker_ok(&Vec::from_iter(command.split(' ')))?;
        ensure!(shown.contains(expected), "docker {command}: {shown}");
    }
    node.docker_ok(&["rm", "--force", "plain"]).map(drop)
}

/// The CLI 29 never sends such a name server, but older ones and other clients do.
fn a_host_name_as_name_server_is_refused(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let container = json!({"Image": "skep-test", "DNSConfig": {"Nameservers": ["pihole"]}});
    let spec = json!({"Name": "filtered", "TaskTemplate": {"ContainerSpec": container}});
    let response = http::request(node, "POST", "/services/create", Some(&spec))?;
    let message = response.message()?;
    ensure!(
        response.status == 400 && message.contains("\"pihole\""),
        "{response:?}"
    );
    ensure!(swarm::replicas(node, "web")? == "2/2");
    Ok(())
}

fn old_and_new_api_versions_pass(cluster: &Cluster) -> Result<()> {
    for version in ["1.24", "1.41", "1.54", "1.55"] {
        for path in ["containers/json", "images/json", "networks", "services"] {
            let list = http::get(cluster.node(1), &format!("/v{version}/{path}"))?;
            ensure!(list[0].is_object(), "{version} {path}: {list}");
        }
    }
    Ok(())
}

fn ping_names_the_engines_builder(cluster: &Cluster) -> Result<()> {
    let ping = http::request(cluster.node(2), "GET", "/_ping", None)?;
    ensure!(
        ping.header("Builder-Version") == "2" && ping.header("Swarm") == "active/worker",
        "{ping:?}"
    );
    Ok(())
}

/// Engine 28 has no gRPC with prior knowledge. `control/api/src/tests/protocols.rs` tests that with a stub.
fn buildkit_upgrades_to_http2(cluster: &Cluster) -> Result<()> {
    let upgrade = |path: &str| {
        let mut stream = connect(cluster.node(1))?;
        write!(
            stream,
            "POST {path} HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\
             X-Docker-Expose-Session-Uuid: test\r\nContent-Length: 0\r\n\r\n"
        )?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte)?;
            head.extend(byte);
        }
        ensure!(
            head.starts_with(b"HTTP/1.1 101"),
            "{}",
            String::from_utf8_lossy(&head)
        );
        Ok(stream)
    };
    let mut grpc = upgrade("/grpc")?;
    grpc.write_all(HTTP2_PREFACE)?;
    let mut frame_header = [0; 9];
    grpc.read_exact(&mut frame_header)?;
    ensure!(frame_header[3] == SETTINGS_FRAME, "{frame_header:?}");
    // In a session, the Engine is the gRPC client.
    let mut preface = [0; 24];
    upgrade("/session")?.read_exact(&mut preface)?;
    ensure!(HTTP2_PREFACE.starts_with(&preface), "{preface:?}");
    Ok(())
}

fn events_come_in_the_accepted_format(cluster: &Cluster) -> Result<()> {
    let node = cluster.node(1);
    let since = (client::unix_ms() / 1000).to_string();
    node.docker_ok(&["volume", "create", "of-the-engine"])?;
    node.docker_ok(&["network", "create", "--driver", "overlay", "of-the-swarm"])?;
    let until = (client::unix_ms() / 1000 + 2).to_string();
    let printed = node.docker_ok(&["events", "--since", &since, "--until", &until])?;
    let mut stream = connect(node)?;
    write!(
        stream,
        "GET /events?since={since}&until={until} HTTP/1.0\r\nAccept: application/json-seq\r\n\r\n"
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (head, records) = response.split_once("\r\n\r\n").context("no head")?;
    ensure!(head.contains("application/json-seq"), "{head}");
    ensure!(records.lines().all(|line| line.starts_with("\x1e{")), "{records}");
    for name in ["of-the-engine", "of-the-swarm"] {
        ensure!(
            printed.contains(name) && records.contains(name),
            "{printed}\n{records}"
        );
    }
    node.docker_ok(&["volume", "rm", "of-the-engine"])?;
    node.docker_ok(&["network", "rm", "of-the-swarm"]).map(drop)
}
