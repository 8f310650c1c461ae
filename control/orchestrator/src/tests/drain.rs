//! Tests that a `start-first` service keeps serving while its node is drained, and that the drain always ends.

use skep_model::*;

use super::script::run_line;
use super::world::*;
use crate::state::*;

/// Runs the only task of `web` on `n1`, adds `n2`, drains `n1`, and plans. No node has acted on the plan.
fn drained(edit: impl Fn(&mut ServiceSpec)) -> World {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    let mut spec = service_spec("web", 1);
    spec.update = Some(UpdateConfig {
        order: UpdateOrder::StartFirst.into(),
        ..UpdateConfig::swarm_default()
    });
    edit(&mut spec);
    let id = "web".to_string();
    world.apply(Change::CreateService(CreateService { id: id.into(), spec }));
    world.settle();
    world.now += 3600 * SECOND;
    world.apply(Change::CreateNode(CreateNode { node: node("n2") }));
    world.set_availability("n1", Availability::Drain);
    world.plan();
    world
}

/// The nodes whose tasks get new connections.
fn serving_nodes(world: &World) -> Vec<&str> {
    let tasks = serving(&world.state, &"web".into());
    tasks.map(|task| task.node_id.as_str()).collect()
}

#[test]
fn the_old_task_serves_until_its_replacement_runs() {
    let mut world = drained(|_| {});
    assert_eq!(serving_nodes(&world), ["n1"]);
    let start = world.state.clone();
    world.settle();
    for (_, state) in world.history(&start) {
        assert_ne!(serving(&state, &"web".into()).count(), 0);
    }
    assert_eq!(serving_nodes(&world), ["n2"]);
    assert_eq!(world.state.tasks.len(), 2);
}

#[test]
fn failing_replacements_keep_the_old_task_until_the_deadline() {
    let mut world = drained(|_| {});
    let deadline = world.now + 600 * SECOND;
    while world.now < deadline - 60 * SECOND {
        world.report("web.1", TaskState::Failed);
        world.plan();
        world.now += 60 * SECOND;
        assert_eq!(world.plan(), Some(deadline));
        assert_eq!(serving_nodes(&world), ["n1"]);
    }
    world.now = deadline;
    world.plan();
    assert!(serving_nodes(&world).is_empty());
}

#[test]
fn the_old_task_stops_when_the_restart_attempts_are_used_up() {
    let mut world = drained(|spec| {
        spec.task.restart = Some(RestartPolicy {
            condition: RestartCondition::Any.into(),
            delay: Some(0),
            max_attempts: 1,
            window: None,
        });
    });
    for _ in 0..2 {
        assert_eq!(serving_nodes(&world), ["n1"]);
        world.now += SECOND;
        world.report("web.1", TaskState::Failed);
        world.plan();
    }
    assert!(serving_nodes(&world).is_empty());
}

#[test]
fn the_old_task_stops_at_once_if_waiting_is_useless_or_unwanted() {
    let edits: [fn(&mut ServiceSpec); 4] = [
        |spec| spec.update = None,
        |spec| spec.mode = Some(ServiceMode::Global(GlobalMode {})),
        |spec| spec.task.placement.get_or_insert_default().constraints = vec!["node.id==n1".into()],
        |spec| {
            spec.task.container.mounts.push(Mount {
                kind: MountKind::Volume.into(),
                source: "data".into(),
                target: "/data".into(),
                ..Mount::default()
            });
        },
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let world = drained(edit);
        assert!(!world.state.tasks.is_empty());
        assert!(serving_nodes(&world).is_empty(), "case {number}");
    }
}

#[test]
fn cancelling_the_drain_keeps_the_old_task() {
    let mut world = drained(|_| {});
    world.set_availability("n1", Availability::Active);
    world.settle();
    assert_eq!(serving_nodes(&world), ["n1"]);
}

#[test]
fn a_start_first_update_does_not_wait_for_draining_tasks() {
    let mut world = World::new();
    let script = [
        "node add n1",
        "service create web --replicas 3 --publish 80:80 --order start-first",
        "settle",
        "service update web --env A=1",
    ];
    for line in script {
        run_line(&mut world, line);
    }
    let start = world.now;
    // Only the new tasks report, so the old ones never end.
    for slot in ["web.1", "web.2", "web.3"] {
        world.plan();
        assert!(world.task(slot).is_some_and(|task| task.update != 0), "{slot}");
        world.report(slot, TaskState::Running);
    }
    world.plan();
    let is_draining = |task: &Task| !should_run(task) && !has_ended(task);
    assert_eq!(
        world
            .state
            .tasks
            .values()
            .filter(|task| is_draining(task))
            .count(),
        3
    );
    assert!(world.now - start < SECOND);
}
