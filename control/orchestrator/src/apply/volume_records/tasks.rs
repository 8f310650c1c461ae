//! Binds a task to its volumes when it is created, when it gets a node, and when it starts.

use skep_model::*;

use super::lifecycle::{
    add_owner, add_user, create, establish, relocate, start_generation, start_generation_from_backup, update,
};
use super::pins::{pin_task, recall_readers};
use crate::apply::context::ApplyContext;
use crate::state::{By, ClusterState, should_run};
use crate::volume_data::local_volumes;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::lookup::{Affinity, LocalMount};
use crate::volume_data::records::start_decision::{Decision, decide, may_adopt};
use crate::volume_data::records::{duplicates, lookup, pins, unrecorded};

/// Pins a new task's slot to its volumes, and stores the volumes' node in the task.
pub fn on_created(state: &mut ClusterState, at: ApplyContext, task: &mut Task) {
    if task.preassigned || task.spec.container.mounts.is_empty() {
        return;
    }
    record_imported_volumes(state, at, task);
    pin_task(state, task);
    let records = pins::task_records(state, task);
    let with_data = |record: &&&VolumeRecord| record.has_data() && !lookup::is_lost(state, record);
    if let Some(record) = records.iter().find(with_data) {
        task.volume_node.clone_from(&record.node_id);
    }
}

/// Creates the records for the volumes that the task's slot has used in Docker Swarm, if this is its first
/// task after the import.
fn record_imported_volumes(state: &mut ClusterState, at: ApplyContext, task: &Task) {
    let service = state.services.get(&task.service_id);
    if service.is_none_or(|service| service.import.is_none()) || !state.nodes.contains_key(&task.volume_node)
    {
        return;
    }
    let is_own = |other: &Task| other.slot == task.slot && other.startup_until.is_some();
    if state
        .tasks
        .by(By::Service, &task.service_id)
        .any(|other| is_own(other))
    {
        return;
    }
    for mount in lookup::mounts(state, task) {
        if local_volumes::record(state, &task.volume_node, &mount.name).is_none() {
            let id = create(state, at, &task.volume_node, &mount.name);
            update(state, &id, |record| record.is_established = true);
        }
    }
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
    for mount in mounts.iter().filter(|mount| mount.needs_record()) {
        if local_volumes::record(state, &task.node_id, &mount.name).is_none() {
            let earlier_host = abandoned_host(state, mount)
                .or_else(|| missed_host(state, &task, mount))
                .or_else(|| occupied_host(state, &task, mount));
            let id = create(state, at, &task.node_id, &mount.name);
            update(state, &id, |record| record.earlier_host = earlier_host);
        }
    }
    pin_task(state, &task);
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

/// Returns the host of a pinned volume of the mount's name that no service uses any more. The service that is
/// about to own a new volume may be the old one under a new name.
fn abandoned_host(state: &ClusterState, mount: &LocalMount) -> Option<String> {
    let is_abandoned = |record: &&VolumeRecord| {
        let mut tasks = record.users.iter().flat_map(|user| lookup::tasks_of(state, user));
        !record.owners.is_empty()
            && record.has_data()
            && !lookup::is_gone(state, record)
            && !tasks.any(should_run)
    };
    let records = local_volumes::named(state, &mount.name).filter(|_| mount.affinity == Affinity::Owner);
    let newest = records
        .filter(is_abandoned)
        .max_by_key(|record| record.last_started_at)?;
    Some(newest.hostname.clone())
}

/// Returns the only host with an unrecorded volume of the mount's name, if the task is about to own a new volume
/// elsewhere, for example because that host is down. Constraints that rule the host out are the user's choice.
fn missed_host(state: &ClusterState, task: &Task, mount: &LocalMount) -> Option<String> {
    let node_id = unrecorded::only_node(state, &mount.name).filter(|id| **id != task.node_id)?;
    // Docker also creates a volume for a task that only reads it.
    let mut users = local_volumes::live_users(state, node_id, std::slice::from_ref(&mount.name));
    let is_missed =
        mount.affinity == Affinity::Owner && lookup::allows(state, task, node_id) && users.next().is_none();
    is_missed.then(|| state.name_of_node(node_id).to_string())
}

/// Returns the host of a pinned volume of the mount's name, if its owner has a host port of the task, which is
/// about to own a new volume elsewhere. The task's service may be that owner, renamed and changed at once.
fn occupied_host(state: &ClusterState, task: &Task, mount: &LocalMount) -> Option<String> {
    if state.level() < feature_level::DATABASES || mount.affinity != Affinity::Owner {
        return None;
    }
    let service = state.services.get(&task.service_id)?;
    let may_be_renamed = |owner: &String| {
        lookup::slot_of(state, owner).is_some_and(|(other, _)| {
            pins::share_host_port(&other.ports, &task.ports) && !duplicates::are_peers(service, other)
        })
    };
    let record = local_volumes::named(state, &mount.name).find(|record| {
        record.has_data()
            && !lookup::is_gone(state, record)
            && lookup::allows(state, task, &record.node_id)
            && record.owners.iter().any(may_be_renamed)
    })?;
    Some(record.hostname.clone())
}

/// Relocates the volume `id`, which has no data, to the task's node. There is one exception: that node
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
    let mut owners = record.owners.clone();
    owners.retain(|owner| users.contains(owner));
    match local_volumes::record(state, &task.node_id, &record.name).map(|other| other.id.clone()) {
        Some(other) if !has_backup => {
            state.volumes.remove(id);
            let is_elsewhere = |host: &String| !task.preassigned && host != state.name_of_node(&task.node_id);
            if let Some(host) = record.earlier_host.clone().filter(is_elsewhere) {
                update(state, &other, |other| other.earlier_host = Some(host));
            }
            users.iter().for_each(|user| add_user(state, &other, user));
            owners.iter().for_each(|owner| add_owner(state, &other, owner));
        }
        _ => {
            update(state, id, |record| {
                (record.users, record.owners) = (users, owners)
            });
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
            match group.backup_of(lost).filter(|_| !group.is_unpinned()) {
                Some(backup) => {
                    start_generation_from_backup(record, at, VolumeSource::Backup, backup);
                    record.restored = Some(backup.clone());
                }
                None if group.is_unpinned() && lost.state() == VolumeState::Mismatch => {
                    start_generation(record, at, VolumeSource::Existing)
                }
                None => {
                    start_generation(record, at, VolumeSource::Adopt);
                    if !group.is_unpinned() && lookup::is_lost(group.state, lost) {
                        record.earlier_host = Some(lost.hostname.clone());
                        record.copied_to = unrecorded::replacement(group.state, lost).cloned();
                    }
                }
            }
            record.resumes = lost.generation;
        });
    }
}

