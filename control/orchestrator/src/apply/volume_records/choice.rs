//! Applies operator commands on volumes: `skep volume choose`, `skep volume rm`, and the recovery of a lost swarm's volumes.

use std::sync::Arc;

use skep_model::*;

use super::generation::{issue, issue_from_backup, relocate, transfer_replications, update};
use super::reports::request_scans;
use crate::apply::entry::{Answer, At};
use crate::refusal::{blocked, invalid, not_found};
use crate::state::ClusterState;
use crate::volume::local;
use crate::volume::records::decision::is_unavailable;
use crate::volume::records::group::Group;
use crate::volume::records::lookup;

pub fn choose(state: &mut ClusterState, at: At, c: &ChooseVolume) -> Answer {
    let before = state.clone();
    let record = before
        .volumes
        .get(&c.id)
        .ok_or_else(|| not_found("volume", &c.id))?;
    let group = Group::of_volume(&before, record);
    if record.generation != c.generation {
        return Err(blocked(format!(
            "volume {} has changed: run the command again",
            record.name
        )));
    }
    if let Some(record) = group
        .volumes
        .iter()
        .find(|record| lookup::is_being_replaced(&before, record))
    {
        return Err(blocked(format!(
            "a move or a restore of {} is under way: wait for it, or run 'skep volume cancel {0}'",
            record.name
        )));
    }
    match c.source() {
        VolumeSource::Existing => choose_node(state, at, &group, &c.node_id),
        VolumeSource::Empty | VolumeSource::Backup => replace(state, at, &group, c),
        VolumeSource::Adopt | VolumeSource::Wait => {
            Err(invalid("a choice needs a node, a backup or no data"))
        }
    }
}

fn choose_node(state: &mut ClusterState, at: At, group: &Group, node_id: &str) -> Answer {
    let before = group.state;
    if !before.nodes.contains_key(node_id) {
        return Err(not_found("node", node_id));
    }
    for record in &group.volumes {
        let other = local::record(before, node_id, &record.name).filter(|other| other.id != record.id);
        if other.is_some_and(|other| lookup::live_tasks(before, other).next().is_some()) {
            let node = before.name_of_node(node_id);
            return Err(blocked(format!(
                "a task on {node} uses another volume named {}",
                record.name
            )));
        }
    }
    let has_sibling = group.volumes.iter().any(|record| record.node_id == node_id);
    for known in &group.volumes {
        let is_here = known.node_id == node_id;
        if is_here && known.state() == VolumeState::InPlace && !known.is_unverified {
            update(state, &known.id, |record| record.restored = None);
            continue;
        }
        let has_replica = known.replicas.iter().any(|one| one.node_id == node_id);
        let is_missing = match is_here {
            true => known.state() == VolumeState::Missing,
            false => !has_replica && (has_sibling || known.id != group.volumes[0].id),
        };
        if lookup::rejoined_replica(before, known).is_some_and(|replica| replica.node_id == node_id) {
            transfer_replications(state, known, node_id);
        }
        relocate(state, at, &known.id, node_id);
        update(state, &known.id, |record| match is_missing {
            // Data without a marker is adopted, for example after a manual copy.
            true => issue(record, at, VolumeSource::Adopt),
            false => issue(record, at, VolumeSource::Existing),
        });
    }
    Ok(Applied::default())
}

/// Replaces the volumes' data with a backup, or with an empty volume. Their nodes retain the current data under another name.
fn replace(state: &mut ClusterState, at: At, group: &Group, c: &ChooseVolume) -> Answer {
    let before = group.state;
    if c.source() == VolumeSource::Backup && (before.backup_repository.is_none() || c.backup.id.is_empty()) {
        return Err(not_found("backup", &c.backup.id));
    }
    let tasks = group
        .volumes
        .iter()
        .flat_map(|record| lookup::live_tasks(before, record));
    let mut running = tasks.filter(|task| task.status.state() == TaskState::Running);
    if let Some(task) = running.find(|task| before.may_run(&task.node_id)) {
        return Err(blocked(format!(
            "service {} runs on these volumes: scale it to 0 first, or use 'skep volume restore'",
            task.service.name
        )));
    }
    for known in &group.volumes {
        let is_gone = is_unavailable(before, known) || !before.may_run(&known.node_id);
        let backup = match c.source() {
            VolumeSource::Backup if c.volumes.contains(&known.name) => Some(&c.backup),
            VolumeSource::Backup if !is_gone => continue,
            VolumeSource::Backup => group.backup_of(known),
            _ => None,
        };
        update(state, &known.id, |record| match backup {
            Some(backup) => issue_from_backup(record, at, VolumeSource::Backup, backup),
            None => {
                issue(record, at, VolumeSource::Empty);
                record.backup = None;
                record.has_unrecorded_backups = false;
            }
        });
    }
    Ok(Applied::default())
}

/// Whether [`import`] skips the volume, because the swarm already has this volume or a successor.
fn is_taken(state: &ClusterState, record: &VolumeRecord) -> bool {
    state.volumes.contains_key(&record.id) || lookup::successor(state, record).is_some()
}

pub fn import(state: &mut ClusterState, at: At, c: &ImportVolumes) -> Answer {
    if state.backup_repository.is_none() {
        return Err(blocked("the swarm has no backup repository"));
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
            since: at.now,
            hostname: lost.hostname.clone(),
            users: lost.users.clone(),
            backup: lost.backup.clone(),
            is_established: true,
            is_unverified: true,
            ..VolumeRecord::default()
        };
        state.volumes.insert(record.id.clone(), Arc::new(record));
    }
    // Surviving hosts may have newer data than the backups.
    if state.volumes.len() > count {
        request_scans(state, at);
    }
    Ok(Applied::default())
}

pub fn forget(state: &mut ClusterState, c: &ForgetVolume) -> Answer {
    let records = local::named(state, &c.volume);
    let chosen = records.filter(|record| c.node_id.is_empty() || record.node_id == c.node_id);
    for id in chosen.map(|record| record.id.clone()).collect::<Vec<_>>() {
        state.volumes.remove(&id);
    }
    let failovers = state
        .volume_moves
        .values_mut()
        .filter(|of| of.recovery_point.is_some());
    for of in failovers.filter(|of| of.source.kept.contains(&c.volume)) {
        Arc::make_mut(of).source.kept.retain(|name| *name != c.volume);
    }
    Ok(Applied::default())
}
