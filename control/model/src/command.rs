//! The commands that managers write to the Raft log, such as `CreateService`. Add new kinds of change here.
//! `control/orchestrator/src/apply/` applies them.
//!
//! Each change carries its own ids, times and random seeds, because `apply` may read neither a clock nor a
//! random number.

use std::collections::BTreeMap;

use prost::{Enumeration, Message, Oneof};

use super::floating_ip::*;
use super::join_token::*;
use super::object::*;
use super::probe_key::*;
use super::secret_config::*;
use super::spec::*;
use super::volume_backup::*;
use super::volume_move::*;
use super::volume_record::*;
use crate::address::Address;
use crate::cluster::ClusterSpec;
use crate::cron::RunService;
use crate::deny_list::UpdateDenyList;
use crate::id::AttachmentId;
use crate::network::NetworkSpec;
use crate::policy::IsolateNetwork;
use crate::time::Timestamp;
use crate::volume_replication::{PlanReplication, ReportLease, ReportReplication, SetReplicationInterval};
use crate::{NetworkId, NodeId, ServiceId, TaskId, VolumeId};

/// One command in the Raft log. Tag 1000 is reserved for log entries with several commands
/// (`control/manager/src/raft/batch.rs`).
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    /// The current time by the proposer's clock.
    #[prost(int64, tag = "1")]
    pub now: Timestamp,
    #[prost(
        oneof = "Change",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 31, 35, 50, 57, 58, 41, 42, 43, 44, 60, 61, 62, 63, 64, 65, 66, 67, 68, 69, 70, 71, 80"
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

/// The first command in a swarm's Raft log. Creates the swarm's record, the first node and the ingress
/// network.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct InitCluster {
    /// The swarm's record. `apply` fills in `meta`.
    #[prost(message, required, tag = "1")]
    pub cluster: Cluster,
    /// The first node. `apply` fills in `meta`, `index` and `raft_id`.
    #[prost(message, required, tag = "2")]
    pub node: Node,
    #[prost(message, required, tag = "3")]
    pub ingress_network_id: NetworkId,
    /// The subnet of the ingress network, `10.255.0.0/16` by default.
    #[prost(string, tag = "4")]
    pub ingress_subnet: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct UpdateCluster {
    /// The version of the swarm's record that the client read. 0 skips the version check, which only Skep
    /// itself may do.
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(message, optional, tag = "2")]
    pub spec: Option<ClusterSpec>,
    #[prost(string, optional, tag = "3")]
    pub worker_token: Option<String>,
    #[prost(string, optional, tag = "4")]
    pub manager_token: Option<String>,
    /// The new unlock key. Used only if this change turns autolock on, or sets `rotate_unlock_key`.
    #[prost(string, optional, tag = "5")]
    pub unlock_key: Option<String>,
    #[prost(bool, tag = "6")]
    pub rotate_unlock_key: bool,
    /// If set, starts a rotation of the root certificate and cancels any rotation in progress.
    #[prost(message, optional, tag = "7")]
    pub root_rotation: Option<RootRotation>,
}

/// Makes one manager the only manager. All other managers become workers.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ForceNewCluster {
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    /// The manager's `host:port`.
    #[prost(string, tag = "2")]
    pub manager_address: String,
    /// The new [`Cluster::commit_proof_key`]. The key is replaced because nodes may hold proofs for log
    /// entries that this manager lacks.
    #[prost(bytes = "vec", tag = "3")]
    pub commit_proof_key: Vec<u8>,
    /// The new generation must be higher than this value. If the swarm has already continued without this
    /// manager, this is the generation of that swarm.
    #[prost(uint64, tag = "4")]
    pub after_generation: u64,
}

/// Ends a rotation of the root certificate. Refused while a node lacks a certificate from the new root, or if
/// another rotation has begun.
#[derive(Clone, PartialEq, Message)]
pub struct FinishRootRotation {
    /// The new root certificate in PEM form.
    #[prost(string, tag = "1")]
    pub ca_cert: String,
    #[prost(string, tag = "2")]
    pub worker_token: String,
    #[prost(string, tag = "3")]
    pub manager_token: String,
}

/// Adds a node. Its node index and Raft id are returned in [`Applied::node_index`] and [`Applied::raft_id`].
#[derive(Clone, PartialEq, Message)]
pub struct CreateNode {
    /// The new node. `apply` fills in `meta`, `index` and, for a manager, `raft_id`.
    #[prost(message, required, tag = "1")]
    pub node: Node,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct UpdateNode {
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(message, required, tag = "3")]
    pub spec: NodeSpec,
}

