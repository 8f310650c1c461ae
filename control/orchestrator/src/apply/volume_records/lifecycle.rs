//! Creates volume records, relocates volumes to other nodes, and starts new generations. A generation is one
//! version of a volume's data.

use std::sync::Arc;

use skep_model::id::object_id;
use skep_model::*;

use crate::apply::context::ApplyContext;
use crate::state::{ClusterState, is_live};
use crate::trusted_roots::digest;
use crate::volume::moves::VolumeUsers;
use crate::volume_data::local_volumes;
use crate::volume_data::records::lookup::{self, Affinity};

/// The max number of slots that a volume record lists in `users`. A job with a label that pins it may have
/// many more slots. A slot that is not listed only prefers the node where it ran.
const MAX_USERS: usize = 256;

pub fn update(state: &mut ClusterState, id: &VolumeId, change: impl FnOnce(&mut VolumeRecord)) {
    if let Some(mut record) = state.volumes.edit(id) {
        change(&mut record);
    }
}

/// Creates a `VolumeRecord` for the volume `name` on the node, and returns its id. Whatever data the node
/// already has under that name becomes the volume's data.
pub fn create(state: &mut ClusterState, at: ApplyContext, node_id: &NodeId, name: &str) -> VolumeId {
    // Derive the id from a key that only managers know. A worker then cannot guess the id to claim a volume
    // that was never assigned to it.
    let key = state.cluster.as_ref().map(|cluster| &cluster.commit_proof_key);
    let hash = digest(&format!("{key:?}/{}/{node_id}/{name}", at.index));
    let id = VolumeId::from(object_id(std::array::from_fn(|i| hash[i])));
    let record = VolumeRecord {
        id: id.clone(),
        name: name.to_string(),
        generation: at.index,
        since: at.now,
        node_id: node_id.clone(),
        hostname: state.name_of_node(node_id).to_string(),
        ..VolumeRecord::default()
    };
    state.volumes.insert(id.clone(), Arc::new(record));
    id
}

/// Creates a `VolumeRecord` for each of the node's volumes in `names` that has none. Called before a backup,
/// replication or move. A record is missing if no task has needed one, or if a label was added later.
pub fn ensure_records(state: &mut ClusterState, at: ApplyContext, node_id: &NodeId, names: &[String]) {
    for name in names {
        if local_volumes::record(state, node_id, name).is_some() {
            continue;
        }
        let mut tasks = VolumeUsers::on_node(state, node_id).tasks();
        tasks.retain(|task| local_volumes::task_volumes(state, task).contains(name));
        let has_run = tasks
            .iter()
            .any(|task| task.ran_at.is_some() && local_volumes::node_with_data(task) == node_id);
        let new_pin = |task: &Task| {
            let mount = lookup::mounts(state, task)
                .into_iter()
                .find(|mount| mount.name == *name)?;
            let is_new = mount.creates_pin() && lookup::slot_volume(state, task, &mount).is_none();
            is_new.then(|| (local_volumes::user_of(task), mount.affinity))
        };
        let pins: Vec<(String, Affinity)> = tasks.into_iter().filter_map(new_pin).collect();
        let id = create(state, at, node_id, name);
        update(state, &id, |record| record.is_established = has_run);
        for (user, affinity) in pins {
            match affinity {
                Affinity::Owner => add_owner(state, &id, &user),
                _ => add_user(state, &id, &user),
            }
        }
    }
}

/// Pins the slot `user` to this volume, and to no other volume of the same name.
pub fn add_user(state: &mut ClusterState, id: &VolumeId, user: &str) {
    let Some(record) = state
        .volumes
        .get(id)
        .filter(|record| !record.users.iter().any(|existing| existing == user))
    else {
        return;
    };
    let name = record.name.clone();
    let mut users = record.users.clone();
    if users.len() >= MAX_USERS {
        users.retain(|user| record.owners.contains(user) || lookup::tasks_of(state, user).next().is_some());
    }
    if users.len() < MAX_USERS {
        users.push(user.to_string());
    }
    remove_user(state, &name, user);
    update(state, id, |record| record.users = users);
}

/// Pins the slot `user` to this volume as an owner. It replaces its service's earlier owner.
pub fn add_owner(state: &mut ClusterState, id: &VolumeId, user: &str) {
    let user = user.to_string();
    if state
        .volumes
        .get(id)
        .is_none_or(|record| record.owners.contains(&user))
    {
        return;
    }
    add_user(state, id, &user);
    let service = |user: &str| lookup::parse_user(user).map(|(name, _)| name.to_string());
    update(state, id, |record| {
        if record.users.contains(&user) {
            record.owners.retain(|other| service(other) != service(&user));
            record.owners.push(user);
        }
    });
}

/// Records that the slot `user` is no longer pinned to any volume called `name`.
pub fn remove_user(state: &mut ClusterState, name: &str, user: &str) {
    let existing = local_volumes::named_and_used_by(state, name, user);
    for id in existing.map(|record| record.id.clone()).collect::<Vec<_>>() {
        update(state, &id, |record| {
            record.users.retain(|existing| existing != user);
            record.owners.retain(|existing| existing != user);
        });
    }
}

