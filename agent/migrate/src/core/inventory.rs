//! The task containers and volumes of one host, as its Docker Engine lists them. `prune_protection.rs`
//! decides what to protect, and `baseline.rs` compares the tasks before and after a migration.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use skep_model::{NodeId, ServiceId, TaskId};

/// The names of the local volumes of each host, by node id.
pub type HostVolumes = BTreeMap<NodeId, BTreeSet<String>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Inventory {
    /// The task containers, including stopped ones.
    pub tasks: Vec<TaskContainer>,
    /// The volumes of the local driver without options. Their data exists only on this host.
    pub local_volumes: BTreeSet<String>,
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
}

impl TaskContainer {
    /// Returns the mount path and the name of each volume.
    pub fn volumes(&self) -> impl Iterator<Item = (&String, &String)> {
        self.mounts.iter().filter(|(_, source)| !source.starts_with('/'))
    }
}

/// Whether the volume is anonymous. Docker names such a volume with 64 hexadecimal digits.
pub fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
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
