//! Tests that the swarm replaces the probe key when a node leaves with knowledge of that key.

use std::collections::BTreeMap;

use skep_model::*;

use super::world::*;
use crate::assign::assign;
use crate::network::probe_key::next_step;

/// A simulated leader. `tables` maps each connected node to the Raft index that the node has applied.
struct KeyRotation {
    world: World,
    tables: BTreeMap<NodeId, u64>,
    keys: u8,
}

impl KeyRotation {
    fn new() -> KeyRotation {
        let mut world = World::with_cluster(Cluster {
            level: LEVEL,
            probe_key: vec![0; 32],
            ..Default::default()
        });
        for id in ["n1", "n2", "n3"] {
            world.apply(Change::CreateNode(CreateNode { node: node(id) }));
        }
        let mut turning = KeyRotation {
            world,
            tables: BTreeMap::new(),
            keys: 0,
        };
        for id in ["m1", "n1", "n2", "n3"] {
            turning.report(id, NodeState::Ready, false);
        }
        turning
    }

    fn report(&mut self, id: &str, state: NodeState, left: bool) {
        self.world.apply(Change::ReportNode(ReportNode {
            id: id.into(),
            state: Some(state.into()),
            is_leaving: left,
            ..Default::default()
        }));
    }

    fn remove(&mut self, id: &str) {
        let force = true;
        self.world
            .apply(Change::RemoveNode(RemoveNode { id: id.into(), force }));
        self.tables.remove(id);
    }

    fn acknowledge(&mut self, ids: &[&str]) {
        for id in ids {
            self.tables.insert((*id).into(), self.world.state.index);
        }
    }

    /// Lets the leader take the next step of the key rotation, if a step is due. Returns whether the leader
    /// took a step.
    fn step(&mut self) -> bool {
        let Some(done) = next_step(&self.world.state, &self.tables) else {
            return false;
        };
        self.keys += 1;
        let key = vec![self.keys; 32];
        let applied = self.world.apply(Change::RotateProbeKey(RotateProbeKey {
            finished_step: done,
            key,
        }));
        assert_eq!(applied.rejection, None);
        true
    }

    /// The first byte of the signing key, and the first byte of the other key that nodes accept.
    fn assigned_keys(&self) -> (u8, Option<u8>) {
        let items = assign(&self.world.state, &"m1".into(), &Default::default());
        let swarm = items.swarm.expect("the swarm");
        (swarm.probe_key[0], swarm.secondary_probe_key.first().copied())
    }
}

#[test]
fn node_removal_rotates_key_in_steps() {
    let mut swarm = KeyRotation::new();
    assert!(!swarm.step(), "all who know it are nodes");
    swarm.acknowledge(&["m1", "n1", "n2", "n3"]);
    swarm.remove("n3");
    assert!(swarm.step());
    assert_eq!(
        swarm.assigned_keys(),
        (0, Some(1)),
        "known to all before anybody signs with it"
    );
    swarm.acknowledge(&["m1", "n1"]);
    assert!(!swarm.step(), "n2 would reject probes signed with it");
    swarm.acknowledge(&["n2"]);
    assert!(swarm.step());
    assert_eq!(swarm.assigned_keys(), (1, Some(0)));
    swarm.acknowledge(&["m1", "n2"]);
    assert!(!swarm.step(), "n1 signs with the old one");
    // n1 dies. The rotation stops waiting for n1 once n1 is marked as down.
    swarm.tables.remove("n1");
    assert!(!swarm.step());
    swarm.report("n1", NodeState::Down, false);
    assert!(swarm.step());
    assert_eq!(swarm.assigned_keys(), (1, None));
    swarm.acknowledge(&["m1", "n2"]);
    assert!(!swarm.step());
}

#[test]
fn node_removed_during_rotation_knows_no_final_key() {
    let mut swarm = KeyRotation::new();
    swarm.report("n3", NodeState::Down, true);
    assert!(swarm.step());
    assert_eq!(swarm.assigned_keys(), (0, Some(1)));
    // No node signs with the new key yet, so a third key replaces it.
    swarm.remove("n2");
    assert!(swarm.step());
    assert_eq!(swarm.assigned_keys(), (0, Some(2)));
    swarm.acknowledge(&["m1", "n1"]);
    assert!(swarm.step());
    assert_eq!(swarm.assigned_keys(), (2, Some(0)));
    // The new key is already in use, so this rotation finishes before the next rotation begins.
    swarm.remove("n1");
    assert!(!swarm.step());
    swarm.acknowledge(&["m1"]);
    let mut assigned = Vec::new();
    while swarm.step() {
        assigned.push(swarm.assigned_keys());
        swarm.acknowledge(&["m1"]);
    }
    assert_eq!(assigned, [(2, None), (2, Some(5)), (5, Some(2)), (5, None)]);
}

#[test]
fn removing_node_without_session_does_not_rotate_key() {
    let mut swarm = KeyRotation::new();
    for id in ["new", "fake"] {
        let mut node = node(id);
        node.state = NodeState::Unknown.into();
        swarm.world.apply(Change::CreateNode(CreateNode { node }));
    }
    swarm.remove("fake");
    assert!(!swarm.step());
    swarm.remove("n3");
    assert!(swarm.step());
    swarm.acknowledge(&["m1", "n1", "n2"]);
    assert!(swarm.step(), "it is not waited for");
    // The new node connects in the middle of the key rotation.
    swarm.report("new", NodeState::Ready, false);
    swarm.acknowledge(&["m1", "n1", "n2"]);
    assert!(!swarm.step());
    swarm.acknowledge(&["new"]);
    assert!(swarm.step());
    assert_eq!(swarm.assigned_keys(), (1, None));
}

#[test]
fn rotation_step_is_not_repeated_by_new_leader() {
    let mut swarm = KeyRotation::new();
    swarm.remove("n3");
    assert!(swarm.step());
    let late = RotateProbeKey {
        finished_step: 0,
        key: vec![9; 32],
    };
    let applied = swarm.world.apply(Change::RotateProbeKey(late));
    assert!(applied.rejection.is_some());
    assert_eq!(swarm.assigned_keys(), (0, Some(1)));
}
