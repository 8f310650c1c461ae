//! Decides when a backup is due or late, when old backups are pruned, and which jobs must be cancelled
//! because they cannot finish.

use skep_model::*;

use super::policy::{ConsistencyGroup, Policy};
use crate::clock_skew::{has_elapsed, is_future};
use crate::cron::TIMEZONE_LABEL;
use crate::cron_schedule::Schedule;
use crate::state::ClusterState;
use crate::volume_data::records::assignments::blocked_reasons;
use crate::volume_data::{backup_labels, local_volumes};

/// The delay before a failed backup is retried.
pub const RETRY_DELAY: Nanos = 15 * 60 * SECOND;
/// A backup counts as late this long after it was due.
pub const GRACE_PERIOD: Nanos = 6 * 3600 * SECOND;
const PRUNE_INTERVAL: Nanos = 24 * 3600 * SECOND;
/// How long a backup may wait for a prune job before that job is cancelled. No backup runs during a prune.
pub const MAX_WAIT_FOR_PRUNE: Nanos = 3600 * SECOND;

/// Returns the changes that the leader should propose now. `new_id` generates object ids.
pub fn changes(state: &ClusterState, now: Timestamp, new_id: &mut dyn FnMut() -> String) -> Vec<Change> {
    let mut changes: Vec<Change> = state
        .volume_jobs
        .values()
        .filter_map(|job| cancel_if_node_lost(state, job).or_else(|| cancel_if_overdue(state, job, now)))
        .collect();
    let Some(repository) = &state.backup_repository else {
        return changes;
    };
    let mut start = |kind: VolumeJobKind, node_id: &NodeId, volumes: Vec<String>| {
        Change::StartVolumeJob(VolumeJob {
            id: new_id().into(),
            kind: kind.into(),
            node_id: node_id.clone(),
            volumes,
            ..VolumeJob::default()
        })
    };
    for node in state.ready_nodes() {
        for group in Policy::for_node(state, &node.id).groups {
            let volumes = Vec::from_iter(group.volumes.iter().cloned());
            let mut records = volumes
                .iter()
                .filter_map(|name| local_volumes::record(state, &node.id, name));
            let is_backing_off = records.any(|record| {
                record
                    .backup_failed_at
                    .is_some_and(|at| !has_elapsed(at, RETRY_DELAY, now))
            });
            let is_due = due_at(state, &node.id, &group, now).is_some_and(|due| due <= now);
            let failed_precondition = || {
                busy_reason(state, &node.id, &volumes)
                    .or_else(|| invalid_data_reason(state, &node.id, &volumes))
            };
            if is_due && !is_backing_off && failed_precondition().is_none() {
                changes.push(start(VolumeJobKind::Backup, &node.id, volumes));
            }
        }
    }
    let is_idle = changes.is_empty() && !state.volume_jobs.values().any(|job| job.is_active());
    let mut unpruned_since = repository.pruned_at.into_iter().chain([repository.since]);
    if is_idle && unpruned_since.all(|at| has_elapsed(at, PRUNE_INTERVAL, now)) {
        // Prune on the node that made the newest backup, because that node is known to reach the repository.
        let records = state.volumes.values();
        let usable = records.filter(|record| record.backup.is_some() && state.is_ready(&record.node_id));
        let newest = usable.max_by_key(|record| record.last_backup_at());
        changes.extend(newest.map(|record| start(VolumeJobKind::Prune, &record.node_id, Vec::new())));
    }
    changes
}

/// Cancels a job whose node is down. A job in the swap phase waits for its node to return instead, because
/// some of the volumes may already be swapped.
fn cancel_if_node_lost(state: &ClusterState, job: &VolumeJob) -> Option<Change> {
    let is_lost = match job.phase() {
        VolumeJobPhase::Working => !state.may_run(&job.node_id),
        VolumeJobPhase::Swapping => !state.nodes.contains_key(&job.node_id),
        VolumeJobPhase::Done | VolumeJobPhase::Failed => false,
    };
    is_lost.then(|| {
        Change::CancelVolumeJob(CancelVolumeJob {
            id: job.id.clone(),
            reason: format!("{} is down", state.name_of_node(&job.node_id)),
        })
    })
}

