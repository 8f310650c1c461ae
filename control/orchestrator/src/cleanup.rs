//! The swarm's switches for what keeps a node's disk from filling, and the images that a node must keep.

use std::collections::BTreeSet;

use skep_model::NodeId;
use skep_model::image_name::repository;

use crate::labels;
use crate::state::{By, ClusterState};

pub const IMAGES_LABEL: &str = "skep.image.cleanup";
pub const LOGS_LABEL: &str = "skep.log.rotate";

pub fn cleans_images(state: &ClusterState) -> bool {
    let cluster = state.cluster.as_ref();
    cluster.is_some_and(|cluster| labels::flag(&cluster.spec.labels, IMAGES_LABEL).unwrap_or(true))
}

/// A swarm that was migrated or upgraded must opt in, because its hosts may rotate the same files.
pub fn rotates_logs(state: &ClusterState) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| {
        labels::flag(&cluster.spec.labels, LOGS_LABEL).unwrap_or(cluster.rotates_logs_by_default)
    })
}

/// Returns the images of all current and previous specs, and of the node's tasks. A worker need not know all
/// of them, so it gets only those of the `repositories` that it has pulled from, and image ids.
pub fn needed_images(state: &ClusterState, node_id: &NodeId, repositories: &[String]) -> Vec<String> {
    let repositories = BTreeSet::from_iter(repositories.iter().map(String::as_str));
    let services = state.services.values();
    let specs = services.flat_map(|service| std::iter::once(&service.spec).chain(&service.previous_spec));
    let of_specs = specs.map(|spec| &spec.task.container.image);
    let tasks = state.tasks.by(By::LiveOn, node_id);
    let images = of_specs.chain(tasks.map(|task| &task.spec.container.image));
    let is_id = |image: &str| {
        let id = image.trim_start_matches("sha256:");
        id.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    let needed = images.filter(|image| repositories.contains(repository(image)) || is_id(image));
    Vec::from_iter(BTreeSet::from_iter(needed.cloned()))
}
