//! Tests that traffic on an encrypted network cannot be read on the wire, even while keys are replaced or the
//! agent is killed, and that it survives a change of a node's address. Also prints the speed of the encrypted
//! network compared with a plain network.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_tests::sniffer::Sniffer;
use skep_tests::{Node, client, until};

use super::DEFAULT_TIMEOUT;
use super::fixture::{Fixture, inside, start};

/// Whether the node's tunnel is a device of the kernel's WireGuard, and whether the kernel has it at all.
fn is_in_kernel(node: &Node) -> Result<(bool, bool)> {
    let listed = "nsenter --net=/run/tunnel.net ip -oneline link show type wireguard";
    let listed = node.exec(&["sh", "-c", listed])?.ok()?;
    let probe = "ip link add trial type wireguard && ip link delete trial";
    let created = node.exec(&["sh", "-c", probe])?;
    Ok((listed.contains("skep-wg0"), created.success()))
}

/// The assignments that both nodes get for the network.
const ENCRYPTED_NETWORK: [&str; 3] = [
    "network closed 4100 10.0.3.0/24 10.0.3.1 encrypted",
    "endpoint sender closed - 10.0.3.10 1 -",
    "endpoint receiver closed - 10.0.3.20 2 -",
];
const URL: &str = "http://10.0.3.20/";

/// Options for containers that run `load`, which needs to set the congestion control.
const LOAD_OPTIONS: &[&str] = &["--cap-add", "NET_ADMIN"];
/// How often a stream through the tunnel is compared with a plain one.
const PAIRS: usize = 5;

const ATTACHMENT: &str = "attachment sender closed 10.0.3.10/24";

/// Both nodes as items, with the keys that they have now.
fn peers(fixture: &Fixture) -> Result<[String; 2]> {
    let peer = |number: usize, keys| {
        let address = fixture.cluster.node(number).address();
        format!("peer {number} {address} {keys}")
    };
    Ok([
        peer(1, fixture.request("keys")?),
        peer(2, fixture.request_other("keys")?),
    ])
}

/// Both nodes learn the keys that both have.
fn exchange_keys(fixture: &Fixture) -> Result<()> {
    peers(fixture)?
        .iter()
        .try_for_each(|peer| fixture.request_both(peer))
}

/// Node 1 gets a new key pair, and drops the old one once node 2 uses the new one.
fn replace_keys(fixture: &Fixture) -> Result<()> {
    let old = fixture.request("keys")?;
    let renewed = fixture.request("renew")?;
    ensure!(renewed == "renewed: true", "{renewed}");
    until("the new key alone", DEFAULT_TIMEOUT, || {
        exchange_keys(fixture)?;
        let now = fixture.request("keys")?;
        Ok((!now.contains(&old) && !now.contains(' ')).then_some(()))
    })?;
    exchange_keys(fixture)
}

/// Creates the encrypted network on both nodes.
fn create_network(fixture: &Fixture) -> Result<()> {
    exchange_keys(fixture)?;
    ENCRYPTED_NETWORK
        .iter()
        .try_for_each(|line| fixture.request_both(line))?;
    fixture.request(ATTACHMENT)?;
    fixture.request_other("attachment receiver closed 10.0.3.20/24")?;
    fixture.request("create-local closed")?;
    fixture.request_other("create-local closed").map(drop)
}

/// Waits until `sender` gets a response from `receiver`, and returns how long that took.
fn wait_for_response(fixture: &Fixture) -> Result<Duration> {
    let ((), took) = until("a response through the tunnel", DEFAULT_TIMEOUT, || {
        let replies = inside(fixture.node(), "sender", &format!("skep-testbox get {URL}"))?;
        client::replies(&replies)?[0].server_info().map(|_| Some(()))
    })?;
    Ok(took)
}

pub fn encrypted_network_follows_a_new_address(fixture: &Fixture) -> Result<()> {
    let (one, two) = (fixture.cluster.node(1), fixture.cluster.node(2));
    create_network(fixture)?;
    start(one, "closed", "10.0.3.10", "sender", &[])?;
    start(two, "closed", "10.0.3.20", "receiver", &[])?;
    wait_for_response(fixture)?;
    let move_to = |address: Ipv4Addr| {
        let [first, second] = peers(fixture)?;
        let first = first.replace(&one.address().to_string(), &address.to_string());
        let items = [&ENCRYPTED_NETWORK[..], &[ATTACHMENT, &first, &second]].concat();
        fixture.restart_at(address, &items)?;
        fixture.request_other(&first)?;
        // A tunnel that stayed on an address that still exists would pass the traffic, too.
        until("the tunnel has the new address", DEFAULT_TIMEOUT, || {
            let sockets = fixture.sh("ss -uln sport = :7947 or sport = :7948")?;
            let is_bound = sockets.contains(&format!("{address}:"));
            Ok((is_bound || is_in_kernel(one)?.1).then_some(()))
        })?;
        wait_for_response(fixture)
    };
    // The temporary address is the one that goes away, so the node keeps its routes.
    let temporary = Ipv4Addr::new(192, 168, 50, 61);
    fixture.sh(&format!("ip address add {temporary}/24 dev eth0"))?;
    let moved = move_to(temporary);
    fixture.sh(&format!("ip address del {temporary}/24 dev eth0"))?;
    move_to(one.address())?;
    moved?;
    remove_containers(fixture, "closed", ["sender", "receiver"])
}

