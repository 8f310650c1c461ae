//! The identity of local volumes: the managers' record of each volume, the marker stored next to its data,
//! and the related messages. `control/orchestrator/src/volume_data/records.rs` has the rules.
//!
//! A volume's *name* is the name of a local Docker volume, or the absolute path of a directory listed in the
//! label `skep.volume.bind-mounts`.

use prost::{Enumeration, Message};
use serde::{Deserialize, Serialize};

use crate::NodeId;
use crate::id::VolumeId;
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::time::Timestamp;

/// The managers' record of one volume. A volume keeps its record when its data moves to another node.
/// Different volumes may share a name, but not on the same node.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VolumeRecord {
    #[prost(message, required, tag = "1")]
    pub id: VolumeId,
    #[prost(string, tag = "2")]
    pub name: String,
    /// A counter that increases whenever the data is moved or replaced. Only data of the current generation
    /// is valid.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// When the current generation began.
    #[prost(int64, tag = "4")]
    pub since: Timestamp,
    /// The id of the node with the data. If the swarm has no such node, the volume is *lost*.
    #[prost(message, required, tag = "5")]
    pub node_id: NodeId,
    /// The host name of that node. It is kept after the node is removed.
    #[prost(string, tag = "6")]
    pub hostname: String,
    /// Only set if the volume is lost. It is the time at which the volume's node went down. If the node was
    /// not down, it is the time at which the managers marked the volume as lost.
    #[prost(int64, optional, tag = "7")]
    pub lost_at: Option<Timestamp>,
    /// The ids of the nodes that held the data earlier, or on which a task of the volume ran without it. The
    /// planner replaces the volume's tasks on these nodes.
    #[prost(message, repeated, tag = "8")]
    pub previous_nodes: Vec<NodeId>,
    /// The service slots that are pinned to the volume, as `SERVICE.SLOT`. An entry stays after its service
    /// is removed, so that a redeployed stack finds its data. Empty if the volume is *unpinned*.
    #[prost(string, repeated, tag = "9")]
    pub users: Vec<String>,
    /// The `users` that stay pinned however their service is scaled or labelled: the only replica of a
    /// service, or the slot that the volume is named after. The other `users` are pinned by a label.
    #[prost(string, repeated, tag = "30")]
    pub owners: Vec<String>,
    /// Where the data of this generation comes from.
    #[prost(message, required, tag = "10")]
    pub source: OpenEnum<VolumeSource>,
    /// The generation of the data that the managers considered lost, if the current generation replaces such
    /// data. Otherwise 0. If the node turns out to have the lost data after all, it keeps using that data and
    /// ignores `source`.
    #[prost(uint64, tag = "11")]
    pub resumes: u64,
    /// Whether the node `node_id` has ever had the data of the current generation. While this is false, the
    /// volume may be assigned to another node.
    #[prost(bool, tag = "12")]
    pub is_established: bool,
    /// The state that the node last reported for this generation.
    #[prost(message, required, tag = "13")]
    pub state: OpenEnum<VolumeState>,
    /// Other copies of this volume's data that nodes have reported.
    #[prost(message, repeated, tag = "14")]
    pub replicas: Vec<VolumeReplica>,
    /// The volume's latest recorded backup. No other backup is ever restored automatically.
    #[prost(message, optional, tag = "15")]
    pub backup: Option<BackupRef>,
    /// When the last failed backup job ended. `None` if a later job stored a backup.
    #[prost(int64, optional, tag = "16")]
    pub backup_failed_at: Option<Timestamp>,
    /// The error of the last backup job.
    #[prost(string, tag = "17")]
    pub backup_error: String,
    /// The backup that this generation was automatically restored from. Cleared when a user confirms the
    /// data.
    #[prost(message, optional, tag = "18")]
    pub restored: Option<BackupRef>,
    /// Whether this record may be outdated, because the swarm was restored from an old state. If so, a node
    /// may have a newer generation of the data than the record says.
    #[prost(bool, tag = "19")]
    pub is_unverified: bool,
    /// Whether the repository may have backups that are newer than `backup`, because the swarm was restored
    /// from an old state.
    #[prost(bool, tag = "20")]
    pub has_unrecorded_backups: bool,
    /// The highest [`VolumeMarker::version`] that the volume's node has reported. A new generation keeps it.
    #[prost(uint64, tag = "21")]
    pub version: u64,
    /// The host name of the node with the earlier data, if a pinned slot started on this volume without that
    /// data. Cleared when a user confirms or replaces the volume's data.
    #[prost(string, optional, tag = "22")]
    pub earlier_host: Option<String>,
    /// When a pinned task that writes to the volume last started.
    #[prost(int64, tag = "23")]
    pub last_started_at: Timestamp,
    /// Whether a user has confirmed this data while tasks on other nodes used volumes of the same name. The
    /// members of a clustered database use one name on purpose.
    #[prost(bool, tag = "24")]
    pub is_separate: bool,
    /// The node that has replaced the lost host, and that already had a volume of this name. Any content of
    /// that volume counts as the data of `resumes`.
    #[prost(message, optional, tag = "25")]
    pub copied_to: Option<NodeId>,
}

