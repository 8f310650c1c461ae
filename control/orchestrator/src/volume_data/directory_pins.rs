//! Keeps a database that lives in a bind mount on its node. Another node may have a directory of the same
//! path, with older files or none.
//!
//! Nodes report such databases, and `apply/directory_pins.rs` stores a [`DirectoryPin`] for each. A pin is no
//! volume record: Skep neither marks, copies nor replaces the directory, so any path can have one.

use std::path::{Component, Path, PathBuf};

use skep_model::shell::quote;
use skep_model::*;

use super::image_name::repository;
use super::{affinity, bind_mounts, local_volumes};
use crate::constraint;
use crate::state::{By, ClusterState, mode_of, node_name};

/// A pin that is in force.
#[derive(Clone, Copy)]
pub struct PinnedDirectory<'a> {
    pub pin: &'a DirectoryPin,
    /// The only node that may run the task.
    pub node: &'a Node,
    /// The service that the pin holds. After a rename, the pin has the old name.
    pub service: &'a Service,
}

/// A directory of the host that a task may write to.
pub struct Directory<'a> {
    pub mount: &'a Mount,
    /// The normalized path, or the name of an external volume, with templates expanded.
    pub path: String,
    /// Whether each slot has a path of its own.
    pub is_per_slot: bool,
}

/// Returns the pin that decides where the task runs.
pub fn find<'a>(state: &'a ClusterState, task: &Task) -> Option<PinnedDirectory<'a>> {
    let pin = of_task(state, task)?;
    Some(PinnedDirectory {
        pin,
        node: node_of(state, pin)?,
        service: state.services.get(&task.service_id)?,
    })
}

/// Returns the node with the host name of the task's pin. After `docker node rm`, the task only prefers that
/// node, because it may be a new host without the files.
pub fn preferred_node<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a NodeId> {
    Some(&namesake(state, of_task(state, task)?)?.id)
}

/// Returns the pin's node, or the node as which its host has rejoined. Returns `None` after `docker node rm`.
pub fn node_of<'a>(state: &'a ClusterState, pin: &DirectoryPin) -> Option<&'a Node> {
    let node = &**state.nodes.get(&pin.node_id)?;
    match node.has_left {
        true => namesake(state, pin).or(Some(node)),
        false => Some(node),
    }
}

fn namesake<'a>(state: &'a ClusterState, pin: &DirectoryPin) -> Option<&'a Node> {
    let nodes = state.nodes.values().map(|node| &**node);
    let named = nodes.filter(|node| !node.has_left && node_name(node) == pin.hostname);
    named.max_by_key(|node| node.index)
}

/// Whether the service's slots can have pins.
pub fn applies_to(service: &Service) -> bool {
    mode_of(&service.spec) == "replicated" && service.job.is_none() && !affinity::is_disabled(&service.spec)
}

/// Returns the task's pin, even if its node was removed.
pub fn of_task<'a>(state: &'a ClusterState, task: &Task) -> Option<&'a DirectoryPin> {
    let service = state.services.get(&task.service_id)?;
    if state.directory_pins.is_empty() || !applies_to(service) {
        return None;
    }
    let mut all = directories(state, task);
    all.retain(|directory| !is_volume(state, task, directory));
    let own = all
        .iter()
        .find_map(|one| own_pins(state, service, task.slot, &one.path).next());
    own.or_else(|| {
        all.iter()
            .find_map(|one| inherited_pin(state, service, task.slot, one))
    })
    .filter(|pin| !is_released(state, pin, &task.spec))
}

/// Returns the slot's pins for the path. A pin also counts if the service now mounts a directory above or
/// below it, as for a new major version of PostgreSQL.
pub fn own_pins<'a, 'b>(
    state: &'a ClusterState,
    service: &Service,
    slot: u64,
    path: &'b str,
) -> impl Iterator<Item = &'a DirectoryPin> + use<'a, 'b> {
    let pins = state.directory_pins.by(By::Service, &service.spec.name);
    pins.map(|pin| &**pin).filter(move |pin| {
        let (pinned, mounted) = (Path::new(&pin.directory), Path::new(path));
        pin.slot == slot && (pinned.starts_with(mounted) || mounted.starts_with(pinned))
    })
}

