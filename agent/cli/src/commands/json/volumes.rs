//! The JSON of `skep volume`.

use skep_model::api::volumes::ReplicationInfo;
use skep_model::api::{moves, volumes};
use skep_volume::api::requests::{self, RepositoryInfo};
use skep_volume::replication::user_commands;

use super::define::{Time, documents, enums, list, non_empty, views};

enums! {
    enum MovePhase(skep_model::MovePhase) { Waiting, Copying, Stopping, Sending, Moved, Failed }
    enum JobKind(skep_model::VolumeJobKind) { Backup, Restore, Test, Prune }
    enum JobPhase(requests::JobPhase) { Waiting, Working, Swapping, Done, Failed }
}

documents! {
    struct VolumeJobs {
        moves: Vec<Move>,
        jobs: Vec<Job>,
    }

    struct VolumeStandby {
        /// Null if the volume has no standby.
        node: Option<String>,
        /// The time of the newest recovery point.
        at: Option<Time>,
        /// Why there is no standby, or why it gets no new recovery points.
        problem: Option<String>,
    }
}

impl From<&ReplicationInfo> for VolumeStandby {
    fn from(info: &ReplicationInfo) -> Self {
        match info {
            ReplicationInfo::Standby {
                node, at, problem, ..
            } => VolumeStandby {
                node: Some(node.clone()),
                at: at.map(Time::from_seconds),
                problem: problem.clone(),
            },
            ReplicationInfo::NoStandby { problem } => VolumeStandby {
                node: None,
                at: None,
                problem: Some(problem.clone()),
            },
        }
    }
}

views! {
    struct Volumes(all: volumes::VolumeList) {
        volumes: Vec<Volume> = list(&all.volumes),
        /// The nodes that did not respond.
        unreachable: Vec<String>,
    }

    struct Volume(volume: volumes::VolumeInfo) {
        node: String,
        /// The name of a volume, or the path of a directory.
        name: String,
        driver: Option<String>,
        /// The services that use the volume.
        services: Vec<String>,
        /// Null if the node did not measure the size.
        bytes: Option<u64>,
        /// Whether the volume holds old data that a move, a failover or a restore has kept.
        is_retained: bool,
        /// Why the volume cannot move.
        no_move_reason: Option<String> = volume.failed_precondition.clone(),
        moving_to: Option<String>,
        /// Null if the volume is not replicated.
        replication: Option<VolumeStandby> = volume.replication.as_ref().map(Into::into),
        /// The time of the newest backup.
        backup_at: Option<Time> = volume.backup_at.map(Time::from_seconds),
        /// Why the last backup failed.
        backup_error: Option<String>,
        /// Why the volume gets no scheduled backups.
        no_backup_reason: Option<String>,
    }

    struct Move(row: moves::MoveRow) {
        id: String = row.id.to_string(),
        volumes: Vec<String>,
        services: Vec<String>,
        from: String,
        to: String,
        phase: MovePhase = row.phase.into(),
        /// Whether the data comes from the standby copy.
        is_failover: bool,
        /// Why the move failed.
        error: Option<String> = non_empty(&row.error),
        /// Whether both nodes have cleaned up.
        is_finished: bool,
        /// The reason why the move waits, apart from the transfer.
        waits_for: Vec<String>,
        /// The volumes in which the move has kept old data.
        retained: Vec<RetainedVolume> = list(&row.retained),
        total_bytes: u64,
        done_bytes: u64,
        /// The bytes that were sent over the network.
        sent_bytes: u64,
        /// Whether the data goes through a manager.
        is_relayed: bool,
        /// How long the move kept the tasks stopped: from the end of the old tasks until the new ones could start.
        pause_ms: i64,
    }

    struct RetainedVolume(volume: moves::RetainedVolume) {
        name: String,
        node: String,
    }

    struct Job(job: requests::JobRow) {
        id: String = job.id.to_string(),
        kind: JobKind = job.kind.into(),
        node: String,
        volumes: Vec<String>,
        created_at: Time = Time::from_seconds(job.created_at),
        phase: JobPhase = job.phase.into(),
        /// Whether the job has not ended yet.
        is_open: bool,
        /// The current step, or the result.
        text: String = job.status.text.clone(),
        error: Option<String> = non_empty(&job.status.error),
        /// The id of the backup that the job has stored.
        backup: Option<String> = non_empty(&job.status.backup),
    }

    struct Repository(repository: Option<RepositoryInfo>) {
        /// If false, all other fields are null.
        on: bool = repository.is_some(),
        location: Option<String> = repository.as_ref().map(|info| info.location.clone()),
        /// The URL of the S3 server, if one was given.
        endpoint: Option<String> = repository.as_ref().and_then(|info| non_empty(&info.endpoint)),
        /// A schedule, or `off`.
        schedule: Option<String> = repository.as_ref().map(|info| info.schedule.clone()),
        is_password_confirmed: Option<bool> = repository.as_ref().map(|info| info.is_password_confirmed),
    }

    struct Backup(backup: skep_storage::backups::Backup) {
        /// The id of the snapshot in restic.
        id: String,
        /// When the data was captured.
        at: Time = Time::from_nanos(backup.at),
        volumes: Vec<String>,
        node: String,
        /// The id of the swarm that made the backup.
        swarm: String,
        /// The size of all files.
        bytes: u64,
        /// The bytes that the backup added to the repository.
        added_bytes: u64,
    }

    struct Replications(overview: user_commands::Overview) {
        /// Whether services without a label are replicated.
        on: bool = overview.interval_s > 0,
        /// The swarm's interval, or 0.
        interval_s: i64,
        /// The nodes that may be standbys by default.
        nodes: Vec<String>,
        replications: Vec<Replication> = list(&overview.replications),
    }

    struct Replication(row: user_commands::ReplicationRow) {
        volumes: Vec<String>,
        from: String,
        /// The standby node.
        to: Option<String>,
        interval_s: i64,
        /// The time between the last two syncs.
        actual_interval_s: i64,
        standby: StandbyCopy = (&row.standby).into(),
        /// The delay of an automatic failover. Null unless one is possible.
        failover_s: Option<i64>,
        /// Why there is no standby, or why it gets no new recovery points.
        problem: Option<String>,
    }

    struct StandbyCopy(status: skep_model::ReplicationStatus) {
        /// Why the last sync failed.
        error: Option<String> = non_empty(&status.error),
        /// Null until the first copy is complete.
        times: Option<RecoveryTimes> = status.times.as_ref().map(Into::into),
        /// How long the last sync froze the tasks.
        pause_ms: u32,
        /// The size of the data.
        bytes: u64,
        /// The size of the older recovery points.
        history_bytes: u64,
    }

    struct RecoveryTimes(times: skep_model::RecoveryTimes) {
        newest_at: Time = Time::from_nanos(times.newest_at),
        /// When the data last changed.
        changed_at: Time = Time::from_nanos(times.changed_at),
        oldest_at: Time = Time::from_nanos(times.oldest_at),
    }
}
