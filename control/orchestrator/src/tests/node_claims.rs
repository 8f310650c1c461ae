//! Tests that a node cannot take what belongs to another node, and that hosts can still change.

use std::collections::BTreeSet;

use skep_model::*;

use super::world::*;
use crate::conditions::{Evidence, evaluate, issues};

/// The workers `n1` and `n2` have the addresses 192.0.2.1 and 192.0.2.2.
fn swarm() -> World {
    let mut world = World::new();
    for (id, address) in [("n1", "192.0.2.1"), ("n2", "192.0.2.2")] {
        join(&mut world, id, address);
    }
    world
}

fn join(world: &mut World, id: &str, address: &str) {
    let node = Node {
        address: address.into(),
        ..node(id)
    };
    assert_eq!(
        world.apply(Change::CreateNode(CreateNode { node })).rejection,
        None
    );
    world.set_state(id, NodeState::Ready);
}

fn report(world: &mut World, id: &str, report: ReportNode) {
    let report = ReportNode {
        id: id.into(),
        ..report
    };
    assert_eq!(world.apply(Change::ReportNode(report)).rejection, None);
}

fn claim_address(world: &mut World, id: &str, address: &str) {
    let claim = ReportNode {
        data_path_address: Some(address.into()),
        ..Default::default()
    };
    report(world, id, claim);
}

fn describe(world: &mut World, id: &str, change: impl FnOnce(&mut NodeDescription)) {
    let mut description = node(id).description.unwrap();
    change(&mut description);
    let claim = ReportNode {
        description: Some(description),
        ..Default::default()
    };
    report(world, id, claim);
}

/// Returns one field of `n1` and `n2`, as other nodes see it.
fn seen(world: &World, field: impl Fn(&PeerAssignment) -> String) -> [String; 2] {
    let items = world.items("m1", &BTreeSet::new());
    ["n1", "n2"].map(|id| field(&items.peers[id]))
}

fn addresses(world: &World) -> [String; 2] {
    seen(world, |peer| peer.underlay.clone())
}

fn hostnames(world: &World) -> [String; 2] {
    seen(world, |peer| peer.hostname.clone())
}

/// Returns the objects of the findings with this id.
fn reported(world: &World, id: &str) -> Vec<String> {
    let all = issues(&evaluate(&world.state, &Evidence::default())).into_iter();
    let found = all.filter(|issue| issue.finding.id.as_str() == id);
    found.map(|issue| issue.object).collect()
}

#[test]
fn the_older_claim_keeps_an_address() {
    for (owned, claimed) in [
        ("192.0.2.2", "192.0.2.2"),
        ("192.0.2.2", "::ffff:192.0.2.2"),
        ("2001:db8::a", "2001:DB8:0::A"),
    ] {
        let mut world = swarm();
        claim_address(&mut world, "n2", owned);
        claim_address(&mut world, "n1", claimed);
        assert_eq!(addresses(&world), ["", owned]);
        assert_eq!(reported(&world, "node-claim"), ["n1"]);
        claim_address(&mut world, "n1", "192.0.2.1");
        assert_eq!(addresses(&world), ["192.0.2.1", owned]);
        assert!(reported(&world, "node-claim").is_empty());
    }
}

#[test]
fn a_node_that_is_down_gives_up_its_address_until_it_returns() {
    let mut world = swarm();
    claim_address(&mut world, "n1", "192.0.2.2");
    world.set_state("n2", NodeState::Down);
    assert_eq!(addresses(&world), ["192.0.2.2", ""]);
    assert!(reported(&world, "node-claim").is_empty());
    world.set_state("n2", NodeState::Ready);
    assert_eq!(addresses(&world), ["", "192.0.2.2"]);
}

#[test]
fn nodes_swap_addresses() {
    let mut world = swarm();
    claim_address(&mut world, "n1", "192.0.2.2");
    claim_address(&mut world, "n2", "192.0.2.1");
    assert_eq!(addresses(&world), ["192.0.2.2", "192.0.2.1"]);
}

#[test]
fn a_manager_takes_an_address_from_a_worker() {
    let mut world = swarm();
    claim_address(&mut world, "m1", "192.0.2.1");
    assert_eq!(addresses(&world), ["", "192.0.2.2"]);
}

#[test]
fn a_local_address_may_repeat_but_not_be_a_data_path_address() {
    let mut world = swarm();
    for id in ["n1", "n2"] {
        describe(&mut world, id, |d| d.local_address = "172.31.0.5".into());
    }
    assert_eq!(addresses(&world), ["192.0.2.1", "192.0.2.2"]);
    describe(&mut world, "n1", |d| d.local_address = "192.0.2.2".into());
    assert_eq!(addresses(&world), ["", "192.0.2.2"]);
    assert_eq!(
        world.items("n2", &BTreeSet::new()).peers["n1"].local_address,
        None
    );
}