enum_accessors!(VolumeRecord {
    source / set_source: VolumeSource,
    state / set_state: VolumeState,
});

impl VolumeRecord {
    /// The first line of `backup_error`. The others are the output of the user's hook, which may have a password.
    pub fn backup_error_summary(&self) -> &str {
        self.backup_error.lines().next().unwrap_or_default()
    }

    /// Returns the marker that valid data must have.
    pub fn marker(&self) -> VolumeMarker {
        VolumeMarker {
            id: self.id.clone(),
            name: self.name.clone(),
            generation: self.generation,
            version: self.version,
            is_restored: false,
            is_resumed: false,
        }
    }

    /// Whether this generation's data is, or was, on the recorded node.
    pub fn has_data(&self) -> bool {
        self.is_established || self.source() == VolumeSource::Existing
    }

    /// The time of the recorded backup, if there is one.
    pub fn last_backup_at(&self) -> Option<Timestamp> {
        self.backup.as_ref().map(|backup| backup.at)
    }
}

/// Where a volume's data comes from. The source decides what a node does if the data on its disk lacks the
/// expected `VolumeMarker`, which identifies the volume and its generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum VolumeSource {
    /// Use the existing data, unless it is another generation of this volume. If there is no data, start
    /// empty.
    Adopt = 0,
    /// Use the existing data. The volume must exist.
    Existing = 1,
    /// Keep the existing data under another name, and start empty.
    Empty = 2,
    /// Keep the existing data under another name, and restore the recorded backup.
    Backup = 3,
    /// Wait for the managers. This value occurs only in a [`VolumeAssignment`].
    Wait = 4,
}

/// The state of the data that a node has under a volume's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum VolumeState {
    Unknown = 0,
    /// The data has the expected marker.
    InPlace = 1,
    /// There is no data, and no valid marker. Any earlier data is gone.
    Missing = 2,
    /// The data has no marker of this volume.
    Unmarked = 3,
    /// The data is of another generation, or older than a backup or a standby copy.
    Mismatch = 4,
    /// The disk returns errors.
    Unreadable = 5,
    /// The data is not on the node, as with an NFS volume.
    External = 6,
    /// The data is not there, and is not known to be gone. Its disk may not be mounted.
    Absent = 7,
}

impl VolumeState {
    /// Whether the node is known to lack the valid data.
    pub fn is_unavailable(self) -> bool {
        matches!(
            self,
            Self::Missing | Self::Absent | Self::Unmarked | Self::Mismatch | Self::Unreadable
        )
    }
}