/// Called when a task's process has started. For each of its volumes that adopts the node's existing data
/// (`Adopt`), notes in the `VolumeRecord` that the node has the data. For other volumes, a running task is no
/// proof of that, because it may have started on an earlier generation. They wait for the node's report.
///
/// `is_data_non_local` comes from the node's report, and is stored in the task if its volumes may be elsewhere.
pub fn on_started(state: &mut ClusterState, at: ApplyContext, task: &mut Task, is_data_non_local: bool) {
    task.is_data_non_local |= is_data_non_local && local_volumes::may_be_elsewhere(state, task);
    let task = &*task;
    for mount in lookup::mounts(state, task) {
        let Some(record) = local_volumes::record(state, &task.node_id, &mount.name) else {
            continue;
        };
        // A reader may be older than the record. Its node has then written no marker.
        let is_new = mount.needs_record()
            && !record.is_established
            && record.source() == VolumeSource::Adopt
            && record.state() != VolumeState::External;
        let was_gone = lookup::is_gone(state, record) && may_adopt(state, record);
        let id = record.id.clone();
        if mount.is_written && mount.creates_pin() {
            update(state, &id, |record| record.last_started_at = at.now);
        }
        if is_new && task.is_data_non_local {
            update(state, &id, |record| record.set_state(VolumeState::External));
        } else if is_new || was_gone {
            establish(state, at, &id);
            recall_readers(state, &id);
        }
    }
}
