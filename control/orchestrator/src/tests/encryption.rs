//! Tests which nodes get which WireGuard keys, and what changes when the swarm encrypts all networks.

use std::collections::BTreeSet;

use skep_model::*;

use super::world::*;
use crate::assign::assign;
use crate::network::encryption::{ENCRYPTED_OPTION, LABEL, unencrypted_networks};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn key(node: &str) -> TunnelKey {
    TunnelKey {
        slot: 1,
        public_key: node.repeat(16).into_bytes(),
    }
}

/// Builds a swarm with three nodes and no tasks. Each node has a WireGuard key. The network `secret` is
/// encrypted, and `plain` is not.
fn swarm() -> World {
    let mut world = World::new();
    for id in NODES {
        let mut node = node(id);
        node.description.get_or_insert_default().tunnel_keys = vec![key(id)];
        world.apply(Change::CreateNode(CreateNode { node }));
    }
    make_network(&mut world, "secret", true);
    make_network(&mut world, "plain", false);
    world
}

fn make_network(world: &mut World, id: &str, encrypted: bool) {
    let mut spec = NetworkSpec {
        name: id.to_string(),
        ..Default::default()
    };
    if encrypted {
        spec.options
            .insert(ENCRYPTED_OPTION.to_string(), "false".to_string());
    }
    let id = id.to_string();
    let applied = world.apply(Change::CreateNetwork(CreateNetwork { id: id.into(), spec }));
    assert_eq!(applied.rejection, None);
}

/// Starts one task on each of the given nodes.
fn serve(world: &mut World, name: &str, network: &str, nodes: &[&str]) {
    for node in nodes {
        let mut spec = service_spec(&format!("{name}-{node}"), 1);
        spec.task.networks.push(NetworkAttachmentConfig {
            target: network.into(),
            ..Default::default()
        });
        let placement = spec.task.placement.get_or_insert_default();
        placement.constraints = vec![format!("node.hostname=={node}")];
        let id = spec.name.clone();
        world.apply(Change::CreateService(CreateService { id: id.into(), spec }));
    }
    world.settle();
}

fn encrypt(world: &mut World, value: Option<&str>) -> Applied {
    let mut spec = world.state.cluster.as_ref().unwrap().spec.clone();
    spec.labels = value
        .map(|v| (LABEL.to_string(), v.to_string()))
        .into_iter()
        .collect();
    world.apply(Change::UpdateCluster(UpdateCluster {
        spec: Some(spec),
        ..Default::default()
    }))
}

/// Returns the peers whose keys `node` receives, and checks those keys.
fn partners(world: &World, node: &str) -> Vec<String> {
    let items = assign(&world.state, &node.into(), &BTreeSet::new());
    let peers = items.peers.values().filter(|peer| !peer.tunnel_keys.is_empty());
    peers
        .map(|peer| {
            assert_eq!(peer.tunnel_keys, [key(&peer.node_id)]);
            peer.node_id.to_string()
        })
        .collect()
}

#[test]
fn keys_go_to_nodes_of_a_common_encrypted_network_only() {
    let mut world = swarm();
    serve(&mut world, "open", "plain", &NODES);
    for node in NODES {
        assert_eq!(partners(&world, node), [""; 0]);
    }
    serve(&mut world, "closed", "secret", &["n1", "n3"]);
    assert_eq!(partners(&world, "n1"), ["n3"]);
    assert_eq!(partners(&world, "n2"), [""; 0]);
    assert_eq!(partners(&world, "n3"), ["n1"]);
    world.apply(Change::CreateAttachment(CreateAttachment {
        id: "a1".into(),
        node_id: "n2".into(),
        network: "secret".into(),
        names: vec!["box".into()],
        ..Default::default()
    }));
    // The network `secret` is not attachable, so the attachment is refused and n2 gets no keys.
    assert_eq!(partners(&world, "n2"), [""; 0]);
}

#[test]
fn encrypt_always_covers_all_networks_while_set() {
    let mut world = swarm();
    serve(&mut world, "open", "plain", &["n1"]);
    let is_encrypted = |world: &World| {
        let items = assign(&world.state, &"n1".into(), &BTreeSet::new());
        let mut networks = items.networks.values();
        networks
            .find(|network| network.name == "plain")
            .expect("its network")
            .encrypted
    };
    let refused = encrypt(&mut world, Some("sometimes")).rejection.unwrap().message;
    assert_eq!(
        refused,
        "invalid label skep.network.encrypt=sometimes: expected true"
    );
    assert_eq!(partners(&world, "n1"), [""; 0]);
    assert_eq!(unencrypted_networks(&world.state), ["ingress", "plain"]);
    assert!(!is_encrypted(&world));

    assert_eq!(encrypt(&mut world, Some("true")).rejection, None);
    // Any node may receive packets of the routing mesh, so n1 gets the keys of all nodes.
    assert_eq!(partners(&world, "n1"), ["n2", "n3"]);
    assert_eq!(unencrypted_networks(&world.state), [""; 0]);
    assert!(is_encrypted(&world));

    encrypt(&mut world, None);
    assert_eq!(partners(&world, "n1"), [""; 0]);
    assert_eq!(unencrypted_networks(&world.state), ["ingress", "plain"]);
    assert!(!is_encrypted(&world));
}
