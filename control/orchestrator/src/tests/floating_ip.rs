//! Property tests for the ranking of the nodes that may hold a floating IP.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::Index;
use skep_model::*;

use super::world::*;

/// Builds a swarm with a drained manager (m1), `nodes` workers and `addresses` floating IPs. Any worker may
/// hold any address.
fn swarm(nodes: usize, addresses: usize) -> World {
    let mut world = World::new();
    for n in 0..nodes {
        world.apply(Change::CreateNode(CreateNode {
            node: node(&format!("n{n:02}")),
        }));
    }
    for n in 0..addresses {
        add(&mut world, n);
    }
    world.plan();
    world
}

fn add(world: &mut World, n: usize) {
    let applied = world.apply(Change::CreateFloatingIp(CreateFloatingIp {
        id: format!("a{n:02}").into(),
        spec: FloatingIpSpec {
            address: format!("192.168.50.{}/24", 100 + n),
            ..Default::default()
        },
    }));
    assert_eq!(applied.rejection, None);
}

fn set_state(world: &mut World, id: &str, state: NodeState) {
    world.apply(Change::ReportNode(ReportNode {
        id: id.into(),
        state: Some(state.into()),
        ..Default::default()
    }));
}

fn name(world: &World, index: u32) -> String {
    let node = world.state.nodes.values().find(|n| n.index == index);
    node.map(|n| n.id.clone())
        .expect("an owner that is not a node")
        .into()
}

fn preferred_nodes(world: &World) -> BTreeMap<String, String> {
    let first = |a: &FloatingIp| Some((a.id.to_string(), name(world, *a.owners.first()?)));
    world
        .state
        .floating_ips
        .values()
        .filter_map(|a| first(a))
        .collect()
}

/// Counts the floating IPs on each of `nodes`, and returns the highest and the lowest count.
fn extremes(world: &World, nodes: &[String]) -> (usize, usize) {
    let firsts = preferred_nodes(world);
    let count = |node: &String| firsts.values().filter(|first| *first == node).count();
    let counts: Vec<usize> = nodes.iter().map(count).collect();
    let max = counts.iter().max();
    let min = counts.iter().min();
    (max.copied().unwrap_or(0), min.copied().unwrap_or(0))
}

fn live_nodes(world: &World) -> Vec<String> {
    let fit = |n: &&std::sync::Arc<Node>| n.state() == NodeState::Ready && n.id != "m1";
    world
        .state
        .nodes
        .values()
        .filter(fit)
        .map(|n| n.id.to_string())
        .collect()
}

#[test]
fn no_observer_is_added_while_most_are_unreachable() {
    let mut world = swarm(2, 1);
    let observers = |world: &World| world.state.floating_ips["a00"].observers.clone();
    let before = observers(&world);
    for id in ["n00", "n01"] {
        set_state(&mut world, id, NodeState::Down);
    }
    for id in ["n02", "n03"] {
        world.apply(Change::CreateNode(CreateNode { node: node(id) }));
    }
    world.plan();
    assert_eq!(observers(&world), before);

    set_state(&mut world, "n00", NodeState::Ready);
    world.plan();
    assert_ne!(observers(&world), before);
}

#[test]
fn only_a_swarm_of_two_nodes_has_two_observers() {
    let mut world = swarm(2, 1);
    set_state(&mut world, "n01", NodeState::Down);
    assert_eq!(observers_and_stale_nodes(&mut world).0, [1, 2, 3]);
    world.apply(Change::RemoveNode(RemoveNode {
        id: "n01".into(),
        ..Default::default()
    }));
    assert_eq!(observers_and_stale_nodes(&mut world).0, [1, 2]);
    world.apply(Change::CreateNode(CreateNode { node: node("n02") }));
    set_state(&mut world, "n02", NodeState::Down);
    assert_eq!(observers_and_stale_nodes(&mut world).0.len(), 3);
}

#[test]
fn an_address_that_a_hook_may_move_needs_a_majority() {
    let mut world = swarm(1, 0);
    let mut cloud = node("cloud");
    cloud.description.as_mut().unwrap().provider = Some(ProviderReport::default());
    world.apply(Change::CreateNode(CreateNode { node: cloud }));
    let mut create = |constraint: &str| {
        world.apply(Change::CreateFloatingIp(CreateFloatingIp {
            id: "a00".into(),
            spec: FloatingIpSpec {
                address: "192.168.50.100/24".to_string(),
                constraints: vec![constraint.to_string()],
                allow_minority: true,
                ..Default::default()
            },
        }))
    };
    let rejection = create("node.role==worker").rejection.unwrap();
    assert!(rejection.message.contains("node cloud has a floating IP hook"));
    assert_eq!(create("node.hostname==n00").rejection, None);
}

