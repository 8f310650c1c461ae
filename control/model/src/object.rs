//! The data that managers store about the swarm, nodes, services, tasks, networks and plain containers.
//! Examples are the states of nodes and tasks, allocated ports, and each node's report about itself. The
//! options that users set are in `spec.rs`.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use super::spec::*;
use crate::address::Address;
use crate::cloud_provider::ProviderReport;
use crate::cluster::ClusterSpec;
use crate::container::Driver;
use crate::copy_on_write::Shared;
use crate::cron::CronStatus;
use crate::id::{AttachmentId, ClusterId, JoinTokenId};
use crate::join_token::JoinToken;
use crate::json::{Labels, StringEnum};
use crate::network::{IpamConfig, NetworkSpec};
use crate::probe_key::ProbeKeyRotation;
use crate::time::Timestamp;
use crate::update::UpdateProgress;
use crate::{NetworkId, NodeId, ServiceId, TaskId};

/// The version and timestamps of a stored record. The version is the Raft index of the last write. The
/// timestamps come from the Raft commands that wrote the record.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Meta {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(int64, tag = "2")]
    pub created_at: Timestamp,
    #[prost(int64, tag = "3")]
    pub updated_at: Timestamp,
}

/// The record of the swarm itself.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct Cluster {
    #[prost(message, required, tag = "1")]
    pub id: ClusterId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: ClusterSpec,
    /// The address pools for networks that specify no subnet. If empty, 10.0.0.0/8 is used.
    #[prost(string, repeated, tag = "4")]
    pub default_address_pools: Vec<String>,
    /// Prefix length of a subnet taken from a pool; 24 by default.
    #[prost(uint32, tag = "5")]
    pub subnet_size: u32,
    /// Whether the API shows `default_address_pools`, even if they equal the default.
    #[prost(bool, tag = "6")]
    pub default_address_pools_set: bool,
    /// UDP port of VXLAN; 4789 by default.
    #[prost(uint32, tag = "7")]
    pub data_path_port: u32,
    /// PEM of the root certificate.
    #[prost(string, tag = "8")]
    pub root_ca_cert: String,
    /// The private key of the root certificate, in PEM form. Records are encrypted at rest.
    #[prost(string, tag = "9")]
    pub root_ca_key: String,
    #[prost(string, tag = "10")]
    pub worker_token: String,
    #[prost(string, tag = "11")]
    pub manager_token: String,
    /// The 32-byte key with which nodes sign their liveness probes.
    #[prost(bytes = "vec", tag = "12")]
    pub probe_key: Vec<u8>,
    /// The seed for the rendezvous hashing that balances the routing mesh's connections over tasks. Each new
    /// service copies this seed.
    #[prost(uint64, tag = "13")]
    pub mesh_seed: u64,
    /// The unlock key (`SWMKEY-1-...`) if autolock is on. Empty otherwise.
    #[prost(string, tag = "14")]
    pub unlock_key: String,
    /// The new root certificate, while a rotation is under way.
    #[prost(message, optional, tag = "15")]
    pub root_rotation: Option<RootRotation>,
    /// The feature level, which selects the rules for applying commands
    /// (`control/orchestrator/src/feature_level.rs`).
    #[prost(uint32, tag = "16")]
    pub level: u32,
    /// The time since which all nodes have supported a higher feature level. `None` while any node does
    /// not.
    #[prost(int64, optional, tag = "17")]
    pub next_level_since: Option<Timestamp>,
    /// The 32-byte key that signs each [`crate::CommitProof`], so that nodes cannot forge one.
    #[prost(bytes = "vec", tag = "18")]
    pub commit_proof_key: Vec<u8>,
    /// The details of the restore, if the swarm was restored from one manager's data.
    #[prost(message, optional, tag = "19")]
    pub restored: Option<RestoreInfo>,
    /// The swarm's generation: a counter that increases whenever one manager continues without the other
    /// managers (`--force-new-cluster`). See [`super::manager_roster::LogPosition`].
    #[prost(uint64, tag = "20")]
    pub generation: u64,
    /// The join tokens that were created with `skep swarm token`. They are valid in addition to
    /// `worker_token` and `manager_token`.
    #[prost(message, repeated, tag = "21")]
    pub join_tokens: Vec<JoinToken>,
    /// The state of the probe key rotation, while one is in progress.
    #[prost(message, optional, tag = "22")]
    pub probe_key_rotation: Option<ProbeKeyRotation>,
    /// Whether a node that knows the probe keys has left or was removed. The key must then be rotated.
    #[prost(bool, tag = "23")]
    pub is_probe_key_exposed: bool,
    /// The spec of the gateway's service while the gateway is off. `skep gateway on` starts from it.
    #[prost(message, optional, boxed, tag = "24")]
    pub saved_gateway: Option<Box<ServiceSpec>>,
}

