//! Binds a task to its volumes when it is created, when it gets a node, and when it runs.

use skep_model::*;

use super::lifecycle::{
    add_user, create, establish, relocate, remove_user, start_generation, start_generation_from_backup,
    update,
};
use crate::apply::context::ApplyContext;
use crate::state::{By, ClusterState};
use crate::volume_data::local_volumes;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::lookup;
use crate::volume_data::records::start_decision::{Decision, decide};

/// Adds a new task's slot to the `users` of its volumes, and stores the volumes' node in the task.
pub fn on_created(state: &mut ClusterState, task: &mut Task) {
    if task.preassigned || state.volumes.is_empty() {
        return;
    }
    let user = local_volumes::user_of(task);
    if task.volume_node.is_empty() {
        let slot_records = lookup::slot_volumes(state, task).into_iter();
        let released = slot_records.filter(|record| may_leave_behind(state, task, record));
        for name in released.map(|record| record.name.clone()).collect::<Vec<_>>() {
            remove_user(state, &name, &user);
        }
    }
    let records = lookup::task_records(state, task);
    let with_data = |record: &&&VolumeRecord| record.has_data() && !lookup::is_lost(state, record);
    if let Some(record) = records.iter().find(with_data) {
        task.volume_node.clone_from(&record.node_id);
    }
    for id in records.iter().map(|record| record.id.clone()).collect::<Vec<_>>() {
        add_user(state, &id, &user);
    }
}

/// Whether a redeployed slot may leave its old volume behind and get a new one, as in Swarm. This is allowed
/// if the task's constraints exclude the volume's node. It is also allowed for the second and later replicas
/// of a service if the volume's node is not ready and active. A volume that was moved, backed up or
/// replicated is never left behind.
fn may_leave_behind(state: &ClusterState, task: &Task, record: &VolumeRecord) -> bool {
    let is_available = state.nodes.get(&record.node_id).is_some_and(|node| {
        node.state() == NodeState::Ready && node.spec.availability() == Availability::Active
    });
    let is_replica = task.slot > 1 && !local_volumes::exclusive_volumes(state, task).contains(&record.name);
    record.previous_nodes.is_empty()
        && !lookup::is_protected(state, record)
        && (!lookup::allows(state, task, &record.node_id) || is_replica && !is_available)
}

/// Relocates the task's volumes to its node, and creates records for new volumes.
pub fn on_assigned(state: &mut ClusterState, at: ApplyContext, task_id: &TaskId) {
    let Some(task) = state.tasks.get(task_id).cloned() else {
        return;
    };
    let mounts = lookup::mounts(state, &task);
    if mounts.is_empty() {
        return;
    }
    let before = state.clone();
    let group = VolumeGroup::for_task(&before, &task);
    recover(state, at, &group);
    for record in group
        .volumes
        .iter()
        .filter(|record| record.node_id != task.node_id)
    {
        relocate_to_task(state, at, &record.id, &task);
    }
    for mount in mounts {
        let id = match local_volumes::record(state, &task.node_id, &mount.name) {
            Some(record) => record.id.clone(),
            None if mount.needs_record => create_for_node(state, at, &task.node_id, &mount.name),
            None => continue,
        };
        match mount.follows_slot {
            true => add_user(state, &id, &local_volumes::user_of(&task)),
            false => remove_user(state, &mount.name, &local_volumes::user_of(&task)),
        }
    }
    if task.volume_node.is_empty()
        && group
            .volumes
            .iter()
            .any(|record| !task.preassigned && record.has_data())
        && let Some(mut task) = state.tasks.edit(task_id)
    {
        task.volume_node = task.node_id.clone();
    }
}

/// Creates the `VolumeRecord` for the volume `name` on the node. If live tasks on the node already mount the
/// volume, their slots are added to the record's `users`.
fn create_for_node(state: &mut ClusterState, at: ApplyContext, node_id: &NodeId, name: &str) -> VolumeId {
    let follows = |task: &Task| {
        let mut mounts = lookup::mounts(state, task).into_iter();
        mounts.any(|mount| mount.follows_slot && mount.name == name)
    };
    let tasks = state.tasks.by(By::LiveOn, node_id);
    let readers = tasks.filter(|task| {
        follows(task)
            && lookup::slot_volumes(state, task)
                .iter()
                .all(|other| other.name != name)
    });
    let users: Vec<String> = readers.map(|task| local_volumes::user_of(task)).collect();
    let id = create(state, at, node_id, name);
    users.iter().for_each(|user| add_user(state, &id, user));
    id
}

/// Relocates the volume `id`, which has no data yet, to the task's node. There is one exception: that node
/// already has a volume of the same name, and `id` has no backup to restore. In that case the record of `id`
/// is deleted, and its slots use the node's existing volume.
fn relocate_to_task(state: &mut ClusterState, at: ApplyContext, id: &VolumeId, task: &Task) {
    let Some(record) = state.volumes.get(id).cloned() else {
        return;
    };
    let has_backup = record.source() == VolumeSource::Backup;
    let mut users = record.users.clone();
    if !has_backup && !task.preassigned {
        // Remove the service's other replicas from the volume's `users`. They shared the volume only because
        // they happened to be on the same node.
        let is_sibling = |user: &String| {
            let slot = lookup::slot_of(state, user);
            slot.is_some_and(|(service, slot)| service.id == task.service_id && slot != task.slot)
        };
        users.retain(|user| !is_sibling(user));
    }
    match local_volumes::record(state, &task.node_id, &record.name).map(|other| other.id.clone()) {
        Some(other) if !has_backup => {
            state.volumes.remove(id);
            users.iter().for_each(|user| add_user(state, &other, user));
        }
        _ => {
            update(state, id, |record| record.users = users);
            relocate(state, at, id, &task.node_id);
        }
    }
}

/// Applies the planner's step that recovers a volume. The volume has disappeared from its node, and a task is
/// waiting for it there.
pub fn recover_volume(state: &mut ClusterState, at: ApplyContext, id: &VolumeId) {
    let before = state.clone();
    if let Some(record) = before.volumes.get(id) {
        recover(state, at, &VolumeGroup::for_volume(&before, record));
    }
}

fn recover(state: &mut ClusterState, at: ApplyContext, group: &VolumeGroup) {
    let Decision::Recover(records) = decide(group) else {
        return;
    };
    for lost in records {
        update(state, &lost.id, |record| {
            match group.backup_of(lost) {
                Some(backup) => {
                    start_generation_from_backup(record, at, VolumeSource::Backup, backup);
                    record.restored = Some(backup.clone());
                }
                None => start_generation(record, at, VolumeSource::Adopt),
            }
            record.resumes = lost.generation;
        });
    }
}

/// Called when a task has started running. For each of its volumes that adopts the node's existing data
/// (`Adopt`), notes in the `VolumeRecord` that the node has the data. For other volumes, a running task is no
/// proof of that, because it may have started on an earlier generation. They wait for the node's report.
pub fn on_running(state: &mut ClusterState, at: ApplyContext, task: &Task) {
    for mount in lookup::mounts(state, task) {
        let is_new = |record: &&VolumeRecord| {
            !record.is_established
                && record.source() == VolumeSource::Adopt
                && record.state() != VolumeState::External
        };
        let record = local_volumes::record(state, &task.node_id, &mount.name);
        match record.filter(is_new).map(|record| record.id.clone()) {
            Some(id) if task.is_data_elsewhere => {
                update(state, &id, |record| record.set_state(VolumeState::External));
            }
            Some(id) => establish(state, at, &id),
            None => {}
        }
    }
}