/// Updates a node with what the leader observed or the node reported. Absent fields stay unchanged. The
/// node's version increases only if a value changes.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ReportNode {
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(enumeration = "NodeState", optional, tag = "2")]
    pub state: Option<i32>,
    #[prost(string, optional, tag = "3")]
    pub message: Option<String>,
    #[prost(message, optional, tag = "4")]
    pub description: Option<NodeDescription>,
    #[prost(string, optional, tag = "5")]
    pub address: Option<String>,
    #[prost(string, optional, tag = "6")]
    pub data_path_address: Option<String>,
    #[prost(string, optional, tag = "7")]
    pub manager_address: Option<String>,
    /// The node has left Raft, which completes its demotion to a worker.
    #[prost(bool, tag = "8")]
    pub demoted: bool,
    #[prost(bytes = "vec", optional, tag = "9")]
    pub trust_digest: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "10")]
    pub issuer_digest: Option<Vec<u8>>,
    #[prost(uint32, optional, tag = "11")]
    pub max_level: Option<u32>,
    #[prost(message, optional, tag = "12")]
    pub renewed: Option<RenewedKeys>,
    /// Whether the node is leaving the swarm.
    #[prost(bool, tag = "13")]
    pub is_leaving: bool,
    #[prost(int64, optional, tag = "14")]
    pub clock_ahead_s: Option<i64>,
    #[prost(bool, optional, tag = "15")]
    pub is_isolated: Option<bool>,
}

/// Raises the feature level, whose rules apply to all later commands. Rejected while any node does not
/// support the level.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RaiseLevel {
    #[prost(uint32, tag = "1")]
    pub level: u32,
}

/// The keys of a certificate renewal. Both fields are the SHA-256 of a public key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RenewedKeys {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// The key of the certificate that the node used to request the renewal.
    #[prost(bytes = "vec", tag = "2")]
    pub previous_key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct RemoveNode {
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(bool, tag = "2")]
    pub force: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct CreateService {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
    #[prost(message, required, tag = "2")]
    pub spec: ServiceSpec,
}

