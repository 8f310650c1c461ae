//! Finds the records of a task's volumes, and checks properties of a single record.

use skep_model::*;

use crate::state::*;
use crate::volume_data::backup_labels::exclusion;
use crate::volume_data::local_volumes;
use crate::{constraint, imported_services, placement_labels};

/// A host may rejoin up to this long before its old node is marked down, and still count as the same host.
const REJOIN_TOLERANCE: Nanos = 60 * SECOND;

/// A local volume that a task mounts, or a directory in the label `skep.volume.folders`.
pub struct LocalMount {
    pub name: String,
    /// Whether the volume belongs to the task's slot, wherever that slot runs. If false, each node has its
    /// own volume, as for a global service.
    pub follows_slot: bool,
    /// Whether the managers must keep a `VolumeRecord` for the volume. False if the task only reads the
    /// volume, or if the volume is a cache.
    pub needs_record: bool,
}

/// Returns the task's local mounts, except mounts whose volume is named after the task.
pub fn mounts(state: &ClusterState, task: &Task) -> Vec<LocalMount> {
    let Some(service) = state.services.get(&task.service_id) else {
        return Vec::new();
    };
    if task.spec.container.mounts.is_empty() {
        return Vec::new();
    }
    let stays = placement_labels::stays_with_data(service);
    let is_persistent = stays || exclusion(service, task).is_none();
    let written = local_volumes::written_by(state, task);
    let named = local_volumes::local_mounts(task)
        .filter(|mount| !local_volumes::is_named_after_task(mount))
        .map(|mount| {
            (
                local_volumes::expanded(state, task, &mount.source),
                local_volumes::has_variable_name(mount),
            )
        });
    let dirs = local_volumes::labelled_dirs(state, task).map(|dir| (dir.to_string(), false));
    let mount = |(name, varies): (String, bool)| LocalMount {
        follows_slot: stays && !task.preassigned && !varies,
        needs_record: is_persistent && written.contains(&name),
        name,
    };
    named.chain(dirs).map(mount).collect()
}

/// Returns the volumes that the task's slot has used before and that the task still mounts.
pub fn slot_volumes<'a>(state: &'a ClusterState, task: &Task) -> Vec<&'a VolumeRecord> {
    let mounts = mounts(state, task);
    if mounts.is_empty() {
        return Vec::new();
    }
    let is_mounted = |name: &String| {
        mounts
            .iter()
            .any(|mount| mount.follows_slot && mount.name == *name)
    };
    local_volumes::used_by(state, &local_volumes::user_of(task))
        .filter(|record| record.state() != VolumeState::External && is_mounted(&record.name))
        .collect()
}

/// Returns the volumes that determine where the task runs: the volumes of its slot, and the volumes that it
/// inherits or shares with another service.
pub fn task_records<'a>(state: &'a ClusterState, task: &Task) -> Vec<&'a VolumeRecord> {
    let mut records = slot_volumes(state, task);
    for mount in mounts(state, task) {
        if records.iter().any(|record| record.name == mount.name) {
            continue;
        }
        let pinned = records.iter().find(|record| is_pinned(state, record));
        let previous_node = imported_services::pinned_node(state, task).unwrap_or(&task.volume_node);
        let node_id = pinned.map_or(previous_node, |record| &record.node_id);
        let fits = |record: &&VolumeRecord| {
            let was_on_node = record.node_id == node_id || record.previous_nodes.contains(node_id);
            was_on_node || !state.nodes.contains_key(node_id) || is_lost(state, record)
        };
        let found = match mount.follows_slot {
            true => shared_volume(state, task, &mount.name).filter(fits),
            false => host_volume(state, &task.node_id, &mount.name),
        };
        records.extend(found);
    }
    records
}

