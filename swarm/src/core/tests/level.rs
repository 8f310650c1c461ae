//! Tests when the swarm's feature level rises, and which nodes keep it from rising.

use std::sync::Arc;

use super::world::*;
use crate::core::level::{PATIENCE, check, common, due};
use crate::core::state::ClusterState;
use crate::model::*;

fn report(world: &mut World, id: &str, newest: u32) {
    let applied = world.apply(Change::ReportNode(ReportNode {
        id: id.to_string(),
        newest_level: Some(newest),
        ..Default::default()
    }));
    assert_eq!(applied.refused, None);
}

#[test]
fn a_level_that_all_nodes_know_is_due_after_a_week() {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    report(&mut world, "m1", 1);
    assert_eq!((common(&world.state), due(&world.state)), (0, None));
    let refused = world.apply(Change::RaiseLevel(RaiseLevel { level: 1 })).refused;
    assert!(refused.unwrap().message.ends_with("on: n1"));
    world.now += SECOND;
    report(&mut world, "n1", 1);
    let since = world.now;
    world.now += SECOND;
    report(&mut world, "m1", 2);
    assert_eq!(due(&world.state), Some(since + PATIENCE));
    // Downgrading a node restarts the one-week wait before the level rises.
    report(&mut world, "n1", 0);
    assert_eq!(due(&world.state), None);
    report(&mut world, "n1", 1);
    assert_eq!(due(&world.state), Some(world.now + PATIENCE));
    assert_eq!(
        world.apply(Change::RaiseLevel(RaiseLevel { level: 1 })).refused,
        None
    );
    assert_eq!((world.state.level(), due(&world.state)), (1, None));
    let old = world.apply(Change::CreateNode(CreateNode { node: node("n2") }));
    assert!(old.refused.unwrap().message.contains("install a newer version"));
}

#[test]
fn an_earlier_swarm_stores_nothing_of_nodes_that_are_cut_off() {
    let at = |level| {
        let cluster = Cluster {
            level,
            ..Cluster::default()
        };
        ClusterState {
            cluster: Some(Arc::new(cluster)),
            ..ClusterState::default()
        }
    };
    let report = |is_cut_off| {
        Change::ReportNode(ReportNode {
            id: "m1".to_string(),
            is_cut_off,
            ..Default::default()
        })
    };
    assert!(check(&at(1), &report(Some(true))).is_err());
    assert!(check(&at(1), &report(None)).is_ok());
    assert!(check(&at(2), &report(Some(true))).is_ok());
}

#[test]
fn a_low_vni_can_be_chosen_from_its_level_on() {
    let mut world = World::new();
    let mut spec = NetworkSpec {
        name: "old".to_string(),
        driver: OVERLAY.to_string(),
        ..NetworkSpec::default()
    };
    spec.options.insert(VNI_OPTION.to_string(), "257".to_string());
    let create = Change::CreateNetwork(CreateNetwork {
        id: "old".into(),
        spec,
    });
    for (level, is_allowed) in [(3, false), (4, true)] {
        Arc::make_mut(world.state.cluster.as_mut().unwrap()).level = level;
        assert_eq!(check(&world.state, &create).is_ok(), is_allowed);
    }
    assert_eq!(world.apply(create).refused, None);
    assert_eq!(world.state.networks["old"].vni, 257);
}

#[test]
fn only_services_that_are_created_from_level_5_on_stay_with_their_data() {
    let mut world = World::new();
    for (level, name) in [(4, "old"), (5, "new")] {
        Arc::make_mut(world.state.cluster.as_mut().unwrap()).level = level;
        let (id, spec) = (name.to_string(), service_spec(name, 1));
        world.apply(Change::CreateService(CreateService { id, spec }));
    }
    assert!(!world.state.services["old"].has_volume_affinity);
    assert!(world.state.services["new"].has_volume_affinity);
}
