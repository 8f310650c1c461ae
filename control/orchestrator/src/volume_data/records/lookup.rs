//! Finds the records of a task's volumes, and checks properties of a single record.

use skep_model::*;

use crate::constraint;
use crate::state::*;
use crate::volume_data::{affinity, local_volumes};

/// A host may rejoin up to this long before its old node is marked down, and still count as the same host.
const REJOIN_TOLERANCE: Nanos = 60 * SECOND;

/// A local volume that a task mounts, or a directory in the label `skep.volume.bind-mounts`.
pub struct LocalMount {
    pub name: String,
    pub affinity: Affinity,
    pub is_written: bool,
    /// Whether no other replica of the service mounts this name.
    pub is_exclusive: bool,
}

/// How a mount ties a task to the volume's data, according to the service's current spec.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Affinity {
    /// The slot is pinned, and stays pinned when the service grows ([`VolumeRecord::owners`]).
    Owner,
    /// The slot is pinned as long as the service has a label that pins all replicas.
    Label,
    /// The task is global, and has such a label. The volume belongs to the host.
    Host,
    /// The task is pinned only if its slot is an owner already, or if it shares a pinned volume.
    Shared,
    /// The task is never pinned.
    Off,
}

impl LocalMount {
    /// Whether the mount pins the slot to the volume of the first node on which it runs.
    pub fn creates_pin(&self) -> bool {
        matches!(self.affinity, Affinity::Owner | Affinity::Label)
    }

    /// Whether the managers must keep a `VolumeRecord` for the volume on the task's node.
    pub fn needs_record(&self) -> bool {
        self.is_written || self.creates_pin()
    }
}

/// Returns the task's local mounts, except mounts whose volume is named after the task.
pub fn mounts(state: &ClusterState, task: &Task) -> Vec<LocalMount> {
    let Some(service) = state.services.get(&task.service_id) else {
        return Vec::new();
    };
    if task.spec.container.mounts.is_empty() {
        return Vec::new();
    }
    let spec = &service.spec;
    let has_label = affinity::pinning_label(spec).is_some();
    let written = local_volumes::written_by(state, task);
    let named = local_volumes::local_mounts(task)
        .filter(|mount| !local_volumes::is_named_after_task(mount))
        .map(|mount| (mount.source.as_str(), local_volumes::has_variable_name(mount)));
    let dirs = local_volumes::labelled_dirs(state, task).map(|dir| (dir, false));
    let mount = |(source, varies): (&str, bool)| {
        let name = local_volumes::expanded(state, task, source);
        let is_written = written.contains(&name);
        let is_exclusive = affinity::is_exclusive(spec, source);
        // The rule is in `docs/concepts/volumes.md`.
        let is_the_slots_own = is_exclusive && !varies;
        let affinity = if affinity::is_disabled(spec) {
            Affinity::Off
        } else if task.preassigned {
            // A global task never moves.
            if has_label { Affinity::Host } else { Affinity::Off }
        } else if is_the_slots_own && (is_written || has_label) {
            // One replica is pinned to its data, and so is each slot of a `{{.Task.Slot}}` volume.
            Affinity::Owner
        } else if has_label {
            Affinity::Label
        } else if varies {
            // A name with `{{.Node.*}}` is scheduled as in Swarm.
            Affinity::Off
        } else {
            // A service that mounts the same name runs with the pinned one.
            Affinity::Shared
        };
        LocalMount {
            name,
            affinity,
            is_written,
            is_exclusive,
        }
    };
    named.chain(dirs).map(mount).collect()
}

/// Returns the volume of the mount's name that the task's slot is pinned to.
pub fn slot_volume<'a>(state: &'a ClusterState, task: &Task, mount: &LocalMount) -> Option<&'a VolumeRecord> {
    let user = local_volumes::user_of(task);
    let record = local_volumes::named_and_used_by(state, &mount.name, &user).next()?;
    let is_owner = mount.affinity == Affinity::Shared && record.owners.contains(&user);
    (mount.creates_pin() || is_owner).then_some(record)
}

/// Returns the volumes that the task's slot is pinned to, and that the task still mounts. Leaves out volumes
/// whose data is not on their node.
pub fn slot_volumes<'a>(state: &'a ClusterState, task: &Task) -> Vec<&'a VolumeRecord> {
    let mounts = mounts(state, task);
    let records = mounts.iter().filter_map(|mount| slot_volume(state, task, mount));
    records
        .filter(|record| record.state() != VolumeState::External)
        .collect()
}

/// Returns the node's volume called `name`. If there is none, returns a volume of that name that was lost
/// when an earlier node with the same host name was removed.
pub fn host_volume<'a>(state: &'a ClusterState, node_id: &NodeId, name: &str) -> Option<&'a VolumeRecord> {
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
    let (name, slot) = parse_user(user)?;
    Some((state.service_named(name)?, slot))
}

/// Splits an entry in [`VolumeRecord::users`] into the service's name and the slot.
pub fn parse_user(user: &str) -> Option<(&str, u64)> {
    let (name, slot) = user.rsplit_once('.')?;
    Some((name, slot.parse().ok()?))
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

/// Whether the volume's node was removed from the swarm. A node that is only down does not count.
pub fn is_lost(state: &ClusterState, record: &VolumeRecord) -> bool {
    !state.nodes.contains_key(&record.node_id)
}

/// Whether the volume's data is known to be gone, because its node was removed or has reported it missing.
pub fn is_gone(state: &ClusterState, record: &VolumeRecord) -> bool {
    is_lost(state, record) || record.is_established && record.state() == VolumeState::Missing
}

/// Whether the tasks that are pinned to the volume must run on its node. This is not the case if the data is
/// gone. Nor is it for a new volume on which no process has started, so a task whose container cannot start
/// there may be scheduled elsewhere.
pub fn is_pinned(state: &ClusterState, record: &VolumeRecord) -> bool {
    let is_in_use = || state.may_run(&record.node_id) && live_tasks(state, record).next().is_some();
    let has_data = record.has_data() && !is_gone(state, record);
    !is_lost(state, record) && (has_data || is_being_replaced(state, record) || is_in_use())
}

/// Whether the volume has, had or is about to get data on a node.
pub fn has_history(state: &ClusterState, record: &VolumeRecord) -> bool {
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
