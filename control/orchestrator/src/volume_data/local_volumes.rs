//! Determines which local volumes a task uses, finds the managers' `VolumeRecord` for each, and lists the
//! nodes that the task must avoid during a move or a restore. Also decides when a constraint is ignored in
//! favor of moved data (`skep.volume.ignore-constraints`). `volume/moves.rs` decides what can be moved.

use std::collections::{BTreeMap, BTreeSet};

use skep_model::*;
use skep_template::{TemplateValues, expand};

use super::bind_mounts;
use crate::errors::suggest;
use crate::indexed_table::pair;
use crate::state::*;
use crate::{constraint, placement_labels};

/// Returns the service's current labels. If the service was removed, returns the labels that it had when the
/// task was created.
pub fn labels_of<'a>(state: &'a ClusterState, task: &'a Task) -> &'a Labels {
    let service = state.services.get(&task.service_id);
    service.map_or(&task.service.labels, |service| &service.spec.labels)
}

/// Returns the directories that the task mounts and that are listed in the label `skep.volume.bind-mounts`.
pub fn labelled_dirs<'a>(state: &'a ClusterState, task: &'a Task) -> impl Iterator<Item = &'a str> {
    let is_bound =
        |dir: &str| bind_mounts::bind_sources(&task.spec).any(|source| bind_mounts::is_within(source, dir));
    bind_mounts::from_labels(labels_of(state, task)).filter(move |dir| is_bound(dir))
}

/// The task's mounts of named local volumes. Their sources may be templates.
pub fn local_mounts(task: &Task) -> impl Iterator<Item = &Mount> {
    let mounts = task.spec.container.mounts.iter();
    mounts.filter(|mount| mount.is_local_volume())
}

/// Returns the names of the task's local volumes, with templates expanded. Includes the directories in the
/// label `skep.volume.bind-mounts`.
pub fn task_volumes(state: &ClusterState, task: &Task) -> BTreeSet<String> {
    let named = local_mounts(task).map(|mount| expanded(state, task, &mount.source));
    named
        .chain(labelled_dirs(state, task).map(str::to_string))
        .collect()
}

/// The volumes from [`task_volumes`] that the task may write to.
pub fn written_by(state: &ClusterState, task: &Task) -> BTreeSet<String> {
    let named = local_mounts(task).filter(|mount| !mount.read_only);
    let is_written = |dir: &&str| {
        let mut mounts = task.spec.container.mounts.iter();
        mounts.any(|mount| !mount.read_only && bind_mounts::is_within(&mount.source, dir))
    };
    let dirs = labelled_dirs(state, task).filter(is_written).map(str::to_string);
    named
        .map(|mount| expanded(state, task, &mount.source))
        .chain(dirs)
        .collect()
}

/// Whether the task uses one of these volumes, on any node. `volumes` may also name directories. A bind mount
/// of such a directory counts even if the label `skep.volume.bind-mounts` does not list it, because a
/// deployment may remove the label in the middle of a move.
pub fn uses(state: &ClusterState, task: &Task, volumes: &[String]) -> bool {
    let is_moved = |source: &str| volumes.iter().any(|dir| bind_mounts::is_within(source, dir));
    local_mounts(task).any(|mount| is_one_of(state, task, mount, volumes))
        || labelled_dirs(state, task).any(|dir| volumes.iter().any(|volume| volume == dir))
        || bind_mounts::bind_sources(&task.spec).any(is_moved)
}

/// Whether [`written_by`] includes this volume.
pub fn writes(state: &ClusterState, task: &Task, name: &String) -> bool {
    let names = std::slice::from_ref(name);
    local_mounts(task).any(|mount| !mount.read_only && is_one_of(state, task, mount, names))
        || bind_mounts::is_dir(name) && written_by(state, task).contains(name)
}

/// Whether the mount's volume is one of `volumes`. Computes no name unless the source is a template, because
/// callers ask this for each volume of a task.
fn is_one_of(state: &ClusterState, task: &Task, mount: &Mount, volumes: &[String]) -> bool {
    match mount.source.contains('{') {
        true => volumes.contains(&expanded(state, task, &mount.source)),
        false => volumes.contains(&mount.source),
    }
}

/// Whether the volume's name depends on the node, or differs for each new task.
pub fn has_variable_name(mount: &Mount) -> bool {
    is_variable(&mount.source)
}

/// Whether the template's value depends on the node, or differs for each new task.
pub fn is_variable(template: &str) -> bool {
    let mut fields = [".Node", ".Task.ID", ".Task.Name"].into_iter();
    template.contains("{{") && fields.any(|field| template.contains(field))
}

/// Whether each new task gets a different volume.
pub fn is_named_after_task(mount: &Mount) -> bool {
    has_variable_name(mount)
        && [".Task.ID", ".Task.Name"]
            .iter()
            .any(|field| mount.source.contains(field))
}