#[test]
fn an_update_cannot_allow_a_minority_for_a_hook() {
    let mut world = swarm(1, 1);
    let mut cloud = node("cloud");
    cloud.description.as_mut().unwrap().provider = Some(ProviderReport::default());
    world.apply(Change::CreateNode(CreateNode { node: cloud }));
    let mut update = |allow| {
        world.apply(Change::UpdateFloatingIp(UpdateFloatingIp {
            id: "a00".into(),
            allow_minority: Some(allow),
            end_recovery: false,
        }))
    };
    let rejection = update(true).rejection.unwrap();
    assert!(rejection.message.contains("node cloud has a floating IP hook"));
    assert_eq!(update(false).rejection, None);
}

/// Applies `--force-new-cluster` on m1, which has the index 1. The index of n00 is 2.
fn recover(world: &mut World) {
    let applied = world.apply(Change::ForceNewCluster(ForceNewCluster {
        node_id: "m1".into(),
        manager_address: "m1:2377".to_string(),
        ..Default::default()
    }));
    assert_eq!(applied.rejection, None);
    set_state(world, "m1", NodeState::Ready);
}

/// Plans, and returns the observers and the stale nodes of the first address.
fn observers_and_stale_nodes(world: &mut World) -> (Vec<u32>, Vec<u32>) {
    world.plan();
    let address = &world.state.floating_ips["a00"];
    (address.observers.clone(), address.stale_nodes.clone())
}

#[test]
fn a_recovery_replaces_the_observers_that_never_connect() {
    let mut world = swarm(2, 1);
    recover(&mut world);
    assert_eq!(
        observers_and_stale_nodes(&mut world),
        (vec![1, 2, 3], vec![1, 2, 3])
    );
    for id in ["n00", "n01"] {
        set_state(&mut world, id, NodeState::Down);
    }
    assert_eq!(observers_and_stale_nodes(&mut world), (vec![1], vec![1, 2, 3]));

    world.now = world.plan().expect("the manager stays stale for ever");
    assert_eq!(observers_and_stale_nodes(&mut world), (vec![1], vec![2, 3]));
    set_state(&mut world, "n00", NodeState::Ready);
    assert_eq!(observers_and_stale_nodes(&mut world), (vec![1, 2, 3], vec![3]));
    world.apply(Change::RemoveNode(RemoveNode {
        id: "n01".into(),
        ..Default::default()
    }));
    assert_eq!(observers_and_stale_nodes(&mut world), (vec![1, 2], vec![]));
}

#[test]
fn only_a_user_ends_the_probes_after_a_recovery() {
    let end_recovery = || {
        Change::UpdateFloatingIp(UpdateFloatingIp {
            id: "a00".into(),
            allow_minority: None,
            end_recovery: true,
        })
    };
    let mut world = swarm(2, 1);
    recover(&mut world);
    for id in ["n00", "n01"] {
        set_state(&mut world, id, NodeState::Down);
        world.apply(Change::RemoveNode(RemoveNode {
            id: id.into(),
            ..Default::default()
        }));
    }
    let rejection = world.apply(end_recovery()).rejection.unwrap();
    assert!(rejection.message.contains("cannot end yet"));

    world.plan();
    world.now += 120 * SECOND;
    assert_eq!(observers_and_stale_nodes(&mut world).1, [0_u32; 0]);
    let before = world.state.floating_ips["a00"].clone();
    assert!(before.is_recovered);
    assert_eq!(world.apply(end_recovery()).rejection, None);
    let after = &world.state.floating_ips["a00"];
    assert!(!after.is_recovered && after.epoch > before.epoch);
}

#[test]
fn observers_that_fail_after_they_have_connected_are_kept() {
    let mut world = swarm(2, 1);
    recover(&mut world);
    for state in [NodeState::Ready, NodeState::Down] {
        for id in ["n00", "n01"] {
            set_state(&mut world, id, state);
        }
    }
    assert_eq!(observers_and_stale_nodes(&mut world), (vec![1, 2, 3], vec![1]));
}

