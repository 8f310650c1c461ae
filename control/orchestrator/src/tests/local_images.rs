//! Tests where the tasks of a service with a local image run.

use std::sync::Arc;

use skep_model::*;

use super::world::{World, node, service_spec};
use crate::local_image::standby_nodes;
use crate::state::ClusterState;

fn spec(reference: &str, nodes: &[&str]) -> ServiceSpec {
    let mut spec = service_spec("web", 1);
    spec.task.container.local_image = Some(Box::new(LocalImage {
        reference: reference.into(),
        architecture: "amd64".into(),
        nodes: nodes.iter().map(|id| (*id).into()).collect(),
        ..LocalImage::default()
    }));
    spec
}

#[test]
fn a_task_needs_the_architecture_and_an_update_prefers_a_node_with_the_image() {
    let mut world = World::new();
    for (id, architecture) in [("n1", "aarch64"), ("n2", "x86_64"), ("n3", "x86_64")] {
        let mut node = node(id);
        let platform = node.description.as_mut().unwrap().platform.as_mut();
        platform.unwrap().architecture = architecture.into();
        world.apply(Change::CreateNode(CreateNode { node }));
    }
    world.apply(Change::CreateService(CreateService {
        id: "web".into(),
        spec: spec("one", &["n3"]),
    }));
    world.settle();
    assert_eq!(world.task("web.1").unwrap().node_id, "n2");
    world.now += SECOND;
    world.apply(Change::UpdateService(UpdateService {
        id: "web".into(),
        version: world.state.services.get("web").unwrap().meta.version,
        spec: spec("two", &["n3"]),
        rollback: false,
    }));
    world.settle();
    assert_eq!(world.task("web.1").unwrap().node_id, "n3");
}

#[test]
fn an_excluded_worker_gets_no_copy() {
    let mut state = ClusterState::default();
    for (id, role) in [("n1", Role::Worker), ("n2", Role::Worker), ("n3", Role::Manager)] {
        let mut node = node(id);
        node.spec.set_role(role);
        state.nodes.insert(id.into(), Arc::new(node));
    }
    let mut spec = spec("one", &[]);
    spec.task.placement.get_or_insert_default().constraints = vec!["node.id==n2".into()];
    let image = spec.task.container.local_image.as_deref().unwrap();
    assert_eq!(standby_nodes(&state, &spec, image), ["n3", "n2"]);
}