pub fn encrypted_network_leaks_no_cleartext(fixture: &Fixture) -> Result<()> {
    let one = fixture.cluster.node(1);
    let two = fixture.cluster.node(2);
    create_network(fixture)?;
    let listener = Sniffer::start(&fixture.cluster)?;
    start(one, "closed", "10.0.3.10", "sender", LOAD_OPTIONS)?;
    start(two, "closed", "10.0.3.20", "receiver", LOAD_OPTIONS)?;
    let took = wait_for_response(fixture)?;
    let (in_kernel, has_kernel) = is_in_kernel(one)?;
    ensure!(
        in_kernel == has_kernel,
        "in the kernel: {in_kernel}, which can: {has_kernel}"
    );
    println!("    WireGuard in the kernel: {in_kernel}; the first response after {took:.1?}");
    let load = one.start_inside("sender", &["get", URL, "--count", "100", "--interval-ms", "250"])?;
    replace_keys(fixture)?;
    let [first, second] = peers(fixture)?;
    fixture.restart(&[&ENCRYPTED_NETWORK[..], &[ATTACHMENT, &first, &second]].concat())?;
    let replies = load.finish()?;
    for reply in &replies {
        reply
            .server_info()
            .with_context(|| format!("sent at {} ms", reply.at_ms))?;
    }
    let stats = listener.stop()?;
    ensure!(stats.readable == 0, "{stats:?}");
    println!(
        "    {} requests while keys were replaced and the network's process was killed",
        replies.len()
    );
    print_encryption_cost(fixture)?;
    remove_containers(fixture, "closed", ["sender", "receiver"])
}

/// Removes the container on each node, and its assignments.
fn remove_containers(fixture: &Fixture, network: &str, containers: [&str; 2]) -> Result<()> {
    for (node, name) in fixture.cluster.nodes.iter().zip(containers) {
        node.docker_ok(&["rm", "-f", name])?;
    }
    for name in containers {
        let line = format!("remove endpoint/{network}/{name}");
        fixture.request(&line)?;
        fixture.request_other(&line)?;
    }
    Ok(())
}

/// Streams through the tunnel and through the plain network in turn, and prints the speeds. The result is
/// meaningful with the kernel's WireGuard on real hardware (`cargo xtask vm --kvm`).
fn print_encryption_cost(fixture: &Fixture) -> Result<()> {
    let one = fixture.cluster.node(1);
    let two = fixture.cluster.node(2);
    let plain = [
        "endpoint p1 app - 10.0.1.10 1 -",
        "endpoint p2 app - 10.0.1.20 2 -",
    ];
    plain.iter().try_for_each(|line| fixture.request_both(line))?;
    fixture.request("create-local app")?;
    fixture.request_other("create-local app")?;
    start(one, "app", "10.0.1.10", "p1", LOAD_OPTIONS)?;
    start(two, "app", "10.0.1.20", "p2", LOAD_OPTIONS)?;
    for name in ["receiver", "p2"] {
        two.docker_ok(&["exec", "-d", name, "skep-testbox", "target"])?;
    }
    let stream = |from, to| until("a stream", DEFAULT_TIMEOUT, || stream(one, from, to).map(Some));
    let mut shares = Vec::new();
    for _ in 0..PAIRS {
        let ((closed, _), (open, _)) = (stream("sender", "10.0.3.20")?, stream("p1", "10.0.1.20")?);
        shares.push(closed / open);
    }
    shares.sort_by(f64::total_cmp);
    println!(
        "    an encrypted stream is {:.3} of a plain one ({:.3} to {:.3})",
        shares[PAIRS / 2],
        shares[0],
        shares[PAIRS - 1]
    );
    remove_containers(fixture, "app", ["p1", "p2"])
}

/// Bytes a second.
fn stream(node: &Node, from: &str, to: &str) -> Result<f64> {
    let line = format!("skep-testbox load {to}:9000 --kind stream --ms 300");
    let output = inside(node, from, &line)?.ok()?;
    let sample: Value = serde_json::from_str(&output).with_context(|| output.clone())?;
    let of = |name: &str| {
        sample[name]
            .as_f64()
            .with_context(|| format!("no {name} in {output}"))
    };
    let bytes = of("bytes")?;
    ensure!(bytes > 0.0, "nothing arrived: {output}");
    Ok(bytes / of("seconds")?)
}
