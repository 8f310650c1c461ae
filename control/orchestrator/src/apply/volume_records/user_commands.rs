//! Applies users' commands on volumes: `skep volume choose`, `skep volume rm`, and the recovery of a lost
//! swarm's volumes.

use std::sync::Arc;

use skep_model::*;

use super::lifecycle::{
    relocate, start_generation, start_generation_from_backup, transfer_replications, update,
};
use super::removal;
use super::reports::request_scans;
use crate::apply::context::{ApplyContext, ApplyResult};
use crate::errors::{failed_precondition, invalid, not_found, suggest};
use crate::state::ClusterState;
use crate::volume_data::local_volumes;
use crate::volume_data::records::group::VolumeGroup;
use crate::volume_data::records::lookup;
use crate::volume_data::records::start_decision::is_unavailable;

pub fn choose(state: &mut ClusterState, at: ApplyContext, c: &ChooseVolume) -> ApplyResult {
    let before = state.clone();
    let record = before
        .volumes
        .get(&c.id)
        .ok_or_else(|| not_found("volume", &c.id))?;
    let group = VolumeGroup::for_volume(&before, record);
    if record.generation != c.generation {
        return Err(failed_precondition(format!(
            "volume {} has changed: run the command again",
            record.name
        )));
    }
    if let Some(record) = group
        .volumes
        .iter()
        .find(|record| lookup::is_being_replaced(&before, record))
    {
        return Err(failed_precondition(format!(
            "a move or a restore of {} is under way: wait for it, or run {}",
            record.name,
            suggest(before.level(), "skep volume job cancel", &record.name)
        )));
    }
    match c.source() {
        VolumeSource::Existing => choose_node(state, at, &group, &c.node_id),
        VolumeSource::Empty | VolumeSource::Backup => replace_data(state, at, &group, c),
        VolumeSource::Adopt | VolumeSource::Wait => {
            Err(invalid("a choice needs a node, a backup or no data"))
        }
    }
}

fn choose_node(
    state: &mut ClusterState,
    at: ApplyContext,
    group: &VolumeGroup,
    node_id: &NodeId,
) -> ApplyResult {
    let before = group.state;
    if !before.nodes.contains_key(node_id) {
        return Err(not_found("node", node_id));
    }
    for record in &group.volumes {
        let other =
            local_volumes::record(before, node_id, &record.name).filter(|other| other.id != record.id);
        if other.is_some_and(|other| lookup::live_tasks(before, other).next().is_some()) {
            let node = before.name_of_node(node_id);
            return Err(failed_precondition(format!(
                "a task on {node} uses another volume named {}",
                record.name
            )));
        }
    }
    let has_sibling = group.volumes.iter().any(|record| record.node_id == node_id);
    for volume in &group.volumes {
        let is_here = volume.node_id == node_id;
        if is_here && volume.state() == VolumeState::InPlace && !volume.is_unverified {
            let mut others = local_volumes::named(before, &volume.name).filter(|other| other.id != volume.id);
            let is_separate = others.any(|other| lookup::live_tasks(before, other).next().is_some());
            update(state, &volume.id, |record| {
                record.is_separate |= is_separate;
                record.restored = None;
                record.earlier_host = None;
            });
            continue;
        }
        let has_replica = volume.replicas.iter().any(|one| one.node_id == node_id);
        let is_missing = match is_here {
            true => matches!(volume.state(), VolumeState::Missing | VolumeState::Absent),
            false => !has_replica && (has_sibling || volume.id != group.volumes[0].id),
        };
        if lookup::rejoined_replica(before, volume).is_some_and(|replica| replica.node_id == node_id) {
            transfer_replications(state, volume, node_id);
        }
        relocate(state, at, &volume.id, node_id);
        let source = match is_missing {
            // The node has reported no data for this volume. Accept any data that it has under the volume's
            // name without a marker file, such as a manual copy.
            true => VolumeSource::Adopt,
            false => VolumeSource::Existing,
        };
        update(state, &volume.id, |record| {
            start_generation(record, at, source);
            // The disk may have been mounted since the node's last report.
            if is_missing && is_here {
                record.resumes = volume.generation;
            }
        });
    }
    Ok(Applied::default())
}

