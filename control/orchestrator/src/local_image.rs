//! Rules for images that are in no registry: their names on nodes, which nodes get a copy before a service
//! changes, and which images a node may fetch and must keep. `control/api/src/local_images.rs` resolves the
//! tags.

use std::collections::BTreeSet;

use skep_model::*;

use crate::constraint;
use crate::state::{By, ClusterState, has_ended, is_assigned, should_run};
use crate::volume::moves;

/// If this label is true, the service uses the local image of the manager that serves the request. If it is
/// false, every node pulls the image.
pub const LABEL: &str = "skep.image.local";
/// The prefix of every [`LocalImage::reference`]. No registry has this host name.
pub const PREFIX: &str = "skep.local/";
/// The prefix of a task's error if its node could not fetch the image.
pub const FETCH_FAILED: &str = "cannot fetch the local image";

/// Builds the [`LocalImage::reference`] for a tag. `digest` is hexadecimal.
pub fn reference(tag: &str, digest: &str) -> String {
    format!("{PREFIX}{}:{digest}", image_name::base_name(tag))
}

/// Returns the digest in a [`LocalImage::reference`], or `None` for any other name.
pub fn digest_of(reference: &str) -> Option<&str> {
    Some(reference.strip_prefix(PREFIX)?.split_once(':')?.1)
}

fn is_usable(image: &LocalImage, node: &Node) -> bool {
    node.state() != NodeState::Down
        && node.spec.availability() != Availability::Drain
        && constraint::has_architecture(node, &image.architecture)
}

/// The ids of the nodes that currently run a task of the service, and could also run the new `spec` with
/// `image`. Nodes that report a full disk are included, because an update stops their tasks too.
pub fn running_nodes<'a>(
    state: &'a ClusterState,
    service_id: &ServiceId,
    spec: &ServiceSpec,
    image: &LocalImage,
) -> BTreeSet<&'a NodeId> {
    let tasks = state.tasks.by(By::Service, service_id);
    let live = tasks.filter(|task| should_run(task) && is_assigned(task) && !has_ended(task));
    live.filter_map(|task| state.nodes.get(&task.node_id))
        .filter(|node| is_usable(image, node) && constraint::allows_node(&spec.task, node))
        .map(|node| &node.id)
        .collect()
}

/// The ids of the nodes that could store an additional copy of the image, best first. An image may contain
/// secrets, so a worker qualifies only if it meets the service's constraints. Managers come first, because
/// they can read all of the swarm's data anyway.
pub fn standby_nodes<'a>(state: &'a ClusterState, spec: &ServiceSpec, image: &LocalImage) -> Vec<&'a NodeId> {
    let nodes = state.ready_nodes();
    let mut nodes =
        Vec::from_iter(nodes.filter(|node| is_usable(image, node) && !image.nodes.contains(&node.id)));
    nodes.retain(|node| node.spec.role() == Role::Manager || constraint::allows_node(&spec.task, node));
    nodes.sort_by_cached_key(|node| {
        (
            node.spec.role() != Role::Manager,
            !constraint::allows_node(&spec.task, node),
        )
    });
    nodes.into_iter().map(|node| &node.id).collect()
}

/// The references of the images that a node may fetch and must keep. These are the images of the node's
/// tasks, and of the tasks whose volumes are moving to the node. If the node stores a spare copy of the image
/// in a service's current or previous spec, that image is included too.
pub fn assigned(state: &ClusterState, node_id: &NodeId) -> BTreeSet<String> {
    let tasks = state.tasks.by(By::Node, node_id);
    let of_tasks = tasks.filter_map(|task| task.spec.container.local_image.as_deref());
    let services = state.services.values();
    let specs = services.flat_map(|service| std::iter::once(&service.spec).chain(&service.previous_spec));
    let copies = specs
        .filter_map(|spec| spec.task.container.local_image.as_deref())
        .filter(|image| image.nodes.contains(node_id));
    let incoming = state.volume_moves.values();
    let of_moves = incoming
        .filter(|volume_move| volume_move.to == node_id && volume_move.phase().is_in_progress())
        .flat_map(|volume_move| moves::local_images(state, volume_move));
    let stored = of_tasks.chain(copies).map(|image| image.reference.clone());
    stored.chain(of_moves.map(|image| image.reference)).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn spec(reference: &str, nodes: &[&str]) -> ServiceSpec {
        let mut spec = ServiceSpec::default();
        spec.task.container.local_image = Some(Box::new(LocalImage {
            reference: reference.into(),
            nodes: nodes.iter().map(|id| (*id).into()).collect(),
            ..LocalImage::default()
        }));
        spec
    }

    #[test]
    fn a_reference_has_the_last_part_of_the_name_and_the_digest() {
        for tag in ["web", "web:1", "host:5000/shop/web", "shop/web:latest"] {
            assert_eq!(reference(tag, "ab"), "skep.local/web:ab");
        }
        assert_eq!(digest_of("skep.local/web:ab"), Some("ab"));
        assert_eq!(digest_of("web:ab"), None);
    }

    #[test]
    fn a_node_is_assigned_only_the_images_of_its_tasks_and_its_copies() {
        let mut state = ClusterState::default();
        let service = Service {
            spec: spec("new", &["builder"]),
            previous_spec: Some(spec("old", &["builder", "standby"])),
            ..Service::default()
        };
        let task = Task {
            id: "task".into(),
            node_id: "worker".into(),
            spec: service.spec.task.clone(),
            ..Task::default()
        };
        state.services.insert("web".into(), Arc::new(service));
        state.tasks.insert("task".into(), Arc::new(task));
        let of = |node_id: &str| Vec::from_iter(assigned(&state, &node_id.into()));
        assert_eq!(of("builder"), ["new", "old"]);
        assert_eq!(of("standby"), ["old"]);
        assert_eq!(of("worker"), ["new"]);
        assert!(of("other").is_empty());
    }
}