/// Cancels a prune job that has blocked a backup for too long. The repository stays valid no matter where a
/// prune stops.
fn cancel_if_overdue(state: &ClusterState, job: &VolumeJob, now: Timestamp) -> Option<Change> {
    let has_waited = |other: &VolumeJob| {
        other.kind() == VolumeJobKind::Backup
            && other.is_active()
            && other.number > job.number
            && has_elapsed(other.created_at, MAX_WAIT_FOR_PRUNE, now)
    };
    let is_overdue = job.kind() == VolumeJobKind::Prune
        && job.is_active()
        && state.volume_jobs.values().any(|other| has_waited(other));
    is_overdue.then(|| {
        Change::CancelVolumeJob(CancelVolumeJob {
            id: job.id.clone(),
            reason: "the removal was ended, because a backup had waited for an hour".to_string(),
        })
    })
}

/// Returns the reason why the node's data of these volumes must not be backed up. Returns `None` if the data
/// is valid, and may become the newest backup.
pub fn invalid_data_reason(state: &ClusterState, node_id: &NodeId, names: &[String]) -> Option<String> {
    let records = names
        .iter()
        .filter_map(|name| local_volumes::record(state, node_id, name));
    let records = Vec::from_iter(records);
    let mut reasons = blocked_reasons(state, &records);
    records.into_iter().find_map(|record| {
        let is_pending = !record.has_data() && record.source() != VolumeSource::Adopt;
        let is_missing = record.state().is_unavailable() && record.backup.is_some();
        let text = || {
            format!(
                "{} does not have the valid data of {}",
                record.hostname, record.name
            )
        };
        reasons
            .remove(&record.id)
            .or_else(|| (is_pending || is_missing).then(text))
    })
}

/// Checks whether a job may start on these volumes now. Returns the reason if it may not.
pub fn busy_reason(state: &ClusterState, node_id: &NodeId, volumes: &[String]) -> Option<String> {
    let moves = state
        .volume_moves
        .values()
        .filter(|volume_move| volume_move.involves(node_id));
    let moving = moves
        .flat_map(|volume_move| &volume_move.volumes)
        .find(|volume| volumes.contains(volume));
    let moving = moving.map(|volume| format!("{volume} is being moved: see 'skep volume job ls'"));
    moving.or_else(|| local_volumes::describe_active_job(state, node_id, volumes))
}

/// Returns the schedules of the group's services. Empty if backups are only made manually.
pub fn schedules(state: &ClusterState, group: &ConsistencyGroup) -> Vec<Schedule> {
    let (Some(repository), Some(cluster)) = (&state.backup_repository, &state.cluster) else {
        return Vec::new();
    };
    let zone = cluster.spec.labels.get(TIMEZONE_LABEL).map_or("", String::as_str);
    let texts = group
        .writers
        .iter()
        .map(|(service, _)| backup_labels::schedule(&service.spec).unwrap_or(&repository.schedule));
    // Skip schedules that do not parse. Only the value `off` does not, because all other values were
    // validated before they were stored.
    texts
        .filter_map(|text| Schedule::parse(text, zone).ok())
        .collect()
}

/// Returns when the group's next backup is due. If a volume's current generation has no backup yet, one is
/// due as soon as a task has run on the data. One is due `now` if the last backup seems to lie in the future.
pub fn due_at(
    state: &ClusterState,
    node_id: &NodeId,
    group: &ConsistencyGroup,
    now: Timestamp,
) -> Option<Timestamp> {
    let repository = state.backup_repository.as_ref()?;
    let schedules = schedules(state, group);
    let records = group
        .volumes
        .iter()
        .map(|name| local_volumes::record(state, node_id, name));
    let local = records.filter(|record| record.is_none_or(|record| record.state() != VolumeState::External));
    let is_current = |record: &&VolumeRecord| {
        let backup = record.backup.as_ref();
        !record.has_unrecorded_backups && backup.is_some_and(|backup| backup.generation == record.generation)
    };
    let saved = local.map(|record| record.filter(is_current).and_then(VolumeRecord::last_backup_at));
    // `None` sorts before any time. So if one volume has no backup of its current generation, the whole group
    // counts as never backed up.
    match saved.min()? {
        None => {
            let with_data = group
                .writers
                .iter()
                .filter(|(_, task)| local_volumes::node_with_data(task) == node_id);
            let first = with_data.map(|(_, task)| task.meta.created_at).min()?;
            (!schedules.is_empty()).then(|| first.max(repository.since).min(now))
        }
        Some(saved) if is_future(saved, now) => (!schedules.is_empty()).then_some(now),
        Some(saved) => schedules
            .iter()
            .filter_map(|schedule| schedule.next(saved, saved))
            .min(),
    }
}
