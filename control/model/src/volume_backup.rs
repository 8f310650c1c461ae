//! The stored records of backups of volumes: the repository, and the jobs that nodes carry out. Also the
//! commands that change them, and what nodes are told. `core/volume_backups.rs` has the rules.
//!
//! A *volume* is the name of a local Docker volume, or the absolute path of a folder that the label `skep.volume.folders` names.

use std::collections::BTreeMap;
use std::fmt;

use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

use crate::json::Word;
use crate::time::{Nanos, Timestamp};
use crate::volume_move::RecoveryPoint;

/// Where a repository in restic's format is, and the secrets that open it. No API answer, log or ledger may contain this.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct RepositoryItem {
    /// `s3://BUCKET/PREFIX`, or the absolute path of a folder.
    #[prost(string, tag = "1")]
    pub location: String,
    /// The S3 server, such as `https://s3.example.com`.
    #[prost(string, tag = "2")]
    pub endpoint: String,
    #[prost(string, tag = "3")]
    pub region: String,
    /// If empty, each host uses the role of its EC2 instance.
    #[prost(string, tag = "4")]
    pub key_id: String,
    #[prost(string, tag = "5")]
    pub secret_key: String,
    /// The root certificates for the S3 server in PEM form. If empty, each host uses its own.
    #[prost(string, tag = "6")]
    pub roots: String,
    /// The key that encrypts the repository, as `restic cat masterkey` prints it. The swarm does not store the password.
    #[prost(string, tag = "7")]
    pub master_key: String,
    /// Empty unless the S3 key is temporary.
    #[prost(string, tag = "8")]
    pub session_token: String,
}

impl fmt::Debug for RepositoryItem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "RepositoryItem({})", self.location)
    }
}

/// Where the swarm's backups of volumes go.
#[derive(Clone, PartialEq, Message)]
pub struct BackupRepository {
    #[prost(message, required, tag = "1")]
    pub item: RepositoryItem,
    /// The schedule for services that have none of their own, or `off`.
    #[prost(string, tag = "2")]
    pub schedule: String,
    /// The SHA-256 of a random password that Skep has made. Empty once somebody has confirmed that the password is kept elsewhere.
    #[prost(bytes = "vec", tag = "3")]
    pub unconfirmed_password: Vec<u8>,
    /// When this repository was set. `apply` fills in this field and the following ones.
    #[prost(int64, tag = "4")]
    pub since: Timestamp,
    /// When the last job that removes old backups ended; 0 before the first.
    #[prost(int64, tag = "5")]
    pub pruned_at: Timestamp,
    /// Why that job failed.
    #[prost(string, tag = "6")]
    pub prune_error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum VolumeJobKind {
    Backup = 0,
    Restore = 1,
    /// Starts a service's image on a backup, beside the real task.
    Test = 2,
    /// Removes old backups from the repository.
    Prune = 3,
}

impl Word for VolumeJobKind {
    const NAME: &'static str = "kind of job";
    const WORDS: &'static [(Self, &'static str)] = &[
        (Self::Backup, "backup"),
        (Self::Restore, "restore"),
        (Self::Test, "test"),
        (Self::Prune, "prune"),
    ];
}

/// The phase only moves forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum VolumeJobPhase {
    /// The job waits for its turn, or works while the tasks run.
    Working = 0,
    /// A restore has its data ready. The tasks stop, and the node then swaps the data. Only the node ends this phase.
    Swapping = 1,
    Done = 2,
    Failed = 3,
}

impl Word for VolumeJobPhase {
    const NAME: &'static str = "phase of a job";
    const WORDS: &'static [(Self, &'static str)] = &[
        (Self::Working, "working"),
        (Self::Swapping, "swapping"),
        (Self::Done, "done"),
        (Self::Failed, "failed"),
    ];
}