/// Imports a service from Docker Swarm together with its task history. This is a single command, because the
/// planners must never see the service without its history: they would start a database on an empty volume,
/// or run a finished job again.
#[derive(Clone, PartialEq, Message)]
pub struct ImportService {
    /// The service to import. `apply` uses only its id, current and previous spec, published ports, creation
    /// time and `import`.
    #[prost(message, required, tag = "1")]
    pub service: Service,
    /// The service's ended tasks, and the tasks that replace them. A replacement waits for the node that
    /// holds its data.
    #[prost(message, repeated, tag = "2")]
    pub tasks: Vec<Task>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct UpdateService {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
    #[prost(uint64, tag = "2")]
    pub version: u64,
    #[prost(message, required, tag = "3")]
    pub spec: ServiceSpec,
    /// Whether to roll back. If set, `spec` is ignored, and the current and previous specs are swapped.
    #[prost(bool, tag = "4")]
    pub rollback: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct RemoveService {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct CreateNetwork {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
    #[prost(message, required, tag = "2")]
    pub spec: NetworkSpec,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct RemoveNetwork {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
}

/// The steps that the leader has planned. A step whose precondition no longer holds is skipped, and the
/// leader then plans again.
#[derive(Clone, PartialEq, Message)]
pub struct PlanTasks {
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<TaskStep>,
}

#[derive(Clone, PartialEq, Message)]
pub struct TaskStep {
    #[prost(oneof = "TaskAction", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 20, 21")]
    pub action: Option<TaskAction>,
}

#[derive(Clone, PartialEq, Oneof)]
#[prost(prost_path = "crate::wire")]
pub enum TaskAction {
    /// Creates a task. `apply` allocates its addresses. If a network is full, the task stays NEW and shows
    /// the reason.
    #[prost(message, tag = "1")]
    Create(CreateTask),
    #[prost(message, tag = "2")]
    Assign(AssignTask),
    #[prost(message, tag = "3")]
    SetDesiredState(SetDesiredState),
    /// The scheduler's explanation for a task that stays pending.
    #[prost(message, tag = "4")]
    Explain(ExplainTask),
    #[prost(string, tag = "5")]
    Delete(TaskId),
    #[prost(message, tag = "6")]
    UpdateStatus(SetUpdateStatus),
    /// Tries again to allocate addresses for a task that got none when it was created.
    #[prost(string, tag = "7")]
    Allocate(TaskId),
    /// Marks a task as orphaned because its node has been down too long.
    #[prost(string, tag = "8")]
    Orphan(TaskId),
    /// Rejects a task whose node no longer meets its constraints or lacks its resources.
    #[prost(string, tag = "9")]
    Evict(TaskId),
    #[prost(message, tag = "10")]
    Connect(ConnectTask),
    #[prost(message, tag = "11")]
    Run(RunService),
    #[prost(message, tag = "20")]
    Move(AdvanceMove),
    /// Recovers the volume with this id, whose data has vanished. Increases the volume's generation, the
    /// counter that says which data is valid.
    #[prost(string, tag = "21")]
    RecoverVolume(VolumeId),
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct CreateTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub service_id: ServiceId,
    #[prost(uint64, tag = "3")]
    pub slot: u64,
    #[prost(enumeration = "TaskState", tag = "4")]
    pub desired_state: i32,
    #[prost(int64, optional, tag = "5")]
    pub start_not_before: Option<Timestamp>,
    /// Whether an update created the task. The update monitors the task, and counts an early exit as a
    /// failure.
    #[prost(bool, tag = "6")]
    pub by_update: bool,
    /// Whether the slot's old task keeps running until the new task runs (start-first).
    #[prost(bool, tag = "7")]
    pub start_first: bool,
    /// The task's node, for a service that has one task on each node. Such a task has no slot.
    #[prost(message, required, tag = "8")]
    pub node_id: NodeId,
    /// Whether the task replaces a running task on an overloaded node (`skep.rebalance`).
    #[prost(bool, tag = "9")]
    pub is_rebalance: bool,
    /// The job run that the task belongs to, for a service that allows concurrent runs. If absent, the task
    /// belongs to the newest run.
    #[prost(uint64, optional, tag = "10")]
    pub job_iteration: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct AssignTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
    /// The node's generic resources that are assigned to the task.
    #[prost(message, repeated, tag = "3")]
    pub generic: Vec<GenericResource>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct SetDesiredState {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(enumeration = "TaskState", tag = "2")]
    pub desired_state: i32,
}

/// Connects a running gateway task to some networks, and disconnects it from others.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ConnectTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, repeated, tag = "2")]
    pub joined: Vec<NetworkId>,
    #[prost(message, repeated, tag = "3")]
    pub left: Vec<NetworkId>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ExplainTask {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(string, tag = "2")]
    pub err: String,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct SetUpdateStatus {
    #[prost(message, required, tag = "1")]
    pub service_id: ServiceId,
    #[prost(message, optional, tag = "2")]
    pub status: Option<UpdateStatus>,
    /// The service version that this step was planned for. The step is skipped if the version has changed. 0
    /// matches any version.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// The number of slots to replace. Set only when an update begins.
    #[prost(uint64, optional, tag = "4")]
    pub slots_to_replace: Option<u64>,
    /// Whether to restore the previous spec. The service has no previous spec afterwards.
    #[prost(bool, tag = "5")]
    pub rollback: bool,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct ReportTasks {
    /// The reporting node. Reports about tasks of other nodes are ignored.
    #[prost(message, required, tag = "1")]
    pub node_id: NodeId,
    #[prost(message, repeated, tag = "2")]
    pub reports: Vec<TaskReport>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct TaskReport {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
    #[prost(message, required, tag = "2")]
    pub status: TaskStatus,
}

/// Attaches a plain container to a network. `apply` allocates the address, and returns it in
/// [`Applied::address`].
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct CreateAttachment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
    /// The network's id or name.
    #[prost(string, tag = "3")]
    pub network: String,
    #[prost(string, repeated, tag = "4")]
    pub names: Vec<String>,
    /// The requested IPv4 address (`docker run --ip`), or empty.
    #[prost(string, tag = "5")]
    pub address: String,
    /// The requested IPv6 address (`docker run --ip6`), or empty.
    #[prost(string, tag = "6")]
    pub address_v6: String,
    /// The container's links (`--link NAME:ALIAS`), as a map from ALIAS to NAME. Only this container resolves
    /// the aliases.
    #[prost(btree_map = "string, string", tag = "7")]
    pub links: BTreeMap<String, String>,
    /// The container's label `skep.network.sources`.
    #[prost(string, optional, tag = "8")]
    pub sources: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct UpdateAttachment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub node_id: NodeId,
    #[prost(string, optional, tag = "3")]
    pub container_id: Option<String>,
    #[prost(bool, tag = "4")]
    pub remove: bool,
    /// See `Attachment::stopped`.
    #[prost(bool, optional, tag = "5")]
    pub stopped: Option<bool>,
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
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Rejection {
    #[prost(enumeration = "Code", tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
}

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