#[test]
fn a_floating_ip_is_refused_while_it_exists() {
    let mut world = swarm();
    world.apply(Change::CreateFloatingIp(CreateFloatingIp {
        id: "a".into(),
        spec: FloatingIpSpec {
            address: "192.0.2.100/24".into(),
            ..Default::default()
        },
    }));
    claim_address(&mut world, "n1", "192.0.2.100");
    assert_eq!(addresses(&world), ["", "192.0.2.2"]);
    world.apply(Change::RemoveFloatingIp(RemoveFloatingIp { id: "a".into() }));
    assert_eq!(addresses(&world), ["192.0.2.100", "192.0.2.2"]);
}

#[test]
fn a_worker_gets_another_host_name_only_when_it_is_free() {
    let mut world = swarm();
    for name in ["", "N2"] {
        describe(&mut world, "n1", |d| d.hostname = name.into());
    }
    // An agent that restarts knows no name yet, which must not withdraw the claim.
    describe(&mut world, "n1", |d| d.is_partial = true);
    assert_eq!(hostnames(&world), ["", "n2"]);
    assert_eq!(reported(&world, "node-claim"), ["n1"]);
    describe(&mut world, "n2", |d| d.hostname = "n1".into());
    assert_eq!(hostnames(&world), ["N2", "n1"]);
    assert!(reported(&world, "node-claim").is_empty());
}

#[test]
fn a_host_may_join_with_a_duplicate_name() {
    let mut world = swarm();
    let node = Node {
        id: "n3".into(),
        ..node("n1")
    };
    world.apply(Change::CreateNode(CreateNode { node }));
    world.set_state("n3", NodeState::Ready);
    describe(&mut world, "n3", |d| d.hostname = "n1".into());
    assert_eq!(world.items("m1", &BTreeSet::new()).peers["n3"].hostname, "n1");
    assert!(reported(&world, "node-claim").is_empty());
}

#[test]
fn copied_and_surplus_wireguard_keys_are_left_out() {
    let key = |byte: u8| TunnelKey {
        slot: u32::from(byte % 2),
        public_key: vec![byte; 32],
    };
    let mut world = swarm();
    describe(&mut world, "n2", |d| d.tunnel_keys = vec![key(2)]);
    describe(&mut world, "n1", |d| d.tunnel_keys = vec![key(1), key(2), key(3)]);
    describe(&mut world, "n2", |d| d.tunnel_keys = vec![key(2), key(5)]);
    let stored = |id: &str| world.state.nodes[id].description.clone().unwrap().tunnel_keys;
    assert_eq!([stored("n1"), stored("n2")], [vec![key(1)], vec![key(2), key(5)]]);
    assert_eq!(reported(&world, "node-claim"), ["n1"]);
}

#[test]
fn a_report_without_wireguard_keys_keeps_the_stored_ones() {
    let keys = vec![TunnelKey {
        slot: 0,
        public_key: vec![1; 32],
    }];
    let mut world = swarm();
    describe(&mut world, "n1", |d| d.tunnel_keys.clone_from(&keys));
    describe(&mut world, "n1", |d| d.tunnel_keys.clear());
    let description = world.state.nodes["n1"].description.clone();
    assert_eq!(description.unwrap().tunnel_keys, keys);
}

#[test]
fn a_container_with_the_name_of_a_service_is_reported() {
    let mut world = swarm();
    let spec = NetworkSpec {
        name: "app".into(),
        driver: "overlay".into(),
        attachable: true,
        ..Default::default()
    };
    let mut changes = vec![Change::CreateNetwork(CreateNetwork {
        id: "app".into(),
        spec,
    })];
    let mut spec = service_spec("web", 0);
    spec.task.networks.push(Default::default());
    spec.task.networks[0].target = "app".into();
    changes.push(Change::CreateService(CreateService {
        id: "web".into(),
        spec,
    }));
    for (id, name) in [("a1", "Web"), ("a2", "box"), ("a3", "tasks.web.app")] {
        changes.push(Change::CreateAttachment(CreateAttachment {
            id: id.into(),
            node_id: "n1".into(),
            network: "app".into(),
            names: vec![name.into()],
            ..Default::default()
        }));
    }
    for change in changes {
        assert_eq!(world.apply(change).rejection, None);
    }
    assert_eq!(reported(&world, "container-name"), ["a1", "a3"]);
}

/// After a reboot, the agent connects long before a slow Docker Engine responds.
#[test]
fn a_partial_description_replaces_only_the_facts_of_the_agent() {
    let mut world = swarm();
    describe(&mut world, "n1", |description| description.mtu = 1450);
    describe(&mut world, "n1", |description| {
        *description = NodeDescription {
            is_partial: true,
            ..NodeDescription::default()
        };
    });
    assert_eq!(world.state.nodes["n1"].description, node("n1").description);
}
