//! Tests the labels `skep.ingress.mode` (mesh, local, dsr) and `skep.ingress.floating-ip`, and ports in host
//! mode. Also checks the errors for invalid values.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use skep_tests::suite::{Test, gate, slow};
use skep_tests::{Node, SessionKind, client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{ADDRESS, Fixture};

pub const TESTS: &[Test<Fixture>] = &[
    gate("bad_labels_are_refused", bad_labels_are_refused),
    slow(
        "two_addresses_publish_the_same_port_independently",
        two_addresses_publish_the_same_port_independently,
    ),
    slow(
        "local_port_is_served_only_by_its_node",
        local_port_is_served_only_by_its_node,
    ),
    slow(
        "a_direct_reply_does_not_pass_the_entry_node",
        a_direct_reply_does_not_pass_the_entry_node,
    ),
    gate(
        "host_port_preserves_client_address",
        host_port_preserves_client_address,
    ),
];

const FIRST: &str = "192.168.50.110";
const SECOND: &str = "192.168.50.111";

fn add(fixture: &Fixture, address: &str) -> Result<()> {
    let manager = fixture.leader()?;
    manager.skep(&["floating-ip", "add", &format!("{address}/24")])?;
    until("an active node", DEFAULT_TIMEOUT, || {
        fixture.active_node(manager, address).map(Some)
    })?;
    Ok(())
}

fn remove(fixture: &Fixture, address: &str) -> Result<()> {
    fixture.leader()?.skep(&["floating-ip", "rm", address]).map(drop)
}

fn bad_labels_are_refused(fixture: &Fixture) -> Result<()> {
    let node = fixture.leader()?;
    for (label, words) in [
        ("skep.ingress.mode=fast", "expected mesh, dsr or local"),
        ("skep.ingress.floating-ip=192.168.50.199", "skep floating-ip add"),
        ("skep.ingress.floating-ip=fast", "skep.ingress.floating-ip=fast"),
        ("skep.ingress.allow=10.0.0.0/8,lan", "'lan' is not a network"),
    ] {
        let create = [
            "service", "create", "-d", "--name", "bad", "-p", "8099:80", "--label",
        ];
        let error = node
            .docker(&[&create[..], &[label, "skep-test"]].concat())?
            .refused()?;
        ensure!(error.contains(words), "{label}: {error}");
        // An update is checked as well, and changes nothing.
        let error = node
            .docker(&["service", "update", "-d", "--label-add", label, "web"])?
            .refused()?;
        ensure!(error.contains(words), "{label}: {error}");
    }
    let names = node.docker_ok(&["service", "ls", "--format", "{{.Name}}"])?;
    ensure!(!names.contains("bad"), "{names}");
    Ok(())
}

fn hosts(fixture: &Fixture, url: &str) -> Result<BTreeSet<String>> {
    let replies = fixture.cluster.client.get(url, 40)?;
    Ok(client::count_by_host(&replies)?.into_keys().collect())
}

fn two_addresses_publish_the_same_port_independently(fixture: &Fixture) -> Result<()> {
    let mut all = BTreeSet::new();
    for (address, name) in [(FIRST, "first"), (SECOND, "second")] {
        add(fixture, address)?;
        let label = format!("skep.ingress.floating-ip={address}");
        let tasks = fixture.create(name, 2, 8086, &["--label", &label])?;
        fixture.wait_for_response(address, 8086)?;
        let expected: BTreeSet<String> = tasks.iter().map(|task| task.hostname().to_string()).collect();
        let seen = hosts(fixture, &format!("http://{address}:8086/"))?;
        ensure!(seen == expected, "{address}: {seen:?}, not {expected:?}");
        all.extend(seen);
    }
    ensure!(all.len() == 4, "{all:?}");
    // The port is neither on the shared floating IP nor on a node's own address, and the shared port is not
    // on the dedicated address.
    let own = fixture.node(1).address().to_string();
    for url in [
        format!("http://{ADDRESS}:8086/"),
        format!("http://{own}:8086/"),
        format!("http://{FIRST}:8080/"),
    ] {
        let reply = &fixture.cluster.client.get(&url, 1)?[0];
        ensure!(reply.error == "refused", "{url}: {reply:?}");
    }
    let error = fixture
        .leader()?
        .skep_output(&["floating-ip", "rm", FIRST])?
        .refused()?;
    ensure!(error.contains("first"), "{error}");
    fixture.remove(&["first", "second"])?;
    remove(fixture, FIRST)?;
    remove(fixture, SECOND)
}

fn local_port_is_served_only_by_its_node(fixture: &Fixture) -> Result<()> {
    add(fixture, FIRST)?;
    let label = format!("skep.ingress.floating-ip={FIRST}");
    let options = [
        "--label",
        "skep.ingress.mode=local",
        "--label",
        &label,
        "--constraint",
        "node.hostname==node4",
    ];
    let tasks = fixture.create("near", 2, 8087, &options)?;
    let (_, took) = until("an active node that has a task", DEFAULT_TIMEOUT, || {
        let active = fixture.active_node(fixture.node(1), FIRST)?;
        Ok((active.number() == 4).then_some(()))
    })?;
    println!("    held by the node of the tasks after {took:.1?}");
    fixture.wait_for_response(FIRST, 8087)?;
    let expected: BTreeSet<String> = tasks.iter().map(|task| task.hostname().to_string()).collect();
    let seen = hosts(fixture, &format!("http://{FIRST}:8087/"))?;
    ensure!(seen == expected, "{seen:?}, not {expected:?}");
    fixture.remove(&["near"])?;
    remove(fixture, FIRST)?;
    // Without a dedicated address, each node serves its own tasks.
    let options = [
        "--label",
        "skep.ingress.mode=local",
        "--constraint",
        "node.hostname!=node1",
    ];
    let tasks = fixture.create("near", 4, 8087, &options)?;
    for node in &fixture.cluster.nodes {
        let url = format!("http://{}:8087/", node.address());
        if node.number() == 1 {
            let reply = &fixture.cluster.client.get(&url, 1)?[0];
            ensure!(reply.error == "refused", "{reply:?}");
            continue;
        }
        let own = tasks.iter().filter(|task| task.node == node.number());
        let own: BTreeSet<String> = own.map(|task| task.hostname().to_string()).collect();
        let seen = hosts(fixture, &url)?;
        ensure!(seen == own, "{}: {seen:?}, not {own:?}", node.name());
    }
    fixture.remove(&["near"])
}

fn sent(node: &Node) -> Result<u64> {
    let text = node
        .exec(&["cat", "/sys/class/net/eth0/statistics/tx_bytes"])?
        .ok()?;
    text.parse().with_context(|| text.clone())
}

/// Bytes that the entry node sent while a client downloaded, and bytes that the client got.
fn download(fixture: &Fixture, entry: &Node, port: u16) -> Result<(u64, u64)> {
    let target = format!("{}:{port}", entry.address());
    let before = sent(entry)?;
    let length = Duration::from_secs(3);
    let interval = Duration::ZERO;
    let sessions = fixture
        .cluster
        .client
        .start_sessions(&target, SessionKind::Stream, 20, length, interval)?
        .finish()?;
    let after = sent(entry)?;
    for session in &sessions {
        ensure!(session.ok, "{session:?}");
    }
    Ok((after - before, sessions.iter().map(|session| session.bytes).sum()))
}

fn a_direct_reply_does_not_pass_the_entry_node(fixture: &Fixture) -> Result<()> {
    let placement = ["--constraint", "node.hostname==node4"];
    fixture.create("through", 1, 8088, &placement)?;
    let direct = [&["--label", "skep.ingress.mode=dsr"], &placement[..]].concat();
    fixture.create("direct", 1, 8089, &direct)?;
    let entry = fixture.node(2);
    for port in [8088, 8089] {
        fixture.wait_for_response(&entry.address().to_string(), port)?;
        let url = format!("http://{}:{port}/", entry.address());
        let seen = fixture.cluster.client.get(&url, 1)?[0].server_info()?;
        ensure!(
            seen.client == fixture.cluster.client.address().to_string(),
            "{seen:?}"
        );
    }
    let (sent, got) = download(fixture, entry, 8088)?;
    println!("    mesh: the client got {got} bytes, the entry node sent {sent}");
    ensure!(sent > got / 2);
    // Replies pass the entry node until the nodes have tested the network. No session may fail meanwhile.
    let (result, _) = until("direct replies", DEFAULT_TIMEOUT, || {
        Ok(match download(fixture, entry, 8089) {
            Ok((sent, got)) if sent >= got / 2 => None,
            result => Some(result),
        })
    })?;
    let (sent, got) = result?;
    println!("    dsr: the client got {got} bytes, the entry node sent {sent}");
    fixture.remove(&["through", "direct"])
}

fn host_port_preserves_client_address(fixture: &Fixture) -> Result<()> {
    let manager = fixture.leader()?;
    manager.docker_ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "hosted",
        "--detach",
        "--constraint",
        "node.hostname==node3",
        "--publish",
        "mode=host,published=8090,target=80",
        "skep-test",
    ])?;
    fixture.wait_for_tasks("hosted", 1)?;
    let own = fixture.node(3).address().to_string();
    fixture.wait_for_response(&own, 8090)?;
    let seen = fixture.cluster.client.get(&format!("http://{own}:8090/"), 1)?[0].server_info()?;
    ensure!(
        seen.client == fixture.cluster.client.address().to_string(),
        "{seen:?}"
    );
    fixture.remove(&["hosted"])
}