/// The identity of the data in a volume. The node stores it next to the data, outside the directory that
/// containers mount.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VolumeMarker {
    #[prost(message, required, tag = "1")]
    pub id: VolumeId,
    /// The volume's name. A marker is valid only under this name, so a copy of the volume's directory is not
    /// mistaken for the volume.
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// A counter that the node raises before it stores a backup, and before it commits changed data to a
    /// standby. The node syncs the marker to disk before it reports the value, so a crash never leaves the
    /// marker behind [`VolumeRecord::version`]. A lower value means that the disk was rolled back.
    #[prost(uint64, tag = "4")]
    pub version: u64,
    /// Whether this generation was restored from a backup.
    #[prost(bool, tag = "5")]
    pub is_restored: bool,
    /// Whether this generation continues the data of [`VolumeRecord::resumes`].
    #[prost(bool, tag = "6")]
    pub is_resumed: bool,
}

impl VolumeMarker {
    /// Whether data with this marker is the data that `expected` describes.
    pub fn satisfies(&self, expected: &VolumeMarker) -> bool {
        (&self.id, self.generation) == (&expected.id, expected.generation) && self.version >= expected.version
    }

    /// Returns the marker to write before the data is copied, or `None` if this marker does not satisfy
    /// `expected`.
    ///
    /// The version rises at most one above what the managers have confirmed. So a host that was rolled back
    /// together with its assignments cannot count up to the managers' version.
    pub fn advanced(&self, expected: &VolumeMarker) -> Option<VolumeMarker> {
        self.satisfies(expected).then(|| VolumeMarker {
            version: self.version.max(expected.version + 1),
            ..self.clone()
        })
    }
}

/// A copy of a volume's data other than the one that its `VolumeRecord` describes. The copy is on another
/// node, or has an unexpected `VolumeMarker`.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VolumeReplica {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    #[prost(message, required, tag = "2")]
    pub marker: VolumeMarker,
}

/// A reference to a backup, which is a snapshot in the backup repository.
#[derive(Clone, PartialEq, Eq, Message, Serialize, Deserialize)]
pub struct BackupRef {
    #[prost(string, tag = "1")]
    pub id: String,
    /// When the data was captured.
    #[prost(int64, tag = "2")]
    pub at: Timestamp,
    /// The generation that was backed up, or that was restored from this backup.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
}

impl BackupRef {
    /// The id's prefix, as restic shows it.
    pub fn short_id(&self) -> &str {
        self.id.get(..8).unwrap_or(&self.id)
    }
}

/// Describes the data that a node must have under a volume's name. The node checks this before it starts a
/// task on the volume, or reads the volume for a backup, replication or move.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VolumeAssignment {
    #[prost(message, required, tag = "1")]
    pub expected: VolumeMarker,
    #[prost(message, required, tag = "2")]
    pub source: OpenEnum<VolumeSource>,
    /// The id of the snapshot to restore, if `source` is `Backup`.
    #[prost(string, tag = "3")]
    pub backup: String,
    /// See [`VolumeRecord::resumes`].
    #[prost(uint64, tag = "4")]
    pub resumes: u64,
    /// A user-facing reason why the volume must not be used now, regardless of its marker.
    #[prost(string, tag = "5")]
    pub blocked_reason: String,
    /// See [`VolumeRecord::users`]. Backups store this list.
    #[prost(string, repeated, tag = "6")]
    pub users: Vec<String>,
    /// The [`VolumeState`] in the managers' `VolumeRecord`. The node keeps reporting the volume's actual
    /// state until this field matches it.
    #[prost(message, required, tag = "7")]
    pub state: OpenEnum<VolumeState>,
    /// See [`VolumeRecord::is_established`].
    #[prost(bool, tag = "8")]
    pub is_established: bool,
    /// Whether this node is [`VolumeRecord::copied_to`].
    #[prost(bool, tag = "9")]
    pub may_be_copy: bool,
}

enum_accessors!(VolumeAssignment {
    source / set_source: VolumeSource,
    state / set_state: VolumeState,
});

/// Asks a node to report its volumes ([`ReportVolumes`]), because the managers' records may be older than the
/// node's data.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct VolumeScanAssignment {
    /// The Raft index of the request.
    #[prost(uint64, tag = "1")]
    pub index: u64,
}