/// Replaces the volumes' data with a backup, or with an empty volume. The replaced data stays on the volumes'
/// nodes under another name.
fn replace_data(
    state: &mut ClusterState,
    at: ApplyContext,
    group: &VolumeGroup,
    c: &ChooseVolume,
) -> ApplyResult {
    let before = group.state;
    if c.source() == VolumeSource::Backup && (before.backup_repository.is_none() || c.backup.id.is_empty()) {
        return Err(not_found("backup", &c.backup.id));
    }
    // The planner restarts the tasks that only read.
    let writers = group.volumes.iter().copied().flat_map(|record| {
        lookup::live_tasks(before, record)
            .filter(move |task| local_volumes::writes(before, task, &record.name))
    });
    let mut running = writers.filter(|task| task.status.state() == TaskState::Running);
    if let Some(task) = running.find(|task| before.may_run(&task.node_id)) {
        return Err(failed_precondition(format!(
            "service {} runs on these volumes: scale it to 0 first, or use 'skep volume restore'",
            task.service.name
        )));
    }
    for volume in &group.volumes {
        let is_gone = is_unavailable(before, volume) || !before.may_run(&volume.node_id);
        let backup = match c.source() {
            VolumeSource::Backup if c.volumes.contains(&volume.name) => Some(&c.backup),
            VolumeSource::Backup if !is_gone => continue,
            VolumeSource::Backup => group.backup_of(volume),
            _ => None,
        };
        update(state, &volume.id, |record| match backup {
            Some(backup) => start_generation_from_backup(record, at, VolumeSource::Backup, backup),
            None => {
                start_generation(record, at, VolumeSource::Empty);
                record.backup = None;
                record.has_unrecorded_backups = false;
            }
        });
    }
    Ok(Applied::default())
}

/// Whether [`import`] must skip the volume, because the swarm already has this volume or one that replaced
/// it.
fn is_taken(state: &ClusterState, record: &VolumeRecord) -> bool {
    state.volumes.contains_key(&record.id) || lookup::successor(state, record).is_some()
}

pub fn import(state: &mut ClusterState, at: ApplyContext, c: &ImportVolumes) -> ApplyResult {
    if state.backup_repository.is_none() {
        return Err(failed_precondition("the swarm has no backup repository"));
    }
    let count = state.volumes.len();
    for lost in &c.volumes {
        if is_taken(state, lost) {
            continue;
        }
        let record = VolumeRecord {
            id: lost.id.clone(),
            name: lost.name.clone(),
            generation: lost.generation,
            version: lost.version,
            since: at.now,
            hostname: lost.hostname.clone(),
            users: lost.users.clone(),
            owners: lost.users.clone(),
            backup: lost.backup.clone(),
            is_established: true,
            is_unverified: true,
            ..VolumeRecord::default()
        };
        state.volumes.insert(record.id.clone(), Arc::new(record));
    }
    // Request volume reports from the nodes, because surviving hosts may have newer data than the backups.
    if state.volumes.len() > count {
        request_scans(state, at);
    }
    Ok(Applied::default())
}

pub fn forget(state: &mut ClusterState, c: &ForgetVolume) -> ApplyResult {
    let records = local_volumes::named(state, &c.volume);
    let chosen = records.filter(|record| c.node_id.is_empty() || record.node_id == c.node_id);
    for id in chosen.map(|record| record.id.clone()).collect::<Vec<_>>() {
        removal::forget(state, &id);
    }
    let failovers = state
        .volume_moves
        .values_mut()
        .filter(|volume_move| volume_move.recovery_point.is_some());
    for volume_move in failovers.filter(|volume_move| volume_move.source.retained.contains(&c.volume)) {
        Arc::make_mut(volume_move)
            .source
            .retained
            .retain(|name| *name != c.volume);
    }
    Ok(Applied::default())
}
