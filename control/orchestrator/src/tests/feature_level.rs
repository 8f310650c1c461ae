//! Tests when the swarm's feature level rises, and which nodes keep it from rising.

use skep_model::*;

use super::world::*;
use crate::feature_level::{AUTO_RAISE_DELAY, auto_raise_at, common_level};

const OLD: u32 = LEVEL - 1;

fn add_old_node(id: &str) -> Change {
    let node = Node {
        max_level: OLD,
        ..node(id)
    };
    Change::CreateNode(CreateNode { node })
}

fn report(world: &mut World, id: &str, newest: u32) {
    let applied = world.apply(Change::ReportNode(ReportNode {
        id: id.into(),
        max_level: Some(newest),
        ..Default::default()
    }));
    assert_eq!(applied.rejection, None);
}

#[test]
fn common_level_is_raised_after_a_week() {
    let mut world = World::at_level(OLD);
    world.apply(add_old_node("n1"));
    report(&mut world, "m1", LEVEL);
    assert_eq!(
        (common_level(&world.state), auto_raise_at(&world.state)),
        (OLD, None)
    );
    let refused = world
        .apply(Change::RaiseLevel(RaiseLevel { level: LEVEL }))
        .rejection;
    assert!(refused.unwrap().message.ends_with("on: n1"));
    world.now += SECOND;
    report(&mut world, "n1", LEVEL);
    let since = world.now;
    world.now += SECOND;
    report(&mut world, "m1", LEVEL + 1);
    assert_eq!(auto_raise_at(&world.state), Some(since + AUTO_RAISE_DELAY));
    // Downgrading a node restarts the one-week wait before the level rises.
    report(&mut world, "n1", OLD);
    assert_eq!(auto_raise_at(&world.state), None);
    report(&mut world, "n1", LEVEL);
    assert_eq!(auto_raise_at(&world.state), Some(world.now + AUTO_RAISE_DELAY));
    assert_eq!(
        world
            .apply(Change::RaiseLevel(RaiseLevel { level: LEVEL }))
            .rejection,
        None
    );
    assert_eq!((world.state.level(), auto_raise_at(&world.state)), (LEVEL, None));
    let old = world.apply(add_old_node("n2"));
    assert!(old.rejection.unwrap().message.contains("install a newer version"));
}
