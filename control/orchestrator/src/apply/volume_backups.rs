//! Stores the backup repository, the jobs on volumes, and each volume's last backup. `volume/backups.rs` has
//! the rules.

use std::sync::Arc;

use skep_model::*;

use super::context::{ApplyContext, ApplyResult};
use super::volume_records::lifecycle::{
    ensure_records, start_generation, start_generation_from_backup, update,
};
use crate::clock_skew::is_future;
use crate::errors::{failed_precondition, invalid, not_found};
use crate::state::ClusterState;
use crate::volume::backups::schedule::{busy_reason, invalid_data_reason};
use crate::volume_data::local_volumes;

/// The number of finished jobs that the state keeps for `skep volume job ls`.
const HISTORY_LIMIT: usize = 100;
const ERR_NO_REPOSITORY: &str =
    "the swarm has no backup repository: set one with 'skep volume backup on LOCATION'";

pub fn set_repository(state: &mut ClusterState, at: ApplyContext, c: &SetBackupRepository) -> ApplyResult {
    if let Some(expected) = &c.expected {
        let is_unchanged = state.backup_repository.as_ref().is_some_and(|current| {
            current.config == expected.config
                && current.schedule == expected.schedule
                && current.unconfirmed_password == expected.unconfirmed_password
        });
        if !is_unchanged {
            return Err(failed_precondition(
                "another command has changed the backup repository: try again",
            ));
        }
    }
    let is_same = |old: &Arc<BackupRepository>| {
        c.repository.as_ref().is_some_and(|new| {
            let old = &old.config;
            let new = &new.config;
            (&old.location, &old.master_key) == (&new.location, &new.master_key)
        })
    };
    let old = state.backup_repository.clone().filter(is_same);
    if old.is_none() {
        fail_all(state, at, VolumeJobPhase::Working, "the repository has changed");
    }
    for id in state.volumes.keys().cloned().collect::<Vec<_>>() {
        update(state, &id, |record| {
            // The repository's new credentials may fix whatever made the last backup fail, so retry without
            // delay.
            record.backup_failed_at = None;
            if old.is_none() {
                forget_backups(record);
            }
        });
    }
    state.backup_repository = c.repository.clone().map(|new| {
        Arc::new(BackupRepository {
            since: old.as_ref().map_or(at.now, |old| old.since),
            pruned_at: old.as_ref().and_then(|old| old.pruned_at),
            prune_error: String::new(),
            ..new
        })
    });
    Ok(Applied::default())
}

fn forget_backups(record: &mut VolumeRecord) {
    record.backup = None;
    record.backup_error.clear();
    record.has_unrecorded_backups = false;
    if !record.is_established && record.source() == VolumeSource::Backup {
        record.set_source(VolumeSource::Adopt);
        record.restored = None;
    }
}

pub fn set_password(state: &mut ClusterState, c: &SetBackupPassword) -> ApplyResult {
    let repository = state
        .backup_repository
        .as_mut()
        .ok_or_else(|| failed_precondition(ERR_NO_REPOSITORY))?;
    Arc::make_mut(repository)
        .unconfirmed_password
        .clone_from(&c.unconfirmed);
    Ok(Applied::default())
}

pub fn start(state: &mut ClusterState, at: ApplyContext, requested: &VolumeJob) -> ApplyResult {
    match &requested.recovery_point {
        None if state.backup_repository.is_none() => return Err(failed_precondition(ERR_NO_REPOSITORY)),
        None => {}
        Some(recovery_point) => {
            let replication = state
                .volume_replications
                .get(&recovery_point.replication_id)
                .filter(|replication| replication.from == requested.node_id);
            let has_all = |replication: &Arc<VolumeReplication>| {
                requested
                    .volumes
                    .iter()
                    .all(|volume| replication.volumes.contains(volume))
            };
            if requested.kind() != VolumeJobKind::Restore || !replication.is_some_and(has_all) {
                return Err(not_found("copy", &recovery_point.replication_id));
            }
        }
    }
    if !state.nodes.contains_key(&requested.node_id) {
        return Err(not_found("node", &requested.node_id));
    }
    let is_prune = requested.kind() == VolumeJobKind::Prune;
    if state.volume_jobs.contains_key(&requested.id) || requested.volumes.is_empty() != is_prune {
        return Err(invalid("a job needs a new id, and volumes unless it prunes"));
    }
    if let Some(reason) = busy_reason(state, &requested.node_id, &requested.volumes) {
        return Err(failed_precondition(reason));
    }
    if requested.kind() == VolumeJobKind::Backup
        && let Some(reason) = invalid_data_reason(state, &requested.node_id, &requested.volumes)
    {
        return Err(failed_precondition(reason));
    }
    let last = state.volume_jobs.values().map(|job| job.number).max();
    let mut finished: Vec<_> = state
        .volume_jobs
        .values()
        .filter(|job| !job.is_active())
        .cloned()
        .collect();
    finished.sort_by_key(|job| std::cmp::Reverse(job.number));
    for old in finished.into_iter().skip(HISTORY_LIMIT) {
        state.volume_jobs.remove(&old.id);
    }
    if requested.kind() != VolumeJobKind::Test {
        ensure_records(state, at, &requested.node_id, &requested.volumes);
    }
    let job = VolumeJob {
        number: last.unwrap_or(0) + 1,
        created_at: at.now,
        phase: VolumeJobPhase::Working.into(),
        status: VolumeJobStatus::default(),
        ..requested.clone()
    };
    state.volume_jobs.insert(requested.id.clone(), Arc::new(job));
    Ok(Applied::default())
}