/// Starts a new generation with a number higher than any generation that is known for the volume.
pub fn start_generation(record: &mut VolumeRecord, at: ApplyContext, source: VolumeSource) {
    let generations = record.replicas.iter().map(|replica| replica.marker.generation);
    record.generation = at.index.max(generations.fold(record.generation, u64::max) + 1);
    record.since = at.now;
    record.set_source(source);
    record.set_state(VolumeState::Unknown);
    record.resumes = 0;
    record.is_established = false;
    record.is_unverified = false;
    record.restored = None;
    record.earlier_host = None;
    record.copied_to = None;
}

/// Starts a new generation from a backup, and records that backup as the volume's latest.
pub fn start_generation_from_backup(
    record: &mut VolumeRecord,
    at: ApplyContext,
    source: VolumeSource,
    backup: &BackupRef,
) {
    start_generation(record, at, source);
    record.has_unrecorded_backups = false;
    record.backup = Some(BackupRef {
        generation: record.generation,
        ..backup.clone()
    });
}

/// Records that the node has the data of the current generation.
pub fn establish(state: &mut ClusterState, at: ApplyContext, id: &VolumeId) {
    update(state, id, |record| {
        record.is_established = true;
        record.resumes = 0;
        record.set_state(VolumeState::InPlace);
    });
    if let Some(record) = state.volumes.get(id).cloned() {
        update_task_volume_nodes(state, at, &record);
    }
}

/// Records that the volume is now on `node_id`, and updates the tasks that use it. If that node already has a
/// volume of the same name, the existing volume is marked as lost.
pub fn relocate(state: &mut ClusterState, at: ApplyContext, id: &VolumeId, node_id: &NodeId) {
    let Some(stored) = state.volumes.get(id).filter(|record| record.node_id != node_id) else {
        return;
    };
    let mut record = VolumeRecord::clone(stored);
    if let Some(other) = local_volumes::record(state, node_id, &record.name).map(|other| other.id.clone()) {
        update(state, &other, |other| {
            other.node_id.clear();
            other.lost_at = Some(at.now);
        });
        if state.volumes[other.as_str()].backup.is_none() {
            state.volumes.remove(&other);
        }
    }
    let old = std::mem::replace(&mut record.node_id, node_id.clone());
    record
        .previous_nodes
        .retain(|id| id != node_id && *id != old && state.nodes.contains_key(id));
    update_unpinned_tasks(state, at, &record, &old);
    if record.has_data() {
        record.previous_nodes.push(old);
        update_task_volume_nodes(state, at, &record);
    } else {
        // A generation without data begins on its node. Older tasks there have mounted other data.
        record.since = at.now;
    }
    record.hostname = state.name_of_node(node_id).to_string();
    record.set_state(VolumeState::Unknown);
    state.volumes.insert(id.clone(), Arc::new(record));
}

/// Makes `node_id` the source of the volume's replications. Called when the volume's host has rejoined the
/// swarm under the new id `node_id`, and still has the data.
pub fn transfer_replications(state: &mut ClusterState, record: &VolumeRecord, node_id: &NodeId) {
    let name = std::slice::from_ref(&record.name);
    let replications = state.volume_replications.values_mut();
    for replication in replications
        .filter(|replication| replication.covers(&record.node_id, name) && replication.to != node_id)
    {
        Arc::make_mut(replication).from = node_id.clone();
    }
}

/// Updates [`Task::volume_node`] in the tasks that use the volume.
fn update_task_volume_nodes(state: &mut ClusterState, at: ApplyContext, record: &VolumeRecord) {
    let name = std::slice::from_ref(&record.name);
    let tasks = record.users.iter().flat_map(|user| lookup::tasks_of(state, user));
    let is_stale = |task: &&Task| match local_volumes::node_with_data(task) {
        // A live task on the volume's node needs no update: its `node_id` already says where the data is.
        _ if is_live(task) && task.node_id == record.node_id && !task.is_data_moved => false,
        node_id => *node_id != record.node_id && !task.is_data_non_local,
    };
    let stale = tasks.filter(|task| is_stale(task) && local_volumes::uses(state, task, name));
    let ids = stale.map(|task| task.id.clone()).collect();
    set_volume_node(state, at, ids, &record.node_id);
}

/// Updates [`Task::volume_node`] in the tasks that have used the volume on the node `old`, but are not in its
/// `users`: jobs, readers and further replicas.
fn update_unpinned_tasks(state: &mut ClusterState, at: ApplyContext, record: &VolumeRecord, old: &NodeId) {
    let name = std::slice::from_ref(&record.name);
    let stale = state.tasks.values().filter(|task| {
        !old.is_empty()
            && local_volumes::node_with_data(task) == old
            && !task.preassigned
            && !record.users.contains(&local_volumes::user_of(task))
            && local_volumes::uses(state, task, name)
    });
    let ids = stale.map(|task| task.id.clone()).collect();
    set_volume_node(state, at, ids, &record.node_id);
}

fn set_volume_node(state: &mut ClusterState, at: ApplyContext, ids: Vec<TaskId>, node_id: &NodeId) {
    for id in ids {
        if let Some(mut task) = state.tasks.edit(&id) {
            task.volume_node.clone_from(node_id);
            task.is_data_moved = task.ran_at.is_some();
            at.touch(&mut task.meta);
        }
    }
}
