//! The task containers and volumes of one host, as its Docker Engine lists them. `prune_protection.rs`
//! decides what to protect, and `baseline.rs` compares the tasks before and after a migration.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_migrate_common::loss::Loss;
use skep_model::shell::quote;
use skep_model::volume_inventory::is_anonymous;
use skep_model::{NodeId, ServiceId, ServiceSpec, TaskId};
use skep_orchestrator::state::ClusterState;

use super::loss_notes::Notes;

/// The inventory of each host, by node id.
pub type Inventories = BTreeMap<NodeId, Inventory>;

/// The names of the local volumes of each host, by node id.
pub type HostVolumes = BTreeMap<NodeId, BTreeSet<String>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// The task containers, including stopped ones.
    pub tasks: Vec<TaskContainer>,
    /// The volumes of the local driver without options. Their data exists only on this host.
    pub local_volumes: BTreeSet<String>,
    /// The ids and the tags of all images.
    pub images: BTreeSet<String>,
    /// The ids of the images that were not pulled from a registry.
    pub local_images: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TaskContainer {
    pub task_id: TaskId,
    pub service_id: ServiceId,
    pub service_name: String,
    pub is_running: bool,
    pub image_id: String,
    /// Maps each mount path in the container to a volume name or a host path.
    pub mounts: BTreeMap<String, String>,
    /// The name of the container's image, if the container runs and the host has no image of that name.
    pub missing_image: Option<String>,
    /// The sources of the running container's bind mounts that no longer exist.
    pub missing_paths: Vec<String>,
}

impl TaskContainer {
    /// Returns the mount path and the name of each volume.
    pub fn volumes(&self) -> impl Iterator<Item = (&String, &String)> {
        self.mounts.iter().filter(|(_, source)| !source.starts_with('/'))
    }
}

/// Returns the plan's section on the anonymous volumes of running tasks. `hosts` yields each host's name and
/// inventory.
pub fn anonymous_volumes<'a>(hosts: impl IntoIterator<Item = (&'a str, &'a Inventory)>) -> Option<String> {
    let mut lines = BTreeSet::new();
    for (host, inventory) in hosts {
        for task in inventory.tasks.iter().filter(|task| task.is_running) {
            for (target, volume) in task.volumes().filter(|(_, volume)| is_anonymous(volume)) {
                lines.insert(format!(
                    "\n  {}: {target} on {host}, volume {volume}",
                    task.service_name
                ));
            }
        }
    }
    let heading = "Anonymous volumes. They are kept, but the new tasks start with EMPTY ones:";
    (!lines.is_empty()).then(|| heading.to_string() + &String::from_iter(lines))
}

/// Whether a task of the service runs an image that came from no registry, and that another host lacks. An
/// image with a digest was found in a registry.
pub fn has_undistributed_image(id: &ServiceId, spec: &ServiceSpec, hosts: &Inventories) -> bool {
    let is_lacked = |image_id: &String| hosts.values().any(|host| !host.images.contains(image_id));
    let runs_one = |host: &Inventory| {
        let mut running = host
            .tasks
            .iter()
            .filter(|task| task.is_running && task.service_id == *id);
        running.any(|task| host.local_images.contains(&task.image_id) && is_lacked(&task.image_id))
    };
    !spec.task.container.image.contains('@') && hosts.values().any(runs_one)
}

/// Notes the running tasks of the services in `state` whose host lacks the image or a bind mount that a new
/// task would need.
pub fn note_missing_files(state: &ClusterState, hosts: &Inventories, notes: &mut Notes) {
    let mut texts = BTreeSet::new();
    for (node_id, inventory) in hosts {
        let host = state.name_of_node(node_id);
        for task in inventory.tasks.iter().filter(|task| task.is_running) {
            let Some(service) = state.services.get(&task.service_id) else {
                continue;
            };
            let name = &service.spec.name;
            // Skep copies a local image to other hosts under a name of its own, but Docker looks for the tag.
            let container = &service.spec.task.container;
            let tag = &container.image;
            let has_tag =
                inventory.images.contains(tag) || inventory.images.contains(&format!("{tag}:latest"));
            texts.extend(container.local_image.iter().filter(|_| !has_tag).map(|image| {
                format!(
                    "service {name}: Docker does not find the image on {host}. Run `docker tag {} {}` there",
                    quote(&image.reference),
                    quote(tag)
                )
            }));
            texts.extend(task.missing_image.iter().map(|image| {
                format!("service {name}: {host} no longer has the image {image}. A task starts there only if it can pull the image")
            }));
            // Skep adds bind mounts of its own, which a new task does not need.
            let is_in_spec = |path: &&String| {
                container
                    .mounts
                    .iter()
                    .any(|mount| mount.source.trim_end_matches('/') == *path)
            };
            texts.extend(task.missing_paths.iter().filter(is_in_spec).map(|path| {
                format!("service {name}: {host} no longer has {path}. No task starts there without that path")
            }));
        }
    }
    for text in texts {
        notes.add_uncertainty(Loss::Tasks, text);
    }
}