/// Returns the existing volume called `name` that the task can share. There must be exactly one such volume,
/// and the task must be allowed to use it. Replicas that mount the same name do not share: each gets its own
/// volume.
fn shared_volume<'a>(state: &'a ClusterState, task: &Task, name: &str) -> Option<&'a VolumeRecord> {
    let mut records = local_volumes::named(state, name).filter(|record| has_history(state, record));
    let record = records.next().filter(|_| records.next().is_none())?;
    let is_allowed = !record.previous_nodes.is_empty() || allows(state, task, &record.node_id);
    // The tasks of a job do not share a volume, so that they can spread over the nodes.
    let is_same_job =
        |user: &String| slot_of(state, user).is_some_and(|(service, _)| service.id == task.service_id);
    let is_taken = task.job_iteration.is_some() && record.users.iter().any(is_same_job);
    (is_allowed && !is_taken && local_volumes::exclusive_volumes(state, task).contains(name))
        .then_some(record)
}

/// Returns the node's volume called `name`. If there is none, returns a volume of that name that was lost
/// when an earlier node with the same host name was removed.
fn host_volume<'a>(state: &'a ClusterState, node_id: &NodeId, name: &str) -> Option<&'a VolumeRecord> {
    let hostname = node_name(state.nodes.get(node_id)?);
    local_volumes::record(state, node_id, name).or_else(|| {
        local_volumes::named(state, name)
            .find(|record| record.users.is_empty() && record.hostname == hostname && is_lost(state, record))
    })
}

/// Whether the task's constraints allow the node. True for a node that was removed.
pub fn allows(state: &ClusterState, task: &Task, node_id: &NodeId) -> bool {
    let node = state.nodes.get(node_id);
    node.is_none_or(|node| constraint::allows_node(&task.spec, node))
}

/// Builds a placeholder task, without an id, for a slot of the service.
pub fn placeholder(service: &Service, slot: u64) -> Task {
    Task {
        service_id: service.id.clone(),
        service: Annotations {
            name: service.spec.name.clone(),
            labels: service.spec.labels.clone(),
        }
        .into(),
        slot,
        spec: service.spec.task.clone(),
        ..Task::default()
    }
}

/// The service and the slot of an entry in [`VolumeRecord::users`], if the service exists.
pub fn slot_of<'a>(state: &'a ClusterState, user: &str) -> Option<(&'a Service, u64)> {
    let (name, slot) = user.rsplit_once('.')?;
    Some((state.service_named(name)?, slot.parse().ok()?))
}

/// Returns the tasks of an entry in [`VolumeRecord::users`], including those that have ended.
pub fn tasks_of<'a>(state: &'a ClusterState, user: &str) -> impl Iterator<Item = &'a Task> + use<'a> {
    slot_of(state, user).into_iter().flat_map(|(service, slot)| {
        let tasks = state.tasks.by(By::Service, &service.id).map(|task| &**task);
        tasks.filter(move |task| !task.preassigned && task.slot == slot)
    })
}

/// The tasks on the volume's node whose containers may use it.
pub fn live_tasks<'a>(state: &'a ClusterState, record: &'a VolumeRecord) -> impl Iterator<Item = &'a Task> {
    local_volumes::live_users(state, &record.node_id, std::slice::from_ref(&record.name))
}

/// Whether the volume has moved away from `node_id`, but a task that uses it is still supposed to run there.
pub fn has_stray_task(state: &ClusterState, record: &VolumeRecord, node_id: &NodeId) -> bool {
    let mut tasks = local_volumes::live_users(state, node_id, std::slice::from_ref(&record.name));
    node_id != record.node_id
        && tasks.any(|task| should_run(task) && record.users.contains(&local_volumes::user_of(task)))
}

/// Whether the volume's node was removed from the swarm. A node that is only down does not count.
pub fn is_lost(state: &ClusterState, record: &VolumeRecord) -> bool {
    !state.nodes.contains_key(&record.node_id)
}

/// Whether the tasks that use the volume must run on its node. This is not the case for a new volume on which
/// no task has run, so a task that fails to start there may be scheduled elsewhere.
pub fn is_pinned(state: &ClusterState, record: &VolumeRecord) -> bool {
    let is_in_use = || state.may_run(&record.node_id) && live_tasks(state, record).next().is_some();
    !is_lost(state, record) && (record.has_data() || is_being_replaced(state, record) || is_in_use())
}

