//! Stores in the volume records which slots are pinned to them. `volume_data/records/pins.rs` reads the pins.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use super::lifecycle::{add_owner, add_user, remove_user, update};
use crate::apply::directory_pins;
use crate::state::*;
use crate::volume_data::local_volumes;
use crate::volume_data::records::lookup::{self, Affinity, LocalMount};
use crate::volume_data::records::pins;

/// Pins the task's slot to the volumes that the rule gives it.
pub fn pin_task(state: &mut ClusterState, task: &Task) {
    let user = local_volumes::user_of(task);
    // A task that cannot share all its volumes waits alone. As their user, it would link them into one group.
    let may_share = !pins::is_split(state, &pins::task_records(state, task));
    for mount in lookup::mounts(state, task) {
        let is_own = lookup::slot_volume(state, task, &mount).is_some();
        let Some(id) = pin_target(state, task, &mount).filter(|_| is_own || may_share) else {
            continue;
        };
        let is_owner = match mount.affinity {
            Affinity::Owner => !pins::has_other_owner(state, task, &mount.name),
            Affinity::Label => false,
            Affinity::Shared if mount.is_written && task.job_iteration.is_none() => true,
            // Jobs and readers have no data of their own. Each of their tasks looks the volume up again.
            Affinity::Shared | Affinity::Host | Affinity::Off => continue,
        };
        match is_owner {
            true => add_owner(state, &id, &user),
            false => add_user(state, &id, &user),
        }
        recall(state, task, &id);
    }
}

/// Returns the volume that the task is pinned to. If it has none, and the spec pins it, returns the volume on
/// the node where the slot runs or last ran.
fn pin_target(state: &ClusterState, task: &Task, mount: &LocalMount) -> Option<VolumeId> {
    let node_id = match is_live(task) {
        true => &task.node_id,
        false => local_volumes::node_with_data(task),
    };
    let local = local_volumes::record(state, node_id, &mount.name)
        .filter(|_| mount.creates_pin() && state.nodes.contains_key(node_id));
    let pinned = pins::mount_record(state, task, mount);
    // A task that has run elsewhere under `skep.volume.affinity=false` does not return to data that is gone.
    let has_moved_on =
        is_live(task) && should_run(task) && pinned.is_some_and(|record| lookup::is_gone(state, record));
    let record = if has_moved_on {
        local.or(pinned)
    } else {
        pinned.or(local)
    };
    record.map(|record| record.id.clone())
}

/// Makes the planner replace the task if it runs away from the volume `id`, which it is pinned to. A task
/// that no node could take keeps running.
fn recall(state: &mut ClusterState, task: &Task, id: &VolumeId) {
    let is_away = state.volumes.get(id).is_some_and(|record| {
        is_live(task)
            && !record.previous_nodes.contains(&task.node_id)
            && pins::is_stray(state, task, record)
            && !pins::is_split(state, &pins::task_records(state, task))
    });
    if is_away {
        update(state, id, |record| {
            record.previous_nodes.push(task.node_id.clone())
        });
    }
}

/// Recalls the readers that started on other nodes before the volume `id` existed.
pub fn recall_readers(state: &mut ClusterState, id: &VolumeId) {
    let Some(record) = state.volumes.get(id).filter(|record| !record.users.is_empty()) else {
        return;
    };
    let readers = pins::readers(state, &BTreeSet::from([record.name.as_str()]));
    let tasks: Vec<Task> = readers.into_iter().cloned().collect();
    for task in tasks {
        recall(state, &task, id);
    }
}

/// Updates the pins of the service's slots. Call this after the service has got a new spec, and after a
/// scale-down. Both can pin a slot without replacing its task.
pub fn pin_service(state: &mut ClusterState, service_id: &ServiceId) {
    let Some(service) = state.services.get(service_id).cloned() else {
        return;
    };
    directory_pins::sync_service(state, &service);
    if service.spec.task.container.mounts.is_empty() {
        return;
    }
    let mut slots: BTreeMap<u64, Arc<Task>> = BTreeMap::new();
    for task in state.tasks.by(By::Service, service_id) {
        if task.preassigned || task.desired_state >= TaskState::Remove {
            continue;
        }
        let newest = slots.entry(task.slot).or_insert_with(|| task.clone());
        if (task.meta.created_at, &task.id) > (newest.meta.created_at, &newest.id) {
            *newest = task.clone();
        }
    }
    release_label_pins(state, &service);
    // Wait until the planner has chosen which replica remains.
    if service.job.is_none() && replicas_of(&service.spec) <= 1 && slots.len() > 1 {
        return;
    }
    for task in slots.values() {
        pin_task(state, task);
    }
}

/// Removes the pins that a label has made, if the service no longer has such a label.
fn release_label_pins(state: &mut ClusterState, service: &Service) {
    let mounts = lookup::mounts(state, &lookup::placeholder(service, 1));
    for mount in mounts.iter().filter(|mount| !mount.creates_pin()) {
        let is_of_service =
            |user: &&String| lookup::parse_user(user).is_some_and(|(name, _)| name == service.spec.name);
        let users: Vec<String> = local_volumes::named(state, &mount.name)
            .flat_map(|record| {
                record
                    .users
                    .iter()
                    .filter(move |user| !record.owners.contains(user))
            })
            .filter(is_of_service)
            .cloned()
            .collect();
        for user in users {
            remove_user(state, &mount.name, &user);
        }
    }
}