/// What a [`ReportVolumes`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum VolumeReportKind {
    /// All volumes of the node. The report replaces the node's previous one.
    Scan = 0,
    /// The node is about to copy the data of `markers` to a backup or a standby. The managers refuse the
    /// report unless that data is the volumes' current data.
    Copying = 1,
    /// A user has removed the volumes of `markers` by name.
    Removed = 2,
    /// The node has the volumes of `names`. The report replaces the node's previous list.
    Names = 3,
}

/// A node's report about its volumes.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ReportVolumes {
    /// The reporting node. The manager takes the id from the caller's certificate.
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    /// The index of the node's [`VolumeScanAssignment`], or 0.
    #[prost(uint64, tag = "2")]
    pub scan: u64,
    /// The status of each [`VolumeAssignment`].
    #[prost(message, repeated, tag = "3")]
    pub statuses: Vec<VolumeStatus>,
    /// The markers that the report is about. For a scan, all markers on the node. A marker without a name
    /// describes a standby.
    #[prost(message, repeated, tag = "4")]
    pub markers: Vec<VolumeMarker>,
    #[prost(message, required, tag = "5")]
    pub kind: OpenEnum<VolumeReportKind>,
    /// See [`VolumeNames::names`]. Set only for [`VolumeReportKind::Names`].
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
}

enum_accessors!(ReportVolumes { kind / set_kind: VolumeReportKind });

/// The named local volumes that a node has, with or without a [`VolumeRecord`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VolumeNames {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    /// Sorted. A node with more than [`VolumeNames::MAX`] volumes lists the newest ones.
    #[prost(string, repeated, tag = "2")]
    pub names: Vec<String>,
}

impl VolumeNames {
    pub const MAX: usize = 256;
    /// A volume's name is the name of a directory, so Linux's `NAME_MAX` limits it.
    pub const MAX_NAME_BYTES: usize = 255;
}

#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct VolumeStatus {
    #[prost(message, required, tag = "1")]
    pub id: VolumeId,
    /// The generation that the node expected. A status for another generation is ignored.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    #[prost(message, required, tag = "3")]
    pub state: OpenEnum<VolumeState>,
}

enum_accessors!(VolumeStatus { state / set_state: VolumeState });

/// A user's choice of which data a volume should have. It also applies to the other volumes that the same
/// tasks use.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ChooseVolume {
    #[prost(message, required, tag = "1")]
    pub id: VolumeId,
    /// The volume's generation when the user made the choice.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// The chosen source: `Existing`, `Empty` or `Backup`.
    #[prost(message, required, tag = "3")]
    pub source: OpenEnum<VolumeSource>,
    /// The node with the data, if `source` is `Existing`.
    #[prost(message, required, tag = "4")]
    pub node_id: NodeId,
    /// The backup to restore, if `source` is `Backup`.
    #[prost(message, required, tag = "5")]
    pub backup: BackupRef,
    /// The names of the volumes in that backup.
    #[prost(string, repeated, tag = "6")]
    pub volumes: Vec<String>,
}

enum_accessors!(ChooseVolume { source / set_source: VolumeSource });

/// Imports the volume records of an earlier swarm that was lost, and marks the volumes as lost. Skips a
/// volume if its id is already known, or if the slots that use it already have a volume of that name.
#[derive(Clone, PartialEq, Message)]
pub struct ImportVolumes {
    /// The volumes to import. Only the fields `id`, `name`, `generation`, `version`, `hostname`, `users` and
    /// `backup` are read.
    #[prost(message, repeated, tag = "1")]
    pub volumes: Vec<VolumeRecord>,
}

/// Removes the records of the volumes with a given name. A task that uses the name afterwards gets a new
/// volume.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct ForgetVolume {
    #[prost(string, tag = "1")]
    pub volume: String,
    /// The node whose record is removed. If empty, the records of all nodes are removed.
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
}
