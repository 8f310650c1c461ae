//! Tests which tasks count as a service's first, and so wait for a slow registry.

use skep_model::*;

use super::script::run_line;
use super::volume_backups::items;
use super::world::*;

/// Counts the first tasks among those that the planner creates now, and then lets all tasks start.
fn first_tasks(world: &mut World) -> usize {
    world.plan();
    let nodes = ["n1", "n2"].map(|node| items(world, node));
    let tasks = nodes.iter().flat_map(|items| items.tasks.values());
    let count = tasks.filter(|task| task.is_first).count();
    world.settle();
    count
}

#[test]
fn only_the_tasks_of_a_service_that_had_none_are_first() {
    let mut world = World::new();
    for id in ["n1", "n2"] {
        world.apply(Change::CreateNode(CreateNode { node: node(id) }));
    }
    let (id, spec) = ("web".into(), service_spec("web", 2));
    world.apply(Change::CreateService(CreateService { id, spec }));
    assert_eq!(first_tasks(&mut world), 2);

    world.now += SECOND;
    world.report("web.1", TaskState::Failed);
    assert_eq!(first_tasks(&mut world), 0, "a restart");
    world.now += 60 * SECOND;
    world.set_state("n2", NodeState::Down);
    assert_eq!(first_tasks(&mut world), 0, "a lost node");
    for (replicas, expected) in [(3, 0), (0, 0), (2, 2)] {
        world.now += 60 * SECOND;
        run_line(&mut world, &format!("service update web --replicas {replicas}"));
        assert_eq!(first_tasks(&mut world), expected, "{replicas} replicas");
    }
}
