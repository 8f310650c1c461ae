//! Compares two user-space WireGuard implementations, `skep tunnel` and wireguard-go. Both run between the same two network
//! namespaces, without an overlay network.

use anyhow::{Context, Result};
use skep_tests::network::node_address;
use skep_tests::{Cluster, Node};

use super::place::{PORT, Testbox, Way, serve};

/// The network namespace of the agent's tunnel devices.
const NAMESPACE: &str = "/run/skep/tunnel.net";
const OURS: &str = "skep-wg0";
const PEER: &str = "wg-go";
const PEER_PORT: u16 = 7999;
const PEER_ADDRESSES: &str = "10.94.0";

/// Returns the path through the devices that Skep's encrypted networks use.
pub fn ours(cluster: &Cluster, testbox: &Testbox) -> Result<Way> {
    let (address, _) = device(cluster.node(2), OURS)?;
    way(cluster, testbox, &address)
}

/// Returns the path through wireguard-go, with the same MTU.
pub fn peer(cluster: &Cluster, testbox: &Testbox) -> Result<Way> {
    let nodes = [cluster.node(1), cluster.node(2)];
    let keys: Vec<String> = nodes.iter().map(|node| start(node)).collect::<Result<_>>()?;
    for (node, (other, key)) in nodes.iter().zip([(2, &keys[1]), (1, &keys[0])]) {
        let (_, mtu) = device(node, OURS)?;
        know(node, other, key)?;
        let number = node.number();
        enter(
            node,
            &[
                "ip",
                "address",
                "add",
                &format!("{PEER_ADDRESSES}.{number}/24"),
                "dev",
                PEER,
            ],
        )?;
        enter(node, &["ip", "link", "set", PEER, "mtu", &mtu, "up"])?;
    }
    way(cluster, testbox, &format!("{PEER_ADDRESSES}.2"))
}

/// Creates the device in the agent's tunnel namespace, and returns its public key. As with the agent's devices, its socket stays in the node's namespace.
fn start(node: &Node) -> Result<String> {
    node.exec(&["wireguard-go", PEER])?.ok()?;
    // The daemon exits if its device moves while it starts. It responds to `wg show` only after its start.
    node.exec(&["wg", "show", PEER])?.ok()?;
    node.exec(&["ip", "link", "set", PEER, "netns", NAMESPACE])?
        .ok()?;
    let key = format!("wg genkey > /run/{PEER}.key && wg pubkey < /run/{PEER}.key");
    let key = node.exec(&["sh", "-c", &key])?.ok()?;
    Ok(key.trim().to_string())
}

fn know(node: &Node, other: usize, key: &str) -> Result<()> {
    let endpoint = format!("{}:{PEER_PORT}", node_address(other));
    let port = PEER_PORT.to_string();
    let allowed = format!("{PEER_ADDRESSES}.{other}/32");
    let private = format!("/run/{PEER}.key");
    let device = ["wg", "set", PEER, "listen-port", &port, "private-key", &private];
    let peer = ["peer", key, "allowed-ips", &allowed, "endpoint", &endpoint];
    node.exec(&[&device[..], &peer].concat())?.ok()?;
    Ok(())
}

/// Returns the path from the first node's tunnel namespace to an address in the second node's.
fn way(cluster: &Cluster, testbox: &Testbox, address: &str) -> Result<Way> {
    serve(&*cluster.node(2).space()?, Some(NAMESPACE), testbox, address)?;
    let first = cluster.node(1).space()?.init().pid;
    Ok(Way {
        netns: format!("/proc/{first}/root{NAMESPACE}"),
        testbox: testbox.clone(),
        to: format!("{address}:{PORT}"),
    })
}

fn enter(node: &Node, command: &[&str]) -> Result<String> {
    let nsenter = ["nsenter", &format!("--net={NAMESPACE}")];
    node.exec(&[&nsenter[..], command].concat())?.ok()
}

/// Returns a device's address and MTU.
fn device(node: &Node, name: &str) -> Result<(String, String)> {
    let told = enter(node, &["ip", "-4", "address", "show", "dev", name])?;
    let after = |word: &str| {
        let mut words = told.split_whitespace().skip_while(|found| *found != word);
        words
            .nth(1)
            .with_context(|| format!("{name} has no {word}: {told}"))
    };
    let (address, mtu) = (after("inet")?, after("mtu")?);
    let address = address.split('/').next().unwrap_or(address);
    Ok((address.to_string(), mtu.to_string()))
}