/// Work on volumes or on the repository that one node carries out.
#[derive(Clone, PartialEq, Message)]
pub struct VolumeJob {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(enumeration = "VolumeJobKind", tag = "2")]
    pub kind: i32,
    #[prost(string, tag = "3")]
    pub node_id: String,
    /// Sorted. A backup has all of them at one point in time.
    #[prost(string, repeated, tag = "4")]
    pub volumes: Vec<String>,
    /// For a restore or a test: the id of the backup.
    #[prost(string, tag = "5")]
    pub backup: String,
    /// The time of that backup.
    #[prost(int64, tag = "12")]
    pub backup_at: Timestamp,
    /// For a restore from a copy instead of a backup.
    #[prost(message, optional, tag = "11")]
    pub recovery_point: Option<RecoveryPoint>,
    /// Gives the order of the jobs. `apply` fills in this field and the following ones.
    #[prost(uint64, tag = "6")]
    pub number: u64,
    #[prost(int64, tag = "7")]
    pub created_at: Timestamp,
    #[prost(enumeration = "VolumeJobPhase", tag = "8")]
    pub phase: i32,
    #[prost(message, required, tag = "9")]
    pub status: VolumeJobStatus,
}

impl VolumeJob {
    pub fn is_open(&self) -> bool {
        self.phase() < VolumeJobPhase::Done
    }

    /// The first of these volumes that the job works on, if the job is open and on this node.
    pub fn shares<'a>(&self, node_id: &str, volumes: &'a [String]) -> Option<&'a String> {
        let shared = volumes.iter().find(|volume| self.volumes.contains(volume));
        shared.filter(|_| self.is_open() && self.node_id == node_id)
    }
}

/// What the node last reported about a job.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeJobStatus {
    /// What the node is doing, or the job's result, for users.
    #[prost(string, tag = "1")]
    pub text: String,
    /// The bytes that the current step has handled.
    #[prost(uint64, tag = "2")]
    pub done_bytes: u64,
    /// Why the job failed, or why a swap cannot go on yet.
    #[prost(string, tag = "3")]
    pub error: String,
    /// The id of the backup that the job has stored. A job can store a backup and still fail, because its dump failed.
    #[prost(string, tag = "4")]
    pub backup: String,
}

/// Replaces the repository. Without a repository, no backups are made or restored.
#[derive(Clone, PartialEq, Message)]
pub struct SetBackupRepository {
    #[prost(message, optional, tag = "1")]
    pub repository: Option<BackupRepository>,
}

/// Replaces [`BackupRepository::unconfirmed_password`].
#[derive(Clone, PartialEq, Message)]
pub struct SetBackupPassword {
    #[prost(bytes = "vec", tag = "1")]
    pub unconfirmed: Vec<u8>,
}

/// Makes a job fail, unless it has begun to swap data on a node that still exists.
#[derive(Clone, PartialEq, Message)]
pub struct CancelVolumeJob {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub reason: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct ReportVolumeJob {
    #[prost(string, tag = "1")]
    pub id: String,
    /// The manager takes this from the caller's certificate.
    #[prost(string, tag = "2")]
    pub node_id: String,
    #[prost(enumeration = "VolumeJobPhase", tag = "3")]
    pub phase: i32,
    #[prost(message, required, tag = "4")]
    pub status: VolumeJobStatus,
}

/// An open job of this node whose turn has come.
#[derive(Clone, PartialEq, Message)]
pub struct VolumeJobItem {
    /// Without its status.
    #[prost(message, required, tag = "1")]
    pub job: VolumeJob,
    #[prost(string, tag = "2")]
    pub node_name: String,
    /// For a prune: the ids of the recorded backups, which must stay.
    #[prost(string, repeated, tag = "8")]
    pub recorded: Vec<String>,
    /// For a backup: the label `skep.volume.before`, by service id.
    #[prost(btree_map = "string, string", tag = "4")]
    pub before: BTreeMap<String, String>,
    /// For a backup: the label `skep.volume.pause`, or 0.
    #[prost(int64, tag = "5")]
    pub max_pause: Nanos,
    /// For a restore: all tasks that use the volumes have stopped, and no new task gets this node.
    #[prost(bool, tag = "6")]
    pub may_swap: bool,
}