/// When a swarm was restored (`--force-new-cluster`), and how old the data was.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RestoreInfo {
    #[prost(int64, tag = "1")]
    pub at: Timestamp,
    /// The time of the newest change in the restored data.
    #[prost(int64, tag = "2")]
    pub last_change_at: Timestamp,
}

/// A root certificate rotation in progress. The new root replaces the old root once it has signed every
/// node's certificate (swarmkit api/types.proto RootRotation).
#[derive(Clone, PartialEq, Message)]
pub struct RootRotation {
    /// The new root certificate in PEM form.
    #[prost(string, tag = "1")]
    pub ca_cert: String,
    /// The new root's private key in PEM form.
    #[prost(string, tag = "2")]
    pub ca_key: String,
    /// The new root certificate, cross-signed by the old root, in PEM form. It lets a node that trusts only
    /// the old root verify new certificates.
    #[prost(string, tag = "3")]
    pub cross_signed: String,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct Node {
    /// The node's id, which is also the CN of its certificate.
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: NodeSpec,
    #[prost(uint32, tag = "4")]
    pub index: u32,
    /// The node's Raft id, or 0 for a worker.
    #[prost(uint64, tag = "5")]
    pub raft_id: u64,
    /// `host:port` for Raft and node RPC. Empty for a worker.
    #[prost(string, tag = "6")]
    pub manager_address: String,
    /// The address at which other nodes and clients reach the node; never 0.0.0.0.
    #[prost(string, tag = "7")]
    pub address: String,
    /// The node's address on the underlay network, to which other nodes send overlay traffic.
    #[prost(string, tag = "8")]
    pub data_path_address: String,
    #[prost(message, optional, tag = "9")]
    pub description: Option<NodeDescription>,
    #[prost(enumeration = "NodeState", tag = "10")]
    pub state: i32,
    #[prost(string, tag = "11")]
    pub message: String,
    /// When the node was marked down. `None` while the node is not down.
    #[prost(int64, optional, tag = "12")]
    pub down_since: Option<Timestamp>,
    /// The SHA-256 of the trusted root certificates (in PEM form) that the node last received.
    #[prost(bytes = "vec", tag = "13")]
    pub trust_digest: Vec<u8>,
    /// The SHA-256 of the root certificate (in PEM form) that signed the node's certificate.
    #[prost(bytes = "vec", tag = "14")]
    pub issuer_digest: Vec<u8>,
    /// The highest feature level that the node's version of Skep supports.
    #[prost(uint32, tag = "15")]
    pub max_level: u32,
    /// The Raft index of the last change that a user requested.
    #[prost(uint64, tag = "16")]
    pub user_version: u64,
    /// SHA-256 of the public key in the node's latest certificate.
    #[prost(bytes = "vec", tag = "17")]
    pub key: Vec<u8>,
    /// SHA-256 of the public key in the node's previous certificate. The node still uses the previous
    /// certificate if it never received the latest one.
    #[prost(bytes = "vec", tag = "18")]
    pub previous_key: Vec<u8>,
    /// Whether the node has announced that it is leaving the swarm permanently.
    #[prost(bool, tag = "19")]
    pub has_left: bool,
    /// How far the node's clock is ahead of most other clocks, in seconds. Negative if the clock is behind, 0
    /// if it is about right.
    #[prost(int64, tag = "20")]
    pub clock_ahead_s: i64,
    /// Whether the node has ever had a session with a leader. A node that never opens a session is removed
    /// after a while.
    #[prost(bool, tag = "21")]
    pub had_session: bool,
    /// The id of the [`JoinToken`] that the node joined with. Empty for the worker or manager token.
    #[prost(message, required, tag = "22")]
    pub join_token: JoinTokenId,
    /// Whether overlay networking fails between this node and most of the nodes that it probes.
    #[prost(bool, tag = "23")]
    pub is_isolated: bool,
    /// For an imported node, its role in the original Docker swarm. Cleared once its host has joined and
    /// opened a session.
    #[prost(enumeration = "Role", optional, tag = "24")]
    pub imported_role: Option<i32>,
    /// When a user last changed the node's availability to `drain`, if ever.
    #[prost(int64, optional, tag = "33")]
    pub drained_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum NodeState {
    Unknown = 0,
    Down = 1,
    Ready = 2,
    Disconnected = 3,
}

impl StringEnum for NodeState {
    const NAME: &'static str = "node state";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::Unknown, "unknown"),
        (Self::Down, "down"),
        (Self::Ready, "ready"),
        (Self::Disconnected, "disconnected"),
    ];
}

#[derive(Clone, PartialEq, Message)]
pub struct NodeDescription {
    #[prost(string, tag = "1")]
    pub hostname: String,
    #[prost(message, optional, tag = "2")]
    pub platform: Option<Platform>,
    #[prost(int64, tag = "3")]
    pub nano_cpus: i64,
    /// The node's memory in bytes.
    #[prost(int64, tag = "4")]
    pub memory: i64,
    #[prost(string, tag = "5")]
    pub engine_version: String,
    #[prost(btree_map = "string, string", tag = "6")]
    pub engine_labels: Labels,
    /// The Engine's plugins as `Type/Name` pairs, such as `Network/bridge`.
    #[prost(string, repeated, tag = "7")]
    pub plugins: Vec<String>,
    /// Whether this node receives packets that were sent with another node's source address. Published ports
    /// need that for direct server return (mode `dsr`).
    #[prost(enumeration = "Dsr", tag = "8")]
    pub dsr: i32,
    /// A user-facing description of the `dsr` test's result. Empty until there is a result.
    #[prost(string, tag = "9")]
    pub dsr_text: String,
    /// The generic resources in the Engine's configuration.
    #[prost(message, repeated, tag = "10")]
    pub generic: Vec<GenericResource>,
    /// The largest IP packet, in bytes, that the node can receive through a tunnel without fragmentation. 0
    /// if unknown.
    #[prost(uint32, tag = "11")]
    pub mtu: u32,
    /// The public keys with which other nodes encrypt packets for this node.
    #[prost(message, repeated, tag = "12")]
    pub tunnel_keys: Vec<TunnelKey>,
    /// The networks that the node reaches without the swarm, in CIDR notation. Automatically chosen subnets
    /// avoid these networks.
    #[prost(string, repeated, tag = "13")]
    pub local_networks: Vec<String>,
    /// The state of the node's floating IPs at the cloud provider. Absent if the node has no ingress hook for
    /// the provider.
    #[prost(message, optional, tag = "14")]
    pub provider: Option<ProviderReport>,
    /// The address of the node's interface if its data path address is behind one-to-one NAT. Empty
    /// otherwise.
    #[prost(string, tag = "15")]
    pub local_address: String,
    /// The addresses of the node's uplinks, without its data path address and floating IPs. Managers use the
    /// first [`Self::MAX_OTHER_ADDRESSES`].
    #[prost(message, repeated, tag = "16")]
    pub other_addresses: Vec<Address>,
}

impl NodeDescription {
    /// The limit keeps the addresses of 1,000 nodes within one eBPF map.
    pub const MAX_OTHER_ADDRESSES: usize = 32;
}

/// A node's public WireGuard key. A node has two keys during a key rotation.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TunnelKey {
    /// The key's slot, 0 or 1. Each key pair has its own device, whose address and port are derived from the
    /// slot.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// The 32-byte public key.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
}