#[test]
fn the_epoch_of_a_restored_state_exceeds_those_after_the_backup() {
    let epoch = |world: &World| world.state.floating_ips["a00"].epoch;
    let mut lost = swarm(2, 1);
    for state in [NodeState::Down, NodeState::Ready, NodeState::Down] {
        set_state(&mut lost, "n00", state);
        lost.plan();
    }
    let mut restored = swarm(2, 1);
    recover(&mut restored);
    assert!(epoch(&restored) > epoch(&lost));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, ..ProptestConfig::default() })]

    /// While nodes come and go, addresses stay evenly spread and move only when they must.
    #[test]
    fn assignment_is_balanced_and_stable(
        nodes in 1usize..12,
        addresses in 1usize..12,
        transitions in prop::collection::vec((any::<Index>(), any::<bool>()), 0..12),
    ) {
        let mut world = swarm(nodes, addresses);
        for (index, up) in transitions {
            let id = format!("n{:02}", index.index(nodes));
            let before = preferred_nodes(&world);
            set_state(&mut world, &id, if up { NodeState::Ready } else { NodeState::Down });
            world.plan();
            let live_nodes = live_nodes(&world);
            let after = preferred_nodes(&world);
            if live_nodes.is_empty() {
                prop_assert_eq!(before, after, "an address moved although no node is reachable");
                continue;
            }
            let (max, min) = extremes(&world, &live_nodes);
            prop_assert!(max - min <= 1, "{:?}", after);
            prop_assert!(after.values().all(|first| live_nodes.contains(first)));
            prop_assert_eq!(after.len(), addresses);
            // An address needs to move only if its node went down, or if another node came up and takes it.
            let moved = after.iter().filter(|(id, first)| before.get(*id) != Some(*first));
            let of_it = |firsts: &BTreeMap<String, String>| firsts.values().filter(|f| **f == id).count();
            let due = of_it(&before).max(of_it(&after));
            let moved = moved.count();
            prop_assert!(moved <= 2 * due, "{} moved, {} were due", moved, due);
            if of_it(&before) == of_it(&after) {
                prop_assert_eq!(moved, 0);
            }
        }
    }

    /// When the node with an address dies, the next node in the ranking takes over, unless that would make
    /// the spread uneven.
    #[test]
    fn next_ranked_node_takes_over(nodes in 2usize..9, addresses in 1usize..9, dead in any::<Index>()) {
        let mut world = swarm(nodes, addresses);
        let dead = format!("n{:02}", dead.index(nodes));
        let heirs: BTreeMap<String, String> = world.state.floating_ips.values().map(|a| {
            let heir = a.owners.iter().map(|o| name(&world, *o)).find(|o| *o != dead);
            (a.id.to_string(), heir.expect("no heir"))
        }).collect();
        let live_nodes: Vec<String> = live_nodes(&world).into_iter().filter(|n| *n != dead).collect();
        let count = |node: &String| heirs.values().filter(|heir| *heir == node).count();
        let counts: Vec<usize> = live_nodes.iter().map(count).collect();
        let even = counts.iter().max().unwrap_or(&0) - counts.iter().min().unwrap_or(&0) <= 1;
        set_state(&mut world, &dead, NodeState::Down);
        world.plan();
        if even {
            prop_assert_eq!(preferred_nodes(&world), heirs);
        }
    }

    /// Observers are the nodes that grant an address's lease. A dead observer is replaced only while most
    /// observers are ready.
    #[test]
    fn observers_are_replaced_by_a_majority_only(nodes in 1usize..12, downs in prop::collection::vec(any::<Index>(), 0..12)) {
        let mut world = swarm(nodes, 1);
        let observers = |world: &World| world.state.floating_ips["a00"].observers.clone();
        let is_ready = |world: &World, index: &u32| {
            world.state.nodes.values().any(|n| n.index == *index && n.state() == NodeState::Ready)
        };
        for down in downs {
            let before = observers(&world);
            set_state(&mut world, &format!("n{:02}", down.index(nodes)), NodeState::Down);
            world.plan();
            let after = observers(&world);
            let alive = before.iter().filter(|o| is_ready(&world, o)).count();
            if alive * 2 > before.len() {
                let ready = after.iter().filter(|o| is_ready(&world, o)).count();
                prop_assert!(ready == after.len() || (ready, after.len()) == (2, 3));
                prop_assert!(after.len() > 2 || nodes == 1);
            } else {
                prop_assert_eq!(before, after);
            }
        }
    }
}
