//! Finds the mounts whose volume may not get the files of the service's image.
//!
//! Docker copies an image's files into a volume when it creates a container, and only if the volume is empty.
//! Compose creates all containers before it starts one. A swarm creates a container right before it starts it,
//! so another service, such as an init job, may have written to the volume by then.

use std::collections::BTreeSet;

use skep_model::Mount;

use super::desired_stack::StackService;
use super::swarm_state::Swarm;

/// A mount of a new volume that another service can write to first.
pub struct LateMount<'a> {
    service: &'a str,
    pub image: &'a str,
    volume: &'a str,
    pub target: &'a str,
    writer: &'a str,
}

impl LateMount<'_> {
    pub fn warning(&self) -> String {
        format!(
            "{} can write to the new volume {} before {} has a container. Unlike under Compose, the volume then \
            gets neither the files nor the owner of {} in the image of {2}. If {2} needs them, let {0} provide \
            them. Otherwise, set nocopy on that mount",
            self.writer, self.volume, self.service, self.target
        )
    }
}

/// Lists the late mounts, whether or not the image has anything at the target.
pub fn late_mounts<'a>(services: &[&'a StackService], swarm: &Swarm) -> Vec<LateMount<'a>> {
    let mut found = Vec::new();
    for service in services {
        let container = &service.spec.task.container;
        let mounts = container.mounts.iter();
        for mount in mounts.filter(|mount| !mount.volume.no_copy && is_new_volume(mount, swarm)) {
            let writes_first = |other: &StackService| {
                // A service that mounts the volume at the same path of the same image copies the same files.
                let has_same_image = other.spec.task.container.image == container.image;
                let copies_same =
                    |own: &Mount| has_same_image && own.target == mount.target && !own.volume.no_copy;
                let mut own = other.spec.task.container.mounts.iter();
                other.spec.name != service.spec.name
                    && own.any(|own| own.source == mount.source && !own.read_only && !copies_same(own))
                    && !dependencies(other, services).contains(service.spec.name.as_str())
            };
            let writer = services.iter().find(|other| writes_first(other));
            found.extend(writer.map(|writer| LateMount {
                service: &service.spec.name,
                image: &container.image,
                volume: &mount.source,
                target: &mount.target,
                writer: &writer.spec.name,
            }));
        }
    }
    found
}

/// Whether the mount names a local volume that no node has. A name with a template is not shared.
fn is_new_volume(mount: &Mount, swarm: &Swarm) -> bool {
    mount.is_local_volume() && !mount.source.contains("{{") && !swarm.knows_volume(&mount.source)
}

/// The names of the service's direct and indirect dependencies.
fn dependencies<'a>(service: &'a StackService, services: &[&'a StackService]) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    let mut pending = vec![service];
    while let Some(next) = pending.pop() {
        for (name, _) in &next.depends_on {
            if names.insert(name.as_str()) {
                pending.extend(services.iter().copied().find(|other| other.spec.name == *name));
            }
        }
    }
    names
}