/// Whether direct server return (DSR) works for a node, tested with probes that have another node's source
/// address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Dsr {
    Unknown = 0,
    Works = 1,
    /// The network drops packets that are sent with another node's source address.
    Dropped = 2,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct Service {
    #[prost(message, required, tag = "1")]
    pub id: ServiceId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: ServiceSpec,
    #[prost(message, optional, tag = "4")]
    pub previous_spec: Option<ServiceSpec>,
    /// The service's allocated ports. If the spec leaves a published port at 0, this list has the number that
    /// was chosen for it.
    #[prost(message, repeated, tag = "5")]
    pub ports: Vec<PortConfig>,
    /// The service's virtual IPs: in VIP mode, one for each network and address family. That includes the
    /// ingress network if the service publishes a port through the routing mesh.
    #[prost(message, repeated, tag = "6")]
    pub vips: Vec<VirtualIp>,
    /// The parameters for computing the load-balancing table of the published ports. They never change after
    /// the service is created.
    #[prost(message, required, tag = "7")]
    pub rows: RowsSpec,
    /// Raft index of the last change of `spec` (swarmkit's SpecVersion).
    #[prost(uint64, tag = "8")]
    pub spec_version: u64,
    #[prost(message, optional, tag = "9")]
    pub update_status: Option<UpdateStatus>,
    /// The progress of the current or last update. Absent until the update begins.
    #[prost(message, optional, tag = "10")]
    pub update_progress: Option<UpdateProgress>,
    /// The job's status. Absent unless the service is a job.
    #[prost(message, optional, tag = "11")]
    pub job: Option<JobStatus>,
    /// The Raft index of the last change that a user requested.
    #[prost(uint64, tag = "12")]
    pub user_version: u64,
    /// The cron state, while the service has a schedule. Such a service also has a `job`, whatever its mode.
    #[prost(message, optional, tag = "13")]
    pub cron: Option<CronStatus>,
    /// The names in the service's route labels that once resolved in its own stack, and are therefore never
    /// looked up in other stacks. See `control/orchestrator/src/gateway/name_bindings.rs`.
    #[prost(message, repeated, tag = "15")]
    pub bound_names: Vec<RouteName>,
    /// The import state, if the service was imported from Docker Swarm.
    #[prost(message, optional, tag = "20")]
    pub import: Option<crate::imported_service::ServiceImport>,
}

