//! The commands that managers write to the Raft log, such as `CreateService`, and their results. Add new
//! kinds of change to [`Change`]. `control/orchestrator/src/apply/` applies them.
//!
//! Each change carries its own ids, times and random seeds, because `apply` may read neither a clock nor a
//! random number.

mod cluster;
mod network;
mod node;
mod service;
mod task;

pub use cluster::*;
pub use network::*;
pub use node::*;
pub use service::*;
pub use task::*;

use prost::{Enumeration, Message, Oneof};

use crate::address::Address;
use crate::cron::RunService;
use crate::deny_list::UpdateDenyList;
use crate::floating_ip::{
    CreateFloatingIp, MoveFloatingIp, RankFloatingIps, RemoveFloatingIp, UpdateFloatingIp,
};
use crate::join_token::{CreateJoinToken, RemoveJoinToken};
use crate::open_enum::{OpenEnum, enum_accessors};
use crate::policy::IsolateNetwork;
use crate::probe_key::RotateProbeKey;
use crate::secret_config::{
    CreateSecretOrConfig, ExpireContents, RemoveSecretOrConfig, UpdateContent, UpdateSecretOrConfig,
};
use crate::silence::UpdateSilence;
use crate::time::Timestamp;
use crate::volume_backup::{
    CancelVolumeJob, ReportVolumeJob, SetBackupPassword, SetBackupRepository, VolumeJob,
};
use crate::volume_move::{CancelMove, ReportMove, StartMoves};
use crate::volume_record::{ChooseVolume, ForgetVolume, ImportVolumes, ReportVolumes};
use crate::volume_replication::{PlanReplication, ReportLease, ReportReplication, SetReplicationInterval};

/// One command in the Raft log. Tag 1000 is reserved for log entries with several commands
/// (`control/manager/src/raft/batch.rs`).
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The current time by the proposer's clock.
    #[prost(int64, tag = "1")]
    pub now: Timestamp,
    #[prost(
        oneof = "Change",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 31, 35, 84, 37, 50, 57, 58, 41, 42, 43, 44, 60, 61, 62, 63, 64, 65, 66, 67, 68, 69, 70, 71, 72, 80"
    )]
    pub change: Option<Change>,
    /// The idempotency key, which distinguishes a retried command from a new command with the same content.
    #[prost(message, optional, tag = "30")]
    pub request_id: Option<RequestId>,
}

/// The unique id of a proposed command.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RequestId {
    /// A random number that a manager generates each time it starts.
    #[prost(fixed64, tag = "1")]
    pub proposer: u64,
    /// The sequence number of the command at its proposer.
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The lowest sequence number whose response the proposer still needs.
    #[prost(uint64, tag = "3")]
    pub first_pending: u64,
}