pub fn cancel(state: &mut ClusterState, at: ApplyContext, c: &CancelVolumeJob) -> ApplyResult {
    let job = state
        .volume_jobs
        .get(&c.id)
        .ok_or_else(|| not_found("job", &c.id))?;
    if job.phase() == VolumeJobPhase::Swapping && state.nodes.contains_key(&job.node_id) {
        let node = state.name_of_node(&job.node_id);
        return Err(failed_precondition(format!(
            "the job can no longer be cancelled: {node} may have swapped the data"
        )));
    }
    fail(state, at, &c.id, &c.reason);
    Ok(Applied::default())
}

/// Fails all unfinished volume jobs. Called after a manager was restored from an old state, where a job may
/// look unfinished although it ended long ago. The manager could otherwise repeat a volume restore.
pub fn abandon(state: &mut ClusterState, at: ApplyContext) {
    fail_all(state, at, VolumeJobPhase::Swapping, "the swarm was restored");
}

/// Fails the jobs that are in `phase` or an earlier phase.
fn fail_all(state: &mut ClusterState, at: ApplyContext, phase: VolumeJobPhase, reason: &str) {
    let jobs = state.volume_jobs.values().filter(|job| job.phase() <= phase);
    for id in jobs.map(|job| job.id.clone()).collect::<Vec<_>>() {
        fail(state, at, &id, reason);
    }
}

fn fail(state: &mut ClusterState, at: ApplyContext, id: &VolumeJobId, reason: &str) {
    let status = VolumeJobStatus {
        error: reason.to_string(),
        ..VolumeJobStatus::default()
    };
    advance(state, at, id, VolumeJobPhase::Failed, status);
}

/// Stores a node's report on a job. Reports may be duplicated or late, so a report of an earlier phase is
/// ignored.
pub fn report(state: &mut ClusterState, at: ApplyContext, c: &ReportVolumeJob) -> ApplyResult {
    let is_valid = |job: &Arc<VolumeJob>| {
        let may_swap = job.kind() == VolumeJobKind::Restore;
        job.node_id == c.node_id
            && c.phase() >= job.phase()
            && (may_swap || c.phase() != VolumeJobPhase::Swapping)
    };
    if state.volume_jobs.get(&c.id).is_some_and(is_valid) {
        advance(state, at, &c.id, c.phase(), c.status.clone());
    }
    Ok(Applied::default())
}

fn advance(
    state: &mut ClusterState,
    at: ApplyContext,
    id: &VolumeJobId,
    phase: VolumeJobPhase,
    status: VolumeJobStatus,
) {
    let Some(job) = state.volume_jobs.get_mut(id).filter(|job| job.is_active()) else {
        return;
    };
    let job = Arc::make_mut(job);
    job.phase = phase.into();
    job.status = status;
    if job.is_active() {
        return;
    }
    let job = job.clone();
    if let (VolumeJobKind::Prune, Some(repository)) = (job.kind(), &mut state.backup_repository) {
        let repository = Arc::make_mut(repository);
        repository.pruned_at = Some(at.now);
        repository.prune_error.clone_from(&job.status.error);
    }
    for name in &job.volumes {
        let Some(id) = local_volumes::record(state, &job.node_id, name).map(|record| record.id.clone())
        else {
            continue;
        };
        match (job.kind(), phase) {
            (VolumeJobKind::Backup, _) => update(state, &id, |record| record_backup(record, at, &job)),
            (VolumeJobKind::Restore, VolumeJobPhase::Done) => {
                update(state, &id, |record| record_restore(record, at, &job));
            }
            _ => {}
        }
    }
}

fn record_backup(record: &mut VolumeRecord, at: ApplyContext, job: &VolumeJob) {
    // Ignore the backup if the volume's data was replaced after the job was created. Also ignore it if the
    // volume is external, which means that its data is not stored on the node. Times from different clocks do
    // not show the order, and every backup would be ignored until the earlier clock has caught up.
    let is_same_clock = is_future(record.since, at.now) == is_future(job.created_at, at.now);
    let is_replaced = is_same_clock && record.since > job.created_at;
    if is_replaced || record.state() == VolumeState::External {
        return;
    }
    record.backup_error.clone_from(&job.status.error);
    if job.status.backup.is_empty() {
        record.backup_failed_at = Some(at.now);
        return;
    }
    record.backup = Some(BackupRef {
        id: job.status.backup.clone(),
        at: job.created_at,
        generation: record.generation,
    });
    record.backup_failed_at = None;
    record.has_unrecorded_backups = false;
    record.is_established = true;
}

fn record_restore(record: &mut VolumeRecord, at: ApplyContext, job: &VolumeJob) {
    if job.recovery_point.is_some() {
        return start_generation(record, at, VolumeSource::Existing);
    }
    let backup = BackupRef {
        id: job.backup.clone(),
        at: job.backup_at,
        ..BackupRef::default()
    };
    start_generation_from_backup(record, at, VolumeSource::Existing, &backup);
}