/// Returns the task's slot in the format of [`VolumeRecord::users`].
pub fn user_of(task: &Task) -> String {
    format!("{}.{}", task.service.name, task.slot)
}

/// Returns the record of the volume with this name on the node.
pub fn record<'a>(state: &'a ClusterState, node_id: &NodeId, name: &str) -> Option<&'a VolumeRecord> {
    let mut records = state.volumes.by(By::NodeAndName, &pair(node_id, name));
    records.next().map(|record| &**record)
}

/// Returns the volumes of this name whose [`VolumeRecord::users`] include `user`.
pub fn named_and_used_by<'a>(
    state: &'a ClusterState,
    name: &str,
    user: &str,
) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
    state
        .volumes
        .by(By::UserAndName, &pair(user, name))
        .map(|record| &**record)
}

/// The volumes of this name on all nodes.
pub fn named<'a>(state: &'a ClusterState, name: &str) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
    state.volumes.by(By::Name, name).map(|record| &**record)
}

/// Returns the volumes whose [`VolumeRecord::users`] include `user`.
pub fn used_by<'a>(state: &'a ClusterState, user: &str) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
    state.volumes.by(By::Service, user).map(|record| &**record)
}

/// Returns the node with the data of the volume `name`. Returns `None` unless exactly one volume of this name
/// has data.
pub fn only_node<'a>(state: &'a ClusterState, name: &str) -> Option<&'a Node> {
    let with_data = named(state, name).filter(|record| record.has_data());
    let mut nodes = with_data.filter_map(|record| state.nodes.get(&record.node_id));
    nodes
        .next()
        .filter(|_| nodes.next().is_none())
        .map(|node| &**node)
}

/// Whether to accept a node's report that the task's data is not stored on that node. Such reports are needed
/// because an `external` volume on NFS or with a plugin looks local in the spec. They are ignored if the task
/// has the label `skep.volume.affinity`, or mounts a directory in `skep.volume.bind-mounts`.
pub fn may_be_elsewhere(state: &ClusterState, task: &Task) -> bool {
    !labels_of(state, task).contains_key(placement_labels::AFFINITY_LABEL)
        && labelled_dirs(state, task).next().is_none()
}

/// The source of a mount, with its templates expanded.
pub fn expanded(state: &ClusterState, task: &Task, source: &str) -> String {
    #[cfg(test)]
    crate::shared_map::VISITS.set(crate::shared_map::VISITS.get() + 1);
    if !source.contains("{{") {
        return source.to_string();
    }
    let node_id = if task.node_id.is_empty() {
        &task.volume_node
    } else {
        &task.node_id
    };
    let name = task_name(task);
    let values = TemplateValues {
        service_id: &task.service_id,
        service_name: &task.service.name,
        service_labels: Some(&task.service.labels),
        node_id,
        node_hostname: state.nodes.get(node_id).map_or("", |node| node_name(node)),
        task_id: &task.id,
        task_name: &name,
        task_slot: if task.slot == 0 {
            node_id.to_string()
        } else {
            task.slot.to_string()
        },
        ..TemplateValues::default()
    };
    // If the template fails, use the unexpanded text. The node rejects such a task, so the text matches no
    // volume in use.
    expand(source, &values).unwrap_or_else(|_| source.to_string())
}

/// For each slot of the service, finds the node that holds the slot's local volumes. This is the node where
/// the slot's newest task ran.
pub fn nodes_by_slot(state: &ClusterState, service_id: &ServiceId) -> BTreeMap<u64, NodeId> {
    let mut newest: BTreeMap<u64, &Task> = BTreeMap::new();
    for task in state
        .tasks
        .by(By::Service, service_id)
        .filter(|t| placement_labels::has_local_data(&t.spec) || labelled_dirs(state, t).next().is_some())
    {
        if task.preassigned || (node_with_data(task).is_empty() && !task.is_data_non_local) {
            continue;
        }
        let current = newest.entry(task.slot).or_insert(task);
        if (task.meta.created_at, &task.id) > (current.meta.created_at, &current.id) {
            *current = task;
        }
    }
    newest
        .into_iter()
        .map(|(slot, task)| (slot, node_with_data(task).clone()))
        .collect()
}

/// The id of the node that has the data of the task's local volumes; empty if the task's slot has no data on
/// a node.
pub fn node_with_data(task: &Task) -> &NodeId {
    if task.is_data_non_local {
        NodeId::NONE
    } else if task.ran_at.is_some() && !task.is_data_moved {
        &task.node_id
    } else {
        &task.volume_node
    }
}

/// Returns the tasks that must end before the move's last pass: those that use the data on the source, and
/// those that read the directories on the target, which the data replaces.
pub fn move_users<'a>(
    state: &'a ClusterState,
    volume_move: &'a VolumeMove,
) -> impl Iterator<Item = &'a Task> {
    let nodes = [&volume_move.from, &volume_move.to].into_iter();
    nodes.flat_map(move |node_id| live_users(state, node_id, &volume_move.volumes))
}