#[expect(
    clippy::large_enum_variant,
    reason = "few exist at a time, and a box would hide in every match"
)]
#[derive(Clone, PartialEq, Oneof)]
pub enum Change {
    #[prost(message, tag = "2")]
    InitCluster(Box<InitCluster>),
    #[prost(message, tag = "3")]
    UpdateCluster(UpdateCluster),
    #[prost(message, tag = "4")]
    CreateNode(CreateNode),
    #[prost(message, tag = "5")]
    UpdateNode(UpdateNode),
    #[prost(message, tag = "6")]
    ReportNode(ReportNode),
    #[prost(message, tag = "7")]
    RemoveNode(RemoveNode),
    #[prost(message, tag = "8")]
    CreateService(CreateService),
    #[prost(message, tag = "9")]
    UpdateService(UpdateService),
    #[prost(message, tag = "10")]
    RemoveService(RemoveService),
    #[prost(message, tag = "11")]
    CreateNetwork(CreateNetwork),
    #[prost(message, tag = "12")]
    RemoveNetwork(RemoveNetwork),
    #[prost(message, tag = "80")]
    IsolateNetwork(IsolateNetwork),
    #[prost(message, tag = "72")]
    MakeAttachable(MakeAttachable),
    #[prost(message, tag = "13")]
    PlanTasks(PlanTasks),
    #[prost(message, tag = "14")]
    ReportTasks(ReportTasks),
    #[prost(message, tag = "15")]
    CreateAttachment(CreateAttachment),
    #[prost(message, tag = "16")]
    UpdateAttachment(UpdateAttachment),
    #[prost(message, tag = "17")]
    CreateFloatingIp(CreateFloatingIp),
    #[prost(message, tag = "18")]
    RemoveFloatingIp(RemoveFloatingIp),
    #[prost(message, tag = "19")]
    RankFloatingIps(RankFloatingIps),
    #[prost(message, tag = "20")]
    MoveFloatingIp(MoveFloatingIp),
    #[prost(message, tag = "37")]
    UpdateFloatingIp(UpdateFloatingIp),
    #[prost(message, tag = "21")]
    RaiseLevel(RaiseLevel),
    #[prost(message, tag = "22")]
    ForceNewCluster(ForceNewCluster),
    #[prost(message, tag = "23")]
    FinishRootRotation(FinishRootRotation),
    #[prost(message, tag = "24")]
    CreateSecretOrConfig(CreateSecretOrConfig),
    #[prost(message, tag = "25")]
    UpdateSecretOrConfig(UpdateSecretOrConfig),
    #[prost(message, tag = "26")]
    RemoveSecretOrConfig(RemoveSecretOrConfig),
    #[prost(message, tag = "57")]
    UpdateContent(UpdateContent),
    #[prost(message, tag = "58")]
    ExpireContents(ExpireContents),
    #[prost(message, tag = "27")]
    CreateJoinToken(CreateJoinToken),
    #[prost(message, tag = "28")]
    RemoveJoinToken(RemoveJoinToken),
    #[prost(message, tag = "29")]
    RotateProbeKey(RotateProbeKey),
    #[prost(message, tag = "31")]
    RunService(RunService),
    #[prost(message, tag = "35")]
    UpdateDenyList(UpdateDenyList),
    #[prost(message, tag = "84")]
    UpdateSilence(UpdateSilence),
    #[prost(message, tag = "50")]
    ImportService(Box<ImportService>),
    #[prost(message, tag = "44")]
    StartMoves(StartMoves),
    #[prost(message, tag = "41")]
    CancelMove(CancelMove),
    #[prost(message, tag = "42")]
    ReportMove(ReportMove),
    #[prost(message, tag = "43")]
    ForgetVolume(ForgetVolume),
    #[prost(message, tag = "60")]
    SetBackupRepository(Box<SetBackupRepository>),
    #[prost(message, tag = "61")]
    SetBackupPassword(SetBackupPassword),
    #[prost(message, tag = "62")]
    StartVolumeJob(VolumeJob),
    #[prost(message, tag = "63")]
    CancelVolumeJob(CancelVolumeJob),
    #[prost(message, tag = "64")]
    ReportVolumeJob(ReportVolumeJob),
    #[prost(message, tag = "65")]
    SetReplicationInterval(SetReplicationInterval),
    #[prost(message, tag = "66")]
    PlanReplication(PlanReplication),
    #[prost(message, tag = "67")]
    ReportReplication(ReportReplication),
    #[prost(message, tag = "68")]
    ReportLease(ReportLease),
    #[prost(message, tag = "69")]
    ReportVolumes(ReportVolumes),
    #[prost(message, tag = "70")]
    ChooseVolume(ChooseVolume),
    #[prost(message, tag = "71")]
    ImportVolumes(ImportVolumes),
}

/// The result of applying a command.
#[derive(Clone, PartialEq, Message)]
pub struct Applied {
    /// Raft index of the entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    #[prost(message, optional, tag = "2")]
    pub rejection: Option<Rejection>,
    #[prost(uint32, tag = "3")]
    pub node_index: u32,
    #[prost(uint64, tag = "4")]
    pub raft_id: u64,
    #[prost(message, optional, tag = "5")]
    pub address: Option<Address>,
}

/// The reason why a command was rejected without changing anything. `message` is Swarm's text, without the
/// `rpc error: ...` prefix.
#[derive(Clone, PartialEq, Eq, Message, thiserror::Error)]
#[prost(prost_path = "crate::prost_shim")]
#[error("{message}")]
pub struct Rejection {
    #[prost(message, required, tag = "1")]
    pub code: OpenEnum<Code>,
    #[prost(string, tag = "2")]
    pub message: String,
}

enum_accessors!(Rejection { code / set_code: Code });

/// gRPC status codes that the control API uses (the API maps them to HTTP as moby daemon/server/httpstatus
/// does).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum Code {
    Unknown = 0,
    InvalidArgument = 3,
    NotFound = 5,
    AlreadyExists = 6,
    PermissionDenied = 7,
    FailedPrecondition = 9,
    Unimplemented = 12,
    Unavailable = 14,
}