/// Returns the pin that the service had under an earlier name. Only the oldest service that qualifies gets a
/// pin, so that the members of a renamed cluster do not all wait for one directory.
fn inherited_pin<'a>(
    state: &'a ClusterState,
    service: &Service,
    slot: u64,
    directory: &Directory,
) -> Option<&'a DirectoryPin> {
    let may_inherit = |heir: &Service, pin: &DirectoryPin| {
        let is_renamed = match state.service_named(&pin.service) {
            Some(owner) => heir.originals.contains(&owner.id),
            None => repository(&heir.spec.task.container.image) == pin.repository,
        };
        is_renamed
            && applies_to(heir)
            && (directory.is_per_slot || affinity::is_exclusive(&heir.spec, &directory.path))
            && own_pins(state, heir, slot, &directory.path).next().is_none()
            && !is_released(state, pin, &heir.spec.task)
    };
    let is_heir = |pin: &&DirectoryPin| {
        let writers = state.services.by(By::Writes, &directory.mount.source);
        let heirs = writers.filter(|heir| may_inherit(heir, pin));
        let oldest = heirs.min_by_key(|heir| heir.meta.created_at);
        oldest.is_some_and(|heir| heir.id == service.id)
    };
    let pins = state.directory_pins.by(By::Name, &directory.path);
    pins.map(|pin| &**pin)
        .filter(is_heir)
        .max_by_key(|pin| pin.used_at)
}

/// Whether a new constraint rules out the pin's node. A change of the node itself, such as a promotion or a
/// removed label, does not say that another node has the data.
fn is_released(state: &ClusterState, pin: &DirectoryPin, spec: &TaskSpec) -> bool {
    let mut added = spec
        .constraints()
        .iter()
        .filter(|text| !pin.constraints.contains(text));
    node_of(state, pin)
        .is_some_and(|node| added.any(|text| constraint::parse(text).is_ok_and(|new| !new.is_met(node))))
}

/// Whether a volume record pins the task to the directory. That is the case for an ordinary named volume, and through
/// `skep.volume.bind-mounts`.
pub fn is_volume(state: &ClusterState, task: &Task, directory: &Directory) -> bool {
    if directory.mount.is_local_volume() {
        let mut records =
            local_volumes::named_and_used_by(state, &directory.path, &local_volumes::user_of(task));
        return records.any(|record| record.is_established && record.state() != VolumeState::External);
    }
    local_volumes::labelled_dirs(state, task).any(|labelled| {
        bind_mounts::is_within(&directory.path, labelled)
            && local_volumes::named(state, labelled).next().is_some()
    })
}

/// Whether `name` refers to a volume record in `skep volume choose`. If not, it may refer to a pin.
pub fn is_record_name(state: &ClusterState, name: &str) -> bool {
    local_volumes::named(state, name).any(|record| record.state() != VolumeState::External)
}

/// Returns the directories that the task may write to, except those that are named after its node or its id.
pub fn directories<'a>(state: &ClusterState, task: &'a Task) -> Vec<Directory<'a>> {
    let directory = |mount: &'a Mount| {
        let template = written_path(mount, state.level()).filter(|path| !local_volumes::is_variable(path))?;
        Some(Directory {
            mount,
            path: normalized(&local_volumes::expanded(state, task, template)),
            is_per_slot: affinity::is_per_slot(template),
        })
    };
    task.spec.container.mounts.iter().filter_map(directory).collect()
}

/// Returns the host path of a writable bind mount, or of a writable volume with `o=bind,device=PATH`. A volume
/// that has no options in the spec may be an external one that binds a path. From level 3, this returns its name.
pub fn written_path(mount: &Mount, level: u32) -> Option<&str> {
    let driver = &mount.volume.driver;
    let is_bind = |flags: &String| flags.split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    match mount.kind() {
        _ if mount.read_only => None,
        MountKind::Bind => Some(&mount.source),
        MountKind::Volume
            if matches!(driver.name.as_str(), "" | "local")
                && driver.options.get("o").is_some_and(is_bind) =>
        {
            driver.options.get("device").map(String::as_str)
        }
        _ if mount.is_local_volume() && level >= feature_level::EXTERNAL_VOLUMES => Some(&mount.source),
        MountKind::Volume | MountKind::Tmpfs => None,
    }
}

/// Removes `.`, `..` and surplus slashes, as the Docker Engine does with the source of a bind mount.
pub fn normalized(path: &str) -> String {
    let mut clean = PathBuf::new();
    for component in Path::new(path).components() {
        match component {
            Component::ParentDir => drop(clean.pop()),
            other => clean.push(other),
        }
    }
    clean.to_string_lossy().into_owned()
}

/// Returns the pins with this id or directory.
pub fn named<'a>(state: &'a ClusterState, reference: &str) -> Vec<&'a DirectoryPin> {
    let by_id = state.directory_pins.get(reference);
    let by_path = state.directory_pins.by(By::Name, reference);
    by_id.into_iter().chain(by_path).map(|pin| &**pin).collect()
}

/// Returns the command that moves the pin to `node`.
pub fn choose_command(state: &ClusterState, pin: &DirectoryPin, node: &str) -> String {
    let reference = match named(state, &pin.directory).len() == 1 && !is_record_name(state, &pin.directory) {
        true => &pin.directory,
        false => &pin.id,
    };
    format!("skep volume choose {} node:{node}", quote(reference))
}