/// The tasks whose containers may use one of these volumes on the node.
pub fn live_users<'a>(
    state: &'a ClusterState,
    node_id: &'a NodeId,
    volumes: &'a [String],
) -> impl Iterator<Item = &'a Task> {
    let tasks = state.tasks.by(By::LiveOn, node_id).map(|task| &**task);
    tasks.filter(move |task| uses(state, task, volumes))
}

/// Describes the backup, restore or restore test that is running on one of these volumes on the node, if any.
pub fn describe_active_job(state: &ClusterState, node_id: &NodeId, volumes: &[String]) -> Option<String> {
    state.volume_jobs.values().find_map(|job| {
        let volume = job.first_shared_volume(node_id, volumes)?;
        let kind = job.kind().as_str();
        Some(format!(
            "a {kind} of {volume} is under way: wait for it ('skep volume job ls'), or end it ({})",
            suggest(state.level(), "skep volume job cancel", volume)
        ))
    })
}

/// Returns the restore jobs in the swap phase, whose tasks must be stopped.
pub fn swapping_jobs(state: &ClusterState) -> impl Iterator<Item = &VolumeJob> {
    let jobs = state.volume_jobs.values().map(|job| &**job);
    jobs.filter(|job| job.phase() == VolumeJobPhase::Swapping)
}

/// Whether a move is stopping the task.
pub fn is_stopped_by_move(state: &ClusterState, task: &Task) -> bool {
    let mut moves = state.volume_moves.values();
    moves.any(|volume_move| {
        let stops_tasks = match volume_move.phase() {
            MovePhase::Stopping => volume_move.from == task.node_id || volume_move.to == task.node_id,
            MovePhase::Sending => volume_move.to == task.node_id,
            _ => false,
        };
        stops_tasks && uses(state, task, &volume_move.volumes)
    })
}

/// Why a task waits, as its status shows it.
#[derive(Clone)]
pub struct Wait {
    pub text: String,
    pub reason: ErrorReason,
}

impl From<String> for Wait {
    fn from(text: String) -> Wait {
        let reason = ErrorReason::Other;
        Wait { text, reason }
    }
}

/// A node that must not run a task, and why.
pub struct NodeExclusion {
    pub node_id: NodeId,
    pub wait: Wait,
}

impl NodeExclusion {
    pub fn new(node_id: &NodeId, wait: impl Into<Wait>) -> NodeExclusion {
        let (node_id, wait) = (node_id.clone(), wait.into());
        NodeExclusion { node_id, wait }
    }
}

/// Returns the nodes on which the task would find partial or stale data.
///
/// Both nodes of a move are excluded from the moment its tasks stop until its outcome is decided. After that,
/// the node with the invalid copy stays excluded until it reports that the copy has been retained or
/// removed. A node is also excluded while a restore swaps the task's data there.
pub fn excluded_nodes(state: &ClusterState, task: &Task) -> Vec<NodeExclusion> {
    let mut exclusions = Vec::new();
    let mut exclude = |node_id: &NodeId, text: String| exclusions.push(NodeExclusion::new(node_id, text));
    for volume_move in state.volume_moves.values() {
        let (source, target) = match volume_move.phase() {
            MovePhase::Waiting => (false, false),
            MovePhase::Copying => (false, true),
            MovePhase::Stopping | MovePhase::Sending => (true, true),
            MovePhase::Moved => (!volume_move.source.is_done, false),
            MovePhase::Failed => (false, !volume_move.target.is_done),
        };
        if !(source || target) || !uses(state, task, &volume_move.volumes) {
            continue;
        }
        let from = state.name_of_node(&volume_move.from);
        let to = state.name_of_node(&volume_move.to);
        let text = format!(
            "waiting for the move of {} from {from} to {to}",
            volume_move.volumes.join(", ")
        );
        if source {
            exclude(&volume_move.from, text.clone());
        }
        if target {
            exclude(&volume_move.to, text);
        }
    }
    for job in swapping_jobs(state).filter(|job| uses(state, task, &job.volumes)) {
        let volumes = job.volumes.join(", ");
        let node = state.name_of_node(&job.node_id);
        exclude(
            &job.node_id,
            format!("waiting for the restore of {volumes} on {node}"),
        );
    }
    exclusions
}

/// Whether the task may run on the node that has its data, even though that node does not meet all
/// `constraints`. This requires the label `skep.volume.ignore-constraints`. Also, every unmet constraint must
/// name a single node.
pub fn is_unpinned(
    state: &ClusterState,
    task: &Task,
    constraints: &[constraint::Constraint],
    node: &Node,
) -> bool {
    let label = labels_of(state, task).get(placement_labels::IGNORE_CONSTRAINTS_LABEL);
    label.is_some_and(|value| value == "true")
        && constraints.iter().all(|rule| rule.is_pin() || rule.is_met(node))
}
