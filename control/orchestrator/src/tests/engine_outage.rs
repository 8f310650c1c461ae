//! Tests which tasks leave a node that lacks its Docker Engine.

use skep_model::*;

use super::world::*;
use crate::state::*;

type Edit = fn(&mut ServiceSpec);

/// Runs the only task of `web` on `n1`, and adds `n2`. The manager `m1` is ready too, but drained.
fn running(edit: Edit) -> World {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    let mut spec = service_spec("web", 1);
    edit(&mut spec);
    let id = "web".into();
    let applied = world.apply(Change::CreateService(CreateService { id, spec }));
    assert_eq!(applied.rejection, None);
    world.settle();
    world.now += 3600 * SECOND;
    world.apply(Change::CreateNode(CreateNode { node: node("n2") }));
    world.settle();
    world
}

fn set_outage(world: &mut World, node: &str, lacks_engine: bool) {
    let state = if lacks_engine {
        NodeState::Unknown
    } else {
        NodeState::Ready
    };
    world.apply(Change::ReportNode(ReportNode {
        id: node.into(),
        state: Some(state.into()),
        lacks_engine: Some(lacks_engine),
        description: Some(NodeDescription {
            is_engine_down: lacks_engine,
            ..world.state.nodes[node].description.clone().unwrap_or_default()
        }),
        ..Default::default()
    }));
    world.plan();
}

/// The nodes of the tasks that have this desired state. A task without a node gives an empty id.
fn nodes_with(world: &World, desired: TaskState) -> Vec<&str> {
    let tasks = world
        .state
        .tasks
        .values()
        .filter(|task| task.desired_state == desired);
    tasks.map(|task| task.node_id.as_str()).collect()
}

fn serves_on_first_node(world: &World) -> bool {
    serving(&world.state, &"web".into()).any(|task| task.node_id == "n1")
}

fn mount(spec: &mut ServiceSpec, kind: MountKind, source: &str, read_only: bool) {
    spec.task.container.mounts.push(Mount {
        kind: kind.into(),
        source: source.into(),
        target: "/data".into(),
        read_only,
        ..Mount::default()
    });
}

fn restart(spec: &mut ServiceSpec, condition: RestartCondition, max_attempts: u64) {
    spec.task.restart = Some(RestartPolicy {
        condition: condition.into(),
        delay: Some(0),
        max_attempts,
        window: None,
    });
}

#[test]
fn a_task_serves_until_its_replacement_runs() {
    let edits: [Edit; 3] = [
        |_| {},
        |spec| mount(spec, MountKind::Bind, "/var/run/docker.sock", false),
        |spec| mount(spec, MountKind::Bind, "/srv", true),
    ];
    for edit in edits {
        let mut world = running(edit);
        set_outage(&mut world, "n1", true);
        assert_eq!(nodes_with(&world, TaskState::Running), ["n1", "n2"]);
        assert!(serves_on_first_node(&world));
        world.report("web.1", TaskState::Running);
        world.plan();
        assert_eq!(nodes_with(&world, TaskState::Running), ["n2"]);
    }
}

#[test]
fn a_task_that_cannot_move_keeps_its_traffic_and_stays_after_the_outage() {
    let edits: [Edit; 6] = [
        |spec| spec.mode = Some(ServiceMode::Global(GlobalMode {})),
        |spec| spec.task.placement.get_or_insert_default().constraints = vec!["node.id==n1".into()],
        |spec| restart(spec, RestartCondition::None, 0),
        |spec| mount(spec, MountKind::Volume, "data", false),
        |spec| mount(spec, MountKind::Volume, "nfs", false),
        |spec| mount(spec, MountKind::Bind, "/srv", false),
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let mut world = running(edit);
        let wanted = |world: &World| {
            let tasks = world
                .state
                .tasks
                .values()
                .filter(|task| should_run(task) && is_assigned(task));
            Vec::from_iter(tasks.map(|task| task.id.clone()))
        };
        let before = wanted(&world);
        for lacks_engine in [true, false] {
            set_outage(&mut world, "n1", lacks_engine);
            assert!(serves_on_first_node(&world), "case {number}");
            assert_eq!(wanted(&world), before, "case {number}");
        }
    }
}

fn force_update(world: &mut World) {
    let service = &world.state.services["web"];
    let mut spec = service.spec.clone();
    spec.task.force_update += 1;
    let update = UpdateService {
        id: service.id.clone(),
        version: service.meta.version,
        spec,
        ..Default::default()
    };
    assert_eq!(world.apply(Change::UpdateService(update)).rejection, None);
}

/// Lets an hour pass, and returns the state of the update and the nodes on which outdated tasks serve.
fn update_after_an_hour(world: &mut World) -> (UpdateState, Vec<&str>) {
    world.settle();
    world.now += 3600 * SECOND;
    world.settle();
    let outdated = serving(&world.state, &"web".into()).filter(|task| task.spec.force_update == 0);
    let nodes = outdated.map(|task| task.node_id.as_str()).collect();
    (world.state.services["web"].update_state(), nodes)
}

