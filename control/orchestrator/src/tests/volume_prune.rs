//! Tests which volumes `docker volume prune` spares.

use skep_model::*;

use super::world::*;
use crate::volume::named_by_services;

fn spec(replicas: u64, source: &str) -> ServiceSpec {
    let mut spec = service_spec("db", replicas);
    spec.task.container.mounts.push(Mount {
        kind: MountKind::Volume.into(),
        source: source.to_string(),
        target: "/data".to_string(),
        ..Mount::default()
    });
    spec
}

fn with_service(spec: ServiceSpec) -> World {
    let mut world = World::new();
    world.apply(Change::CreateNode(CreateNode { node: node("n1") }));
    let id = "db".into();
    let applied = world.apply(Change::CreateService(CreateService { id, spec }));
    assert_eq!(applied.rejection, None);
    world.settle();
    world
}

fn spared(world: &World, names: &str) -> String {
    let names = names.split(' ').map(str::to_string).collect();
    named_by_services::filter(&world.state, &"n1".into(), names).join(" ")
}

#[test]
fn a_service_without_tasks_names_its_volumes() {
    for (source, expected) in [
        ("db", "db"),
        ("{{.Service.Name}}", "db"),
        ("db-{{.Task.Slot}}", "db-1 db-120 db-n1"),
        ("db-1{{.Task.Slot}}0", "db-120"),
        ("db-{{.Node.ID}}", "db-n1"),
        ("db-{{.Task.ID}}", ""),
        ("db-{{.Task.Slot}}{{.Task.Name}}", ""),
        ("", ""),
    ] {
        let mut world = with_service(spec(0, source));
        let names = "db db- db-1 db-120 db-1.moved db-n1 db-n2 other";
        assert_eq!(spared(&world, names), expected, "{source}");
        world.apply(Change::RemoveService(RemoveService { id: "db".into() }));
        assert_eq!(spared(&world, names), "", "{source}");
    }
}

#[test]
fn the_previous_volume_is_spared_until_the_update_is_complete() {
    let mut world = with_service(spec(1, "old"));
    world.apply(Change::UpdateService(UpdateService {
        id: "db".into(),
        version: world.state.services["db"].meta.version,
        spec: spec(1, "new"),
        rollback: false,
    }));
    world.plan();
    assert_eq!(spared(&world, "old new"), "old new");
    world.settle();
    world.now += 60 * SECOND;
    world.settle();
    assert_eq!(spared(&world, "old new"), "new");
}
