//! Decides which volumes and images a migration protects on a host, and which of them stay protected
//! afterwards.
//!
//! Pruning removes whatever no container uses, and a migration removes the containers of all tasks. A cleanup
//! service that starts first would delete the data of the other services. To prevent this, an idle container,
//! called a *hold*, keeps the volumes and images in use during the migration. A hold must be running, because
//! `docker system prune` removes stopped containers first. `engine/prune_holds.rs` creates the containers.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use skep_model::volume_inventory::is_anonymous;

use super::inventory::{Inventory, TaskContainer};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Local volumes, each with the task that used it, if any.
    LocalVolumes(BTreeMap<String, Option<String>>),
    /// Plugin volumes and volumes with options. This hold's container is never started, because starting it
    /// would attach or mount the volumes. `prune` does not remove such volumes.
    OtherVolumes(BTreeSet<String>),
    Image {
        id: String,
        /// The service that used the image. Set only if the image cannot be pulled again.
        user: Option<String>,
    },
}

impl Hold {
    pub fn volumes(&self) -> Vec<&String> {
        match self {
            Hold::LocalVolumes(volumes) => volumes.keys().collect(),
            Hold::OtherVolumes(volumes) => volumes.iter().collect(),
            Hold::Image { .. } => Vec::new(),
        }
    }

    pub fn image(&self) -> Option<&String> {
        match self {
            Hold::Image { id, .. } => Some(id),
            _ => None,
        }
    }

    pub fn needs_running_container(&self) -> bool {
        !matches!(self, Hold::OtherVolumes(_))
    }

    /// Returns a short hash of the hold's volumes or image.
    pub fn id(&self) -> String {
        let content: Vec<&str> = self
            .volumes()
            .into_iter()
            .chain(self.image())
            .map(String::as_str)
            .collect();
        let digest = digest(&SHA256, content.join(" ").as_bytes());
        hex::encode(&digest.as_ref()[..6])
    }

    /// Returns one line for each held volume or image, with the task or service that used it. Skips those
    /// with no known task or service.
    pub fn lines(&self) -> Vec<String> {
        match self {
            Hold::LocalVolumes(volumes) => volumes
                .iter()
                .filter_map(|(volume, user)| Some(format!("volume {volume} ({})", user.as_ref()?)))
                .collect(),
            Hold::OtherVolumes(_) => Vec::new(),
            Hold::Image { id, user } => {
                Vec::from_iter(user.iter().map(|user| format!("image {id:.19} ({user})")))
            }
        }
    }
}

/// Returns the holds (containers that prevent pruning) that the host needs besides the `existing` ones.
/// `images` has the ids of the images that services refer to.
///
/// All named volumes are held, because a worker cannot know which of them a service needs.
pub fn missing(inventory: &Inventory, images: &BTreeSet<String>, existing: &[Hold]) -> Vec<Hold> {
    let held: BTreeSet<&String> = existing
        .iter()
        .flat_map(|hold| hold.volumes().into_iter().chain(hold.image()))
        .collect();
    let named = inventory
        .local_volumes
        .iter()
        .filter(|volume| !is_anonymous(volume));
    let mut local: BTreeMap<String, Option<String>> = named.map(|volume| (volume.clone(), None)).collect();
    let mut other = BTreeSet::new();
    for task in &inventory.tasks {
        for (target, volume) in task.volumes() {
            if inventory.local_volumes.contains(volume) {
                local.insert(volume.clone(), Some(format!("{target} of {}", task.service_name)));
            } else {
                other.insert(volume.clone());
            }
        }
    }
    let mut images: BTreeMap<&String, Option<String>> = images.iter().map(|id| (id, None)).collect();
    for task in inventory.tasks.iter().filter(|task| is_current(inventory, task)) {
        let is_local = inventory.local_images.contains(&task.image_id);
        images.insert(&task.image_id, is_local.then(|| task.service_name.clone()));
    }
    local.retain(|volume, _| !held.contains(volume));
    other.retain(|volume| !held.contains(volume));
    images.retain(|id, _| !held.contains(id));
    let mut holds = vec![Hold::LocalVolumes(local), Hold::OtherVolumes(other)];
    holds.retain(|hold| !hold.volumes().is_empty());
    holds.extend(
        images
            .into_iter()
            .map(|(id, user)| Hold::Image { id: id.clone(), user }),
    );
    holds
}

/// Whether the container counts as part of the current version of its service. A stopped container may belong
/// to an earlier version, so it counts only if the service has no running container on this host.
fn is_current(inventory: &Inventory, task: &TaskContainer) -> bool {
    let mut running = inventory.tasks.iter().filter(|other| other.is_running);
    task.is_running || !running.any(|other| other.service_id == task.service_id)
}

/// Returns the holds that must remain when the migration releases `holds`. They protect volumes and images
/// that a task used before the migration, but that no container uses now. Examples are anonymous volumes, and
/// the volume of a finished job. `in_use` has the volumes and image ids of all other containers.
pub fn retained(holds: &[Hold], in_use: &BTreeSet<String>) -> Vec<Hold> {
    let mut remaining = Vec::new();
    let mut volumes = BTreeMap::new();
    for hold in holds {
        match hold {
            Hold::LocalVolumes(held) => volumes.extend(held.clone()),
            Hold::Image { id, user: Some(_) } if !in_use.contains(id) => remaining.push(hold.clone()),
            _ => {}
        }
    }
    volumes.retain(|volume, user| user.is_some() && !in_use.contains(volume));
    remaining.extend((!volumes.is_empty()).then_some(Hold::LocalVolumes(volumes)));
    remaining
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> BTreeSet<String> {
        text.split_whitespace().map(String::from).collect()
    }

    fn content(holds: &[Hold]) -> BTreeSet<String> {
        let all = holds
            .iter()
            .flat_map(|hold| hold.volumes().into_iter().chain(hold.image()));
        all.cloned().collect()
    }

    #[test]
    fn holds_needed_resources_and_retains_orphaned_ones() {
        let anonymous = "a".repeat(64);
        let dangling = "b".repeat(64);
        let task = |service: &str, is_running, image: &str, sources: &str| TaskContainer {
            service_id: service.into(),
            is_running,
            image_id: image.into(),
            mounts: set(sources)
                .into_iter()
                .map(|source| (format!("/{source}"), source))
                .collect(),
            ..TaskContainer::default()
        };
        let inventory = Inventory {
            tasks: vec![
                task("db", true, "db:2", &format!("data nfs /srv {anonymous}")),
                task("db", false, "db:1", "data"),
                task("job", false, "built", "results"),
            ],
            local_volumes: set(&format!("data results idle {anonymous} {dangling}")),
            local_images: set("built"),
            ..Inventory::default()
        };
        let holds = missing(&inventory, &set("spare"), &[]);
        assert_eq!(
            content(&holds),
            set(&format!("data results idle nfs {anonymous} db:2 built spare"))
        );
        assert!(holds.contains(&Hold::OtherVolumes(set("nfs"))));
        assert_eq!(missing(&inventory, &set("spare"), &holds), []);
        assert_eq!(
            content(&retained(&holds, &set("data"))),
            set(&format!("results {anonymous} built"))
        );
    }
}
