//! Compares the WireGuard devices of Skep's encrypted networks with wireguard-go. Skep's devices are the
//! kernel's, or else those of `skep tunnel`. Both run between the same two network namespaces, without an
//! overlay network.

use anyhow::{Context, Result, ensure};
use skep_tests::network::node_address;
use skep_tests::{Cluster, Node};

use super::runner::{NetworkPath, PORT, Testbox, serve};

/// The network namespace of the agent's tunnel devices.
const NAMESPACE: &str = "/run/skep/tunnel.net";
const SKEP_DEVICE: &str = "skep-wg0";
const GO_DEVICE: &str = "wg-go";
const GO_PORT: u16 = 7999;
const GO_PREFIX: &str = "10.94.0";

/// Returns the path through the devices that Skep's encrypted networks use. Fails if they are not of the
/// expected kind, because the report would name the wrong one.
pub fn skep_path(cluster: &Cluster, testbox: &Testbox, is_in_kernel: bool) -> Result<NetworkPath> {
    let kind = if is_in_kernel { "wireguard" } else { "tun" };
    let devices = exec_in_tunnel_netns(cluster.node(2), &["ip", "link", "show", "type", kind])?;
    ensure!(
        devices.contains(SKEP_DEVICE),
        "{SKEP_DEVICE} is not a {kind} device"
    );
    let (address, _) = address_and_mtu(cluster.node(2), SKEP_DEVICE)?;
    path_to(cluster, testbox, &address)
}

/// Returns the path through wireguard-go, with the same MTU.
pub fn wireguard_go_path(cluster: &Cluster, testbox: &Testbox) -> Result<NetworkPath> {
    let nodes = [cluster.node(1), cluster.node(2)];
    let keys: Vec<String> = nodes.iter().map(|node| start(node)).collect::<Result<_>>()?;
    for (node, (other, key)) in nodes.iter().zip([(2, &keys[1]), (1, &keys[0])]) {
        let (_, mtu) = address_and_mtu(node, SKEP_DEVICE)?;
        add_peer(node, other, key)?;
        let number = node.number();
        exec_in_tunnel_netns(
            node,
            &[
                "ip",
                "address",
                "add",
                &format!("{GO_PREFIX}.{number}/24"),
                "dev",
                GO_DEVICE,
            ],
        )?;
        exec_in_tunnel_netns(node, &["ip", "link", "set", GO_DEVICE, "mtu", &mtu, "up"])?;
    }
    path_to(cluster, testbox, &format!("{GO_PREFIX}.2"))
}

/// Creates the device in the agent's tunnel namespace, and returns its public key. As with the agent's
/// devices, its socket stays in the node's namespace.
fn start(node: &Node) -> Result<String> {
    node.exec(&["wireguard-go", GO_DEVICE])?.ok()?;
    // The daemon exits if its device moves while it starts. It responds to `wg show` only after its start.
    node.exec(&["wg", "show", GO_DEVICE])?.ok()?;
    node.exec(&["ip", "link", "set", GO_DEVICE, "netns", NAMESPACE])?
        .ok()?;
    let key = format!("wg genkey > /run/{GO_DEVICE}.key && wg pubkey < /run/{GO_DEVICE}.key");
    let key = node.exec(&["sh", "-c", &key])?.ok()?;
    Ok(key.trim().to_string())
}

fn add_peer(node: &Node, other: usize, key: &str) -> Result<()> {
    let endpoint = format!("{}:{GO_PORT}", node_address(other));
    let port = GO_PORT.to_string();
    let allowed = format!("{GO_PREFIX}.{other}/32");
    let private = format!("/run/{GO_DEVICE}.key");
    let device = [
        "wg",
        "set",
        GO_DEVICE,
        "listen-port",
        &port,
        "private-key",
        &private,
    ];
    let peer = ["peer", key, "allowed-ips", &allowed, "endpoint", &endpoint];
    node.exec(&[&device[..], &peer].concat())?.ok()?;
    Ok(())
}

/// Returns the path from the first node's tunnel namespace to an address in the second node's.
fn path_to(cluster: &Cluster, testbox: &Testbox, address: &str) -> Result<NetworkPath> {
    serve(&*cluster.node(2).space()?, Some(NAMESPACE), testbox, address)?;
    let first = cluster.node(1).space()?.init().pid;
    Ok(NetworkPath {
        netns: format!("/proc/{first}/root{NAMESPACE}"),
        testbox: testbox.clone(),
        destination: format!("{address}:{PORT}"),
        server_netns: None,
    })
}

fn exec_in_tunnel_netns(node: &Node, command: &[&str]) -> Result<String> {
    let nsenter = ["nsenter", &format!("--net={NAMESPACE}")];
    node.exec(&[&nsenter[..], command].concat())?.ok()
}

/// Returns a device's address and MTU.
fn address_and_mtu(node: &Node, name: &str) -> Result<(String, String)> {
    let output = exec_in_tunnel_netns(node, &["ip", "-4", "address", "show", "dev", name])?;
    let after = |word: &str| {
        let mut words = output.split_whitespace().skip_while(|found| *found != word);
        words
            .nth(1)
            .with_context(|| format!("{name} has no {word}: {output}"))
    };
    let address = after("inet")?;
    let mtu = after("mtu")?;
    let address = address.split('/').next().unwrap_or(address);
    Ok((address.to_string(), mtu.to_string()))
}