fn has_history(state: &ClusterState, record: &VolumeRecord) -> bool {
    record.state() != VolumeState::External
        && (record.has_data() || record.backup.is_some() || is_pinned(state, record))
}

/// Whether a restore or a move of the volume is in progress.
pub fn is_being_replaced(state: &ClusterState, record: &VolumeRecord) -> bool {
    let name = std::slice::from_ref(&record.name);
    let mut jobs = state.volume_jobs.values();
    let mut moves = state.volume_moves.values();
    jobs.any(|job| {
        job.kind() == VolumeJobKind::Restore && job.first_shared_volume(&record.node_id, name).is_some()
    }) || moves.any(|volume_move| {
        volume_move.from == record.node_id
            && !volume_move.phase().is_decided()
            && volume_move.volumes.contains(&record.name)
    })
}

/// Returns the volume's newest complete standby copy, if it is newer than the recorded backup.
pub fn newest_standby<'a>(state: &'a ClusterState, record: &VolumeRecord) -> Option<&'a VolumeReplication> {
    let name = std::slice::from_ref(&record.name);
    let replications = state
        .volume_replications
        .values()
        .map(|replication| &**replication);
    replications
        .filter(|replication| {
            replication.covers(&record.node_id, name) && state.nodes.contains_key(&replication.to)
        })
        .filter(|replication| {
            replication
                .newest_at()
                .is_some_and(|newest| record.last_backup_at().is_none_or(|at| newest >= at))
        })
        .max_by_key(|replication| replication.newest_at())
}

/// Whether the volume may have data in a backup or a standby copy.
pub fn is_protected(state: &ClusterState, record: &VolumeRecord) -> bool {
    record.backup.is_some() || record.has_unrecorded_backups || newest_standby(state, record).is_some()
}

/// Whether the copy that a node has reported (`replica`) is newer than the data that the managers' `record`
/// describes. A copy of a higher generation is always newer. A copy of the same generation is newer if the
/// record says that this generation has no data yet: the node may have received the data after the record was
/// saved.
pub fn is_newer(record: &VolumeRecord, replica: &VolumeReplica) -> bool {
    replica.marker.generation >= record.generation + u64::from(record.has_data())
}

/// Returns the newest reported copy of the volume, if it is newer than the data that `record` describes.
/// Always `None` unless `record.is_unverified` is set. That flag means that the managers were restored from
/// an old state, and may have forgotten later generations of the volume.
pub fn newer_replica(record: &VolumeRecord) -> Option<&VolumeReplica> {
    let replicas = record.replicas.iter();
    replicas
        .filter(|replica| record.is_unverified && is_newer(record, replica))
        .max_by_key(|replica| replica.marker.generation)
}

/// Returns the volume's valid data on a host that has rejoined the swarm as a new node. A node that joined
/// while the old node was still up does not count: it is a clone of the host, and its data is stale.
pub fn rejoined_replica<'a>(state: &ClusterState, record: &'a VolumeRecord) -> Option<&'a VolumeReplica> {
    let lost_at = match state.nodes.get(&record.node_id) {
        Some(node) if node.state() == NodeState::Down => node.down_since,
        Some(_) => return None,
        None => record.lost_at,
    };
    let has_rejoined = |node: &Node| {
        !node.has_left && lost_at.is_none_or(|at| node.meta.created_at + REJOIN_TOLERANCE >= at)
    };
    let expected = record.marker();
    record.replicas.iter().find(|replica| {
        replica.node_id != record.node_id
            && replica.marker.satisfies(&expected)
            && state
                .nodes
                .get(&replica.node_id)
                .is_some_and(|node| has_rejoined(node))
    })
}

/// Returns the volume that has replaced `lost` in this swarm. The replacement has the same name as `lost`,
/// and one of the same slots in `users`. If `lost` has no users, the replacement must have the same host name
/// instead.
pub fn successor<'a>(state: &'a ClusterState, lost: &VolumeRecord) -> Option<&'a VolumeRecord> {
    local_volumes::named(state, &lost.name).find(|other| match lost.users.is_empty() {
        true => other.hostname == lost.hostname,
        false => other.users.iter().any(|user| lost.users.contains(user)),
    })
}