#[test]
fn an_update_keeps_a_task_whose_successor_could_not_start() {
    let edits: [Edit; 3] = [
        |spec| spec.mode = Some(ServiceMode::Global(GlobalMode {})),
        |spec| spec.task.placement.get_or_insert_default().constraints = vec!["node.id==n1".into()],
        |spec| mount(spec, MountKind::Volume, "data", false),
    ];
    for (number, edit) in edits.into_iter().enumerate() {
        let mut world = running(edit);
        set_outage(&mut world, "n1", true);
        force_update(&mut world);
        assert_eq!(
            update_after_an_hour(&mut world),
            (UpdateState::Updating, vec!["n1"]),
            "case {number}"
        );
        set_outage(&mut world, "n1", false);
        assert_eq!(
            update_after_an_hour(&mut world),
            (UpdateState::Completed, vec![]),
            "case {number}"
        );
    }
}

#[test]
fn an_update_waits_for_an_engine_that_may_only_restart() {
    let mut world =
        running(|spec| spec.task.placement.get_or_insert_default().constraints = vec!["node.id==n1".into()]);
    for (is_engine_lost, expected) in [
        (true, (UpdateState::Updating, vec!["n1"])),
        (false, (UpdateState::Completed, vec![])),
    ] {
        world.apply(Change::ReportNode(ReportNode {
            id: "n1".into(),
            description: Some(NodeDescription {
                is_engine_lost,
                ..world.state.nodes["n1"].description.clone().unwrap_or_default()
            }),
            ..Default::default()
        }));
        if is_engine_lost {
            force_update(&mut world);
        }
        assert_eq!(update_after_an_hour(&mut world), expected);
    }
}

#[test]
fn an_update_replaces_a_task_whose_successor_can_start() {
    let cases: [(Edit, &str); 4] = [
        (|_| {}, "n1"),
        (|spec| restart(spec, RestartCondition::None, 0), "n1"),
        (|spec| mount(spec, MountKind::Bind, "/srv", true), "n1"),
        (|spec| mount(spec, MountKind::Volume, "data", false), "n2"),
    ];
    for (number, (edit, node)) in cases.into_iter().enumerate() {
        let mut world = running(edit);
        set_outage(&mut world, node, true);
        force_update(&mut world);
        assert_eq!(
            update_after_an_hour(&mut world),
            (UpdateState::Completed, vec![]),
            "case {number}"
        );
    }
}

#[test]
fn the_old_task_stays_when_its_replacements_fail() {
    let mut world = running(|spec| restart(spec, RestartCondition::Any, 1));
    set_outage(&mut world, "n1", true);
    for _ in 0..2 {
        world.now += SECOND;
        world.report("web.1", TaskState::Failed);
        world.plan();
    }
    assert_eq!(nodes_with(&world, TaskState::Running), ["n1"]);
}

#[test]
fn nothing_moves_while_most_nodes_cannot_work() {
    let mut world = running(|_| {});
    world.set_state("m1", NodeState::Unknown);
    set_outage(&mut world, "n1", true);
    world.plan();
    assert_eq!(nodes_with(&world, TaskState::Running), ["n1"]);
    world.set_state("m1", NodeState::Ready);
    world.plan();
    assert_eq!(nodes_with(&world, TaskState::Running), ["n1", "n2"]);
}

#[test]
fn a_drain_waits_only_for_a_task_that_may_write() {
    let cases: [(Edit, TaskState); 2] = [
        (|_| {}, TaskState::Running),
        (
            |spec| mount(spec, MountKind::Volume, "nfs", false),
            TaskState::Ready,
        ),
    ];
    for (edit, desired) in cases {
        let mut world = running(edit);
        world.set_availability("n1", Availability::Drain);
        set_outage(&mut world, "n1", true);
        assert_eq!(nodes_with(&world, desired), ["n2"]);
        assert_eq!(nodes_with(&world, TaskState::Shutdown), ["n1"]);
    }
}

#[test]
fn a_task_that_stops_with_docker_is_replaced_at_once_and_uses_no_attempt() {
    let mut world = running(|spec| {
        restart(spec, RestartCondition::OnFailure, 1);
        spec.task.restart.get_or_insert_default().delay = Some(60 * SECOND);
    });
    for _ in 0..3 {
        world.now += SECOND;
        world.report("web.1", TaskState::Shutdown);
        world.settle();
        assert_eq!(serving(&world.state, &"web".into()).count(), 1);
    }
    assert!(world.state.tasks.values().all(|task| task.failed_at.is_none()));

    let mut world = running(|spec| restart(spec, RestartCondition::None, 0));
    world.report("web.1", TaskState::Shutdown);
    world.settle();
    assert_eq!(world.state.tasks.len(), 1);
}

#[test]
fn replicas_that_an_update_adds_wait_for_the_registry_too() {
    for (change, expected) in [("", 0), (" --image busybox:2", 3)] {
        let mut world = running(|_| {});
        super::script::run_line(&mut world, &format!("service update web --replicas 3{change}"));
        world.plan();
        let nodes = ["n1", "n2"].map(|node| super::volume_backups::items(&world, node));
        let tasks = nodes.iter().flat_map(|items| items.tasks.values());
        assert_eq!(tasks.filter(|task| task.needs_newest_image).count(), expected);
    }
}
