//! Deletes the records of removed volumes: at once if a user has removed the volume on purpose, and otherwise
//! when nothing refers to the volume any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_model::*;

use crate::state::{By, ClusterState};
use crate::volume_data::local_volumes;
use crate::volume_data::records::lookup;
use crate::volume_data::records::start_decision::{may_be_outdated, pending_scan};

/// Deletes the volume's record, so that the next volume of its name gets a new identity. The volume's backups
/// stay in the repository, and its standby copies stay until they expire.
pub fn forget(state: &mut ClusterState, id: &VolumeId) {
    let Some(record) = state.volumes.remove(id) else {
        return;
    };
    let name = std::slice::from_ref(&record.name);
    let replications = state.volume_replications.values_mut();
    for replication in replications.filter(|replication| replication.covers(&record.node_id, name)) {
        Arc::make_mut(replication)
            .removed_volumes
            .push(record.name.clone());
    }
}

/// Handles `docker volume rm` of a volume's current data. The removal is deliberate if no service names the
/// volume. Otherwise the volume counts as vanished when its node next scans its volumes. A node that is down
/// does not count as a source of newer data here, because tasks were allowed to run on the removed data.
pub fn on_removed_by_user(state: &mut ClusterState, id: &VolumeId) {
    let is_current = |record: &VolumeRecord| {
        !record.is_unverified || pending_scan(state).is_none() && lookup::newer_replica(record).is_none()
    };
    let record = state
        .volumes
        .get(id)
        .filter(|record| is_current(record) && !is_needed(state, record));
    if record.is_some_and(|record| !names_on(state, &record.node_id).contains(&record.name)) {
        forget(state, id);
    }
}

/// Deletes the records of the volumes that have no data on their node, no backup, no standby and no service.
pub fn collect(state: &mut ClusterState) {
    let mut names = BTreeMap::new();
    let mut unused = Vec::new();
    for record in state.volumes.marked(By::Collectable) {
        let name = std::slice::from_ref(&record.name);
        let mut replications = state.volume_replications.values();
        if replications.any(|replication| replication.covers(&record.node_id, name))
            || is_needed(state, record)
            || may_be_outdated(state, record)
        {
            continue;
        }
        // This check comes last, because it reads all services.
        let names = names
            .entry(&record.node_id)
            .or_insert_with(|| names_on(state, &record.node_id));
        if !names.contains(&record.name) {
            unused.push(record.id.clone());
        }
    }
    for id in unused {
        state.volumes.remove(&id);
    }
}

/// Whether a slot is pinned to the volume, or its data is being replaced.
fn is_needed(state: &ClusterState, record: &VolumeRecord) -> bool {
    let name = std::slice::from_ref(&record.name);
    let mut slots = record
        .users
        .iter()
        .filter_map(|user| lookup::slot_of(state, user));
    slots.any(|(service, slot)| local_volumes::uses(state, &lookup::placeholder(service, slot), name))
        || lookup::is_being_replaced(state, record)
}

/// Returns the volumes that the node's live tasks use, and those that the first task of each service would
/// use there. The tasks of removed services do not count.
fn names_on(state: &ClusterState, node_id: &NodeId) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for task in state.tasks.by(By::LiveOn, node_id) {
        if state.services.contains_key(&task.service_id) {
            names.extend(local_volumes::task_volumes(state, task));
        }
    }
    let services = state.services.values();
    for service in services.filter(|service| !service.spec.task.container.mounts.is_empty()) {
        // The tasks of a global service have the slot 0.
        for slot in [0, 1] {
            let task = Task {
                node_id: node_id.clone(),
                ..lookup::placeholder(service, slot)
            };
            names.extend(local_volumes::task_volumes(state, &task));
        }
    }
    names
}