/// The name of a host, middleware or load balancer that a service's HTTP route labels refer to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct RouteName {
    #[prost(enumeration = "RouteNameKind", tag = "1")]
    pub kind: i32,
    /// The name from the label, converted to lower case.
    #[prost(string, tag = "2")]
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub enum RouteNameKind {
    Host = 0,
    Middleware = 1,
    LoadBalancer = 2,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct UpdateStatus {
    /// The state of the update: `updating`, `paused`, `completed`, `rollback_started`, `rollback_paused` or
    /// `rollback_completed`.
    #[prost(string, tag = "1")]
    pub state: String,
    #[prost(int64, optional, tag = "2")]
    pub started_at: Option<Timestamp>,
    #[prost(int64, optional, tag = "3")]
    pub completed_at: Option<Timestamp>,
    #[prost(string, tag = "4")]
    pub message: String,
}

/// How many times a job has run. Every update of the service runs the job again, unless the service has a
/// schedule.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct JobStatus {
    /// The number of the current run, starting at 0.
    #[prost(uint64, tag = "1")]
    pub iteration: u64,
    #[prost(int64, optional, tag = "2")]
    pub last_execution: Option<Timestamp>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct RowsSpec {
    #[prost(uint64, tag = "1")]
    pub seed: u64,
    #[prost(uint32, tag = "2")]
    pub rows_log2: u32,
    #[prost(uint32, tag = "3")]
    pub algorithm: u32,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::wire")]
pub struct VirtualIp {
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    #[prost(message, required, tag = "2")]
    pub address: Address,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct Task {
    #[prost(message, required, tag = "1")]
    pub id: TaskId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub service_id: ServiceId,
    /// The name and labels of the service when the task was created (`ServiceAnnotations` in swarmkit).
    #[prost(message, required, tag = "4")]
    pub service: Shared<Annotations>,
    #[prost(uint64, tag = "5")]
    pub slot: u64,
    /// The task's node. Empty until the task is scheduled.
    #[prost(message, required, tag = "6")]
    pub node_id: NodeId,
    #[prost(message, required, tag = "7")]
    pub spec: Shared<TaskSpec>,
    #[prost(uint64, tag = "8")]
    pub spec_version: u64,
    /// The state that the task should reach. Only managers write this field.
    #[prost(enumeration = "TaskState", tag = "9")]
    pub desired_state: i32,
    /// The task's observed status. Once the task is assigned, its node writes this field. The state only
    /// moves forward.
    #[prost(message, required, tag = "10")]
    pub status: TaskStatus,
    #[prost(message, repeated, tag = "11")]
    pub networks: Vec<NetworkAttachment>,
    /// The ports of the service's endpoint when the task was created.
    #[prost(message, repeated, tag = "12")]
    pub ports: Vec<PortConfig>,
    /// The Raft index at which the task was withdrawn from DNS and load balancing, because it was asked to
    /// stop (its desired state went above RUNNING). 0 until then.
    #[prost(uint64, tag = "13")]
    pub withdrawn_at: u64,
    /// The service's endpoint mode and ports when the task was created. If the service's values change, the
    /// task is dirty and must be replaced.
    #[prost(message, optional, tag = "14")]
    pub endpoint: Option<EndpointSpec>,
    /// For a delayed restart, the earliest time at which the desired state may change from READY to RUNNING.
    /// `None` if there is no delay.
    #[prost(int64, optional, tag = "15")]
    pub start_not_before: Option<Timestamp>,
    /// The [`UpdateProgress::number`] of the update that watches this task for failure. 0 if no update does.
    #[prost(uint64, tag = "16")]
    pub update: u64,
    /// When the managers learned that the task is running. An update's monitoring period starts at this time.
    #[prost(int64, optional, tag = "17")]
    pub ran_at: Option<Timestamp>,
    /// When the managers learned that the task ended or became unhealthy while it should have been running.
    #[prost(int64, optional, tag = "18")]
    pub failed_at: Option<Timestamp>,
    /// When the managers decided that the task should stop.
    #[prost(int64, optional, tag = "19")]
    pub stop_requested_at: Option<Timestamp>,
    /// For a task of a job, the number of the job's run. Such a task has the desired state COMPLETE instead
    /// of RUNNING.
    #[prost(uint64, optional, tag = "20")]
    pub job_iteration: Option<u64>,
    /// Whether the task was created for the node `node_id`. Such a task cannot run elsewhere, and has no
    /// slot.
    #[prost(bool, tag = "21")]
    pub preassigned: bool,
    /// The node's generic resources that the scheduler assigned to the task.
    #[prost(message, repeated, tag = "22")]
    pub generic: Vec<GenericResource>,
    /// The state that the task had when the constraint enforcer rejected it. 0 if the task was not rejected,
    /// or once its node reports that the task has ended.
    #[prost(int32, tag = "23")]
    pub evicted_from: i32,
    /// The id of the node that stores the local volumes of the task's slot. Empty if there are no such
    /// volumes.
    #[prost(message, required, tag = "24")]
    pub volume_node: NodeId,
    /// Whether the task replaces a running task on an overloaded node (`skep.rebalance`).
    #[prost(bool, tag = "25")]
    pub is_rebalance: bool,
    /// The swarm's default log driver when the task was created. Absent if the service names a driver.
    #[prost(message, optional, tag = "26")]
    pub default_log_driver: Option<Driver>,
    /// For a task of an imported service, the end of the service's start-up period, copied when the task was
    /// assigned. `None` for all other tasks.
    #[prost(int64, optional, tag = "35")]
    pub startup_until: Option<Timestamp>,
    /// Whether the task's data was moved from the node where the task ran to `volume_node`.
    #[prost(bool, tag = "40")]
    pub is_data_moved: bool,
    /// Whether the task's volumes store their data outside the node (on NFS, for example), although they look
    /// local in the spec. The task's node reports this.
    #[prost(bool, tag = "41")]
    pub is_data_elsewhere: bool,
}

/// The lifecycle state of a task. Mirrors `TaskState` in swarmkit api/types.proto. The gaps in the numbering
/// allow new states. An observed state only ever increases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Enumeration)]
#[repr(i32)]
pub enum TaskState {
    New = 0,
    Pending = 64,
    Assigned = 192,
    Accepted = 256,
    Preparing = 320,
    Ready = 384,
    Starting = 448,
    Running = 512,
    Complete = 576,
    Shutdown = 640,
    Failed = 704,
    Rejected = 768,
    Remove = 800,
    Orphaned = 832,
}

impl StringEnum for TaskState {
    const NAME: &'static str = "task state";
    const VARIANTS: &'static [(Self, &'static str)] = &[
        (Self::New, "new"),
        (Self::Pending, "pending"),
        (Self::Assigned, "assigned"),
        (Self::Accepted, "accepted"),
        (Self::Preparing, "preparing"),
        (Self::Ready, "ready"),
        (Self::Starting, "starting"),
        (Self::Running, "running"),
        (Self::Complete, "complete"),
        (Self::Shutdown, "shutdown"),
        (Self::Failed, "failed"),
        (Self::Rejected, "rejected"),
        (Self::Remove, "remove"),
        (Self::Orphaned, "orphaned"),
    ];
}

#[derive(Clone, PartialEq, Message)]
pub struct TaskStatus {
    #[prost(enumeration = "TaskState", tag = "1")]
    pub state: i32,
    #[prost(int64, tag = "2")]
    pub timestamp: Timestamp,
    #[prost(string, tag = "3")]
    pub message: String,
    #[prost(string, tag = "4")]
    pub err: String,
    #[prost(message, optional, tag = "5")]
    pub container: Option<ContainerStatus>,
    /// The host-mode ports that were actually bound.
    #[prost(message, repeated, tag = "6")]
    pub ports: Vec<PortConfig>,
    /// Whether the task still runs although its health check has failed. Such a task is being stopped, and
    /// gets no new connections.
    #[prost(bool, tag = "7")]
    pub unhealthy: bool,
    /// See [`Task::is_data_elsewhere`]. This field is set only in a node's report.
    #[prost(bool, tag = "8")]
    pub is_data_elsewhere: bool,
    /// Whether the task's DNS names resolve while it is still STARTING. True if the task has no health check.
    /// The node reports this, because only the node knows whether the image defines a check.
    #[prost(bool, tag = "9")]
    pub resolves_early: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct ContainerStatus {
    #[prost(string, tag = "1")]
    pub container_id: String,
    #[prost(int64, tag = "2")]
    pub pid: i64,
    #[prost(int64, optional, tag = "3")]
    pub exit_code: Option<i64>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::wire")]
pub struct NetworkAttachment {
    #[prost(message, required, tag = "1")]
    pub network_id: NetworkId,
    /// The addresses, one for each address family of the network. IPv4 comes first.
    #[prost(message, repeated, tag = "2")]
    pub addresses: Vec<Address>,
    #[prost(string, repeated, tag = "3")]
    pub aliases: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct Network {
    #[prost(message, required, tag = "1")]
    pub id: NetworkId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: NetworkSpec,
    #[prost(uint32, tag = "4")]
    pub vni: u32,
    /// The allocated subnets, each with its gateway.
    #[prost(message, repeated, tag = "5")]
    pub ipam: Vec<IpamConfig>,
}

/// The attachment of a plain container (`docker run --network`) to an attachable network. It lasts until the
/// container is removed.
#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::wire")]
pub struct Attachment {
    #[prost(message, required, tag = "1")]
    pub id: AttachmentId,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub node_id: NodeId,
    #[prost(message, required, tag = "4")]
    pub network: NetworkAttachment,
    /// The container's id in the Docker Engine. Empty at first, because the address is reserved before the
    /// container is created.
    #[prost(string, tag = "5")]
    pub container_id: String,
    /// The container's name, host name and aliases, which resolve on the network.
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
    /// Maps each alias of `--link NAME:ALIAS` to its name. Only this container resolves the aliases.
    #[prost(btree_map = "string, string", tag = "7")]
    pub links: BTreeMap<String, String>,
    /// Whether the container has stopped. A stopped container keeps its address, but its names do not
    /// resolve.
    #[prost(bool, tag = "8")]
    pub stopped: bool,
    /// The networks for which the container acts as a router (`skep.network.sources`).
    #[prost(message, repeated, tag = "9")]
    pub sources: Vec<Address>,
}
