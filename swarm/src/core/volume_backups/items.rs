//! Builds what a node is told about backups: its jobs, the volumes to fill, and the repository's secrets while it needs them.

use super::cover::{Cover, exclusion, is_per_node};
use super::labels;
use crate::core::state::*;
use crate::core::volumes;
use crate::model::*;

pub fn items(state: &ClusterState, node_id: &str) -> Items {
    let mut items = Items::default();
    let own = state.volume_jobs.values().filter(|job| job.node_id == node_id);
    for job in own.filter(|job| job.is_open() && has_turn(state, job)) {
        items.put(job_item(state, job));
    }
    let Some(target) = &state.backup_target else {
        return items;
    };
    let is_new = |task: &Task| is_assigned(task) && is_wanted(task) && task.status.state() < TaskState::Ready;
    let new_tasks = || state.tasks.by(By::LiveOn, node_id).filter(|task| is_new(task));
    let of_writers: Vec<Fill> = new_tasks().flat_map(|task| fills(state, task)).collect();
    for task in new_tasks() {
        let (task_id, mut volumes) = (task.id.clone(), fills(state, task));
        // A reader that started first would keep the volume from being filled, so the reader fills it too.
        let (all, written) = (volumes::of_task(state, task), volumes::written_by(state, task));
        let of_writer = |volume: &String| of_writers.iter().find(|fill| fill.volume == *volume).cloned();
        volumes.extend(all.difference(&written).filter_map(of_writer));
        if !volumes.is_empty() {
            items.put(FillItem { task_id, volumes });
        }
    }
    if !items.is_empty() {
        items.put(target.repository.clone());
    }
    items
}

/// A node makes one backup at a time. No backup runs while old ones are removed, because it could refer to data that is about to go.
pub fn has_turn(state: &ClusterState, job: &VolumeJob) -> bool {
    let mut earlier = state
        .volume_jobs
        .values()
        .filter(|other| other.is_open() && other.number < job.number);
    match job.kind() {
        VolumeJobKind::Backup => !earlier.any(|other| match other.kind() {
            VolumeJobKind::Backup => other.node_id == job.node_id,
            kind => kind == VolumeJobKind::Prune,
        }),
        VolumeJobKind::Prune => earlier.next().is_none(),
        VolumeJobKind::Restore | VolumeJobKind::Test => true,
    }
}

fn job_item(state: &ClusterState, job: &VolumeJob) -> VolumeJobItem {
    let mut item = VolumeJobItem {
        job: VolumeJob {
            status: VolumeJobStatus::default(),
            ..job.clone()
        },
        node_name: state.name_of_node(&job.node_id).to_string(),
        may_swap: job.phase() == VolumeJobPhase::Swapping
            && volumes::live_users(state, &job.node_id, &job.volumes)
                .next()
                .is_none(),
        ..VolumeJobItem::default()
    };
    if job.kind() != VolumeJobKind::Backup {
        return item;
    }
    let cover = Cover::of(state, &job.node_id);
    item.per_node.clone_from(&job.volumes);
    item.per_node.retain(|volume| match cover.unit_of(volume) {
        Some(unit) => unit.is_per_node(state, &job.node_id, volume),
        None => !state.volume_homes.contains_key(volume) || is_per_node(state, &job.node_id, None, volume),
    });
    let users = volumes::live_users(state, &job.node_id, &job.volumes);
    for service in users.filter_map(|task| state.services.get(&task.service_id)) {
        item.longest_pause = item.longest_pause.max(labels::pause(&service.spec));
        match labels::get(&service.spec, labels::BEFORE) {
            "" => {}
            command => drop(item.before.insert(service.id.clone(), command.to_string())),
        }
    }
    item
}

fn fills(state: &ClusterState, task: &Task) -> Vec<Fill> {
    let is_filled = |service: &Service| {
        exclusion(service, task).is_none() && labels::get(&service.spec, labels::FILL) != "false"
    };
    if !state
        .services
        .get(&task.service_id)
        .is_some_and(|service| is_filled(service))
    {
        return Vec::new();
    }
    let written = volumes::written_by(state, task);
    let mut unique = Vec::from_iter(written.iter().cloned());
    unique.retain(|volume| !is_per_node(state, &task.node_id, Some(task), volume));
    let fill = |volume: String| {
        let home = state.volume_homes.get(&volume);
        let is_saved_here = state
            .backup_records
            .contains_key(&BackupRecord::key(&task.node_id, &volume));
        Fill {
            unique: unique.clone(),
            was_used: task.volume_node == task.node_id
                || home.map_or(is_saved_here, |home| home.node_id == task.node_id),
            volume,
        }
    };
    written.into_iter().map(fill).collect()
}
