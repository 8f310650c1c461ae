//! Tests encryption of networks and published ports. Packets must use only the encrypted tunnel, and nothing
//! may be sent if the tunnel or the key is missing. Unencrypted packets must be dropped.

use std::io::ErrorKind;
use std::net::IpAddr;

use skep_ebpf_loader::*;

use crate::lab::Lab;
use crate::workloads::*;

/// A client on node 0, a server on node 1, on an encrypted network.
fn application() -> Lab {
    let mut lab = Lab::tunnelled(2);
    lab.network(APP, "10.0.1.0/24", false);
    lab.tables.networks[0].encrypted = true;
    lab.container(0, &[(APP, app(10))]);
    lab.container(1, &[(APP, app(11))]);
    lab.sync();
    serve(&lab.containers[1].space, 80, "task");
    lab
}

/// Asserts that a connection gets neither a response nor a reset.
fn assert_unreachable(lab: &Lab) {
    let error = fetch(&lab.containers[0].space, app(11), 80).expect_err("no way");
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
}

fn assert_reachable(lab: &Lab) {
    let output = fetch(&lab.containers[0].space, app(11), 80).expect("through the tunnel");
    assert_eq!(output, "task 10.0.1.10");
}

#[test]
fn encrypted_network_uses_only_the_tunnel() {
    let mut lab = application();
    assert_reachable(&lab);
    lab.cut_tunnel(1, true);
    assert_unreachable(&lab);
    lab.cut_tunnel(1, false);
    assert_reachable(&lab);
    // Without the peer's key, the node has no tunnel destination.
    let tunnel = std::mem::take(&mut lab.tables.nodes[1].tunnel);
    lab.sync_one(0);
    assert_unreachable(&lab);
    assert!(lab.nodes[0].drops(DropReason::NoTunnel) > 0);
    lab.tables.nodes[1].tunnel = tunnel;
    lab.sync_one(0);
    assert_reachable(&lab);
}

#[test]
fn cleartext_and_encrypted_networks_reject_each_others_packets() {
    let mut lab = application();
    for sender_encrypts in [false, true] {
        lab.tables.networks[0].encrypted = sender_encrypts;
        lab.sync_one(0);
        lab.tables.networks[0].encrypted = !sender_encrypts;
        lab.sync_one(1);
        let before = lab.nodes[1].drops(DropReason::EncryptionMismatch);
        assert_unreachable(&lab);
        assert!(lab.nodes[1].drops(DropReason::EncryptionMismatch) > before);
    }
}

#[test]
fn published_ports_take_the_tunnel_where_the_mesh_is_encrypted() {
    let mut lab = Lab::tunnelled(2);
    lab.network(INGRESS, "10.255.0.0/24", true);
    lab.tables.networks[0].encrypted = true;
    lab.tables.mesh_encrypted = true;
    lab.container(1, &[(INGRESS, ingress(10))]);
    lab.tables.published.push(PublishedEntry {
        protocol: Protocol::Tcp,
        published_port: 8080,
        target_port: 80,
        seed: 7,
        rows_log2: 4,
        algorithm: backend_rows::ALGORITHM,
        ingress_vni: INGRESS,
        flags: PublishedFlags::empty(),
        floating_ip: None,
        allowed: [].into(),
        tasks: [PublishedTask {
            task_hash: 1,
            address: IpAddr::V4(ingress(10)),
            node: 2,
            draining: false,
        }]
        .into(),
    });
    lab.sync();
    serve(&lab.containers[0].space, 80, "task");
    let entry = lab.nodes[0].address;
    let output = fetch(&lab.client, entry, 8080).expect("through the tunnel and back");
    assert_eq!(output, "task 192.0.2.100");
    lab.cut_tunnel(0, true);
    let error = fetch(&lab.client, entry, 8080).expect_err("no way");
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
}
