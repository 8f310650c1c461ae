//! What managers store about the swarm, nodes, services, tasks, networks and plain containers, besides the options that users
//! set. Examples are the states of nodes and tasks, allocated ports, and what a node reports about itself. The options:
//! `model/spec.rs`.

use prost::{Enumeration, Message};

use super::address::Address;
use super::cluster::ClusterSpec;
use super::cron::CronStatus;
use super::join_token::JoinToken;
use super::json::{Labels, Word};
use super::network::{IpamConfig, NetworkSpec};
use super::probe_key::ProbeKeyChange;
use super::spec::*;
use super::update::UpdateProgress;

/// Unix time in nanoseconds.
pub type Timestamp = i64;

/// Version index = Raft index of the last write; times come from the command that wrote.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Meta {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(int64, tag = "2")]
    pub created_at: Timestamp,
    #[prost(int64, tag = "3")]
    pub updated_at: Timestamp,
}

/// The swarm itself: exactly one.
#[derive(Clone, PartialEq, Message)]
pub struct Cluster {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: ClusterSpec,
    /// Pools for networks that ask for no subnet; 10.0.0.0/8 if empty.
    #[prost(string, repeated, tag = "4")]
    pub default_address_pools: Vec<String>,
    /// Prefix length of a subnet taken from a pool; 24 by default.
    #[prost(uint32, tag = "5")]
    pub subnet_size: u32,
    /// The API shows the pools, even if they are the default.
    #[prost(bool, tag = "6")]
    pub default_address_pools_set: bool,
    /// UDP port of VXLAN; 4789 by default.
    #[prost(uint32, tag = "7")]
    pub data_path_port: u32,
    /// PEM of the root certificate.
    #[prost(string, tag = "8")]
    pub root_ca_cert: String,
    /// PEM of the root's private key (records are sealed at rest).
    #[prost(string, tag = "9")]
    pub root_ca_key: String,
    #[prost(string, tag = "10")]
    pub worker_token: String,
    #[prost(string, tag = "11")]
    pub manager_token: String,
    /// 32 bytes; nodes sign their probes with it.
    #[prost(bytes = "vec", tag = "12")]
    pub probe_key: Vec<u8>,
    /// Seed of the rendezvous rows of services created from now on.
    #[prost(uint64, tag = "13")]
    pub mesh_seed: u64,
    /// `SWMKEY-1-...` while managers are locked, else empty.
    #[prost(string, tag = "14")]
    pub unlock_key: String,
    /// A new root on its way to all nodes.
    #[prost(message, optional, tag = "15")]
    pub root_rotation: Option<RootRotation>,
    /// By which rules commands are applied ([`crate::core::level`]).
    #[prost(uint32, tag = "16")]
    pub level: u32,
    /// Since when every node knows a later level; 0 while one does not.
    #[prost(int64, tag = "17")]
    pub next_level_since: Timestamp,
    /// 32 bytes; seals what nodes may say of how far the swarm has been.
    #[prost(bytes = "vec", tag = "18")]
    pub seen_key: Vec<u8>,
    /// The swarm was made anew from one manager's data.
    #[prost(message, optional, tag = "19")]
    pub restored: Option<Restored>,
    /// Rises whenever a manager goes on without the others. See [`super::trust::Moment`].
    #[prost(uint64, tag = "20")]
    pub generation: u64,
    /// Tokens made by `skep swarm token`, beside the two above.
    #[prost(message, repeated, tag = "21")]
    pub join_tokens: Vec<JoinToken>,
    /// Absent unless another probe key takes over.
    #[prost(message, optional, tag = "22")]
    pub probe_key_change: Option<ProbeKeyChange>,
    /// A node that knows the probe keys is gone: a new one is due.
    #[prost(bool, tag = "23")]
    pub is_probe_key_exposed: bool,
}

/// When a swarm was made anew (`--force-new-cluster`), and how old the data was.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Restored {
    #[prost(int64, tag = "1")]
    pub at: Timestamp,
    /// Time of the newest change that the manager knew.
    #[prost(int64, tag = "2")]
    pub newest: Timestamp,
}

/// The root that takes over when every node has a certificate of it (swarmkit api/types.proto RootRotation).
#[derive(Clone, PartialEq, Message)]
pub struct RootRotation {
    /// PEM.
    #[prost(string, tag = "1")]
    pub ca_cert: String,
    /// PEM.
    #[prost(string, tag = "2")]
    pub ca_key: String,
    /// The new root's key signed by the old root: who trusts only the old one verifies new certificates by it. PEM.
    #[prost(string, tag = "3")]
    pub cross_signed: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Node {
    /// CN of the node's certificate.
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: NodeSpec,
    #[prost(uint32, tag = "4")]
    pub index: u32,
    /// 0 for a worker.
    #[prost(uint64, tag = "5")]
    pub raft_id: u64,
    /// `host:port` of its manager (Raft and node RPC); empty for a worker.
    #[prost(string, tag = "6")]
    pub manager_address: String,
    /// Address other nodes and clients reach it by; never 0.0.0.0.
    #[prost(string, tag = "7")]
    pub address: String,
    /// Underlay address of the data path.
    #[prost(string, tag = "8")]
    pub data_path_address: String,
    #[prost(message, optional, tag = "9")]
    pub description: Option<NodeDescription>,
    #[prost(enumeration = "NodeState", tag = "10")]
    pub state: i32,
    #[prost(string, tag = "11")]
    pub message: String,
    /// When the node was found to be down; 0 while it is not.
    #[prost(int64, tag = "12")]
    pub down_since: Timestamp,
    /// SHA-256 of the PEM of the roots it was last given to trust.
    #[prost(bytes = "vec", tag = "13")]
    pub trust_digest: Vec<u8>,
    /// SHA-256 of the PEM of the root whose key signed its certificate.
    #[prost(bytes = "vec", tag = "14")]
    pub issuer_digest: Vec<u8>,
    /// The newest level that its version of Skep knows.
    #[prost(uint32, tag = "15")]
    pub newest_level: u32,
    /// Raft index of the last change that a user asked for.
    #[prost(uint64, tag = "16")]
    pub asked_version: u64,
    /// SHA-256 of the public key that its last certificate is for.
    #[prost(bytes = "vec", tag = "17")]
    pub key: Vec<u8>,
    /// The same for the certificate that it had before: it still uses that one if the last one never arrived.
    #[prost(bytes = "vec", tag = "18")]
    pub former_key: Vec<u8>,
    /// It said that it leaves the swarm: it is down for good.
    #[prost(bool, tag = "19")]
    pub has_left: bool,
    /// Seconds that its clock is ahead of most others; negative if it is behind, 0 if it is about right.
    #[prost(int64, tag = "20")]
    pub clock_ahead_s: i64,
    /// It has been in session with a leader. One that never is, is removed after a while.
    #[prost(bool, tag = "21")]
    pub had_session: bool,
    /// Id of the [`JoinToken`] that it joined by; empty: by the worker or manager token.
    #[prost(string, tag = "22")]
    pub join_token: String,
    /// Overlay networks do not work between it and most nodes that test this with it. Since level 2.
    #[prost(bool, tag = "23")]
    pub is_cut_off: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum NodeState {
    Unknown = 0,
    Down = 1,
    Ready = 2,
    Disconnected = 3,
}

impl Word for NodeState {
    const NAME: &'static str = "node state";
    const WORDS: &'static [(Self, &'static str)] = &[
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
    /// Bytes.
    #[prost(int64, tag = "4")]
    pub memory: i64,
    #[prost(string, tag = "5")]
    pub engine_version: String,
    #[prost(btree_map = "string, string", tag = "6")]
    pub engine_labels: Labels,
    /// `Type/Name` pairs, e.g. `Network/bridge`.
    #[prost(string, repeated, tag = "7")]
    pub plugins: Vec<String>,
    /// Whether packets with another node's source address arrive here: what mode `dsr` of published ports needs.
    #[prost(enumeration = "Dsr", tag = "8")]
    pub dsr: i32,
    /// What was seen, for users; empty while nothing is known.
    #[prost(string, tag = "9")]
    pub dsr_text: String,
    /// Generic resources, as the Engine was told of them.
    #[prost(message, repeated, tag = "10")]
    pub generic: Vec<GenericResource>,
    /// Largest IP packet, in bytes, that it takes out of a tunnel whole; 0: not known.
    #[prost(uint32, tag = "11")]
    pub mtu: u32,
    /// What other nodes encrypt for it with.
    #[prost(message, repeated, tag = "12")]
    pub tunnel_keys: Vec<TunnelKey>,
    /// Networks that it reaches without the swarm, as CIDR texts: no subnet is chosen there.
    #[prost(string, repeated, tag = "13")]
    pub local_networks: Vec<String>,
}

/// The public half of a WireGuard key pair of a node. There are two while one takes over from the other.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TunnelKey {
    /// 0 or 1: each key pair has a device of its own, with an address and a port that follow from this.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// 32 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
}

/// What a node's probes with a foreign source address came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Dsr {
    Unknown = 0,
    Works = 1,
    /// The network drops them.
    Dropped = 2,
}

#[derive(Clone, PartialEq, Message)]
pub struct Service {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: ServiceSpec,
    #[prost(message, optional, tag = "4")]
    pub previous_spec: Option<ServiceSpec>,
    /// Ports as allocated (published port chosen where the spec says 0).
    #[prost(message, repeated, tag = "5")]
    pub ports: Vec<PortConfig>,
    /// One per network and address family in VIP mode; the ingress network included when a port is published through it.
    #[prost(message, repeated, tag = "6")]
    pub vips: Vec<VirtualIp>,
    /// How rows of this service's published ports are computed; fixed from its creation.
    #[prost(message, required, tag = "7")]
    pub rows: RowsSpec,
    /// Raft index of the last change of `spec` (swarmkit's SpecVersion).
    #[prost(uint64, tag = "8")]
    pub spec_version: u64,
    #[prost(message, optional, tag = "9")]
    pub update_status: Option<UpdateStatus>,
    /// Of the update that is under way or was the last; absent until it begins.
    #[prost(message, optional, tag = "10")]
    pub update_progress: Option<UpdateProgress>,
    /// Only for jobs.
    #[prost(message, optional, tag = "11")]
    pub job: Option<JobStatus>,
    /// Raft index of the last change that a user asked for.
    #[prost(uint64, tag = "12")]
    pub asked_version: u64,
    /// Only while it runs by a schedule; it has a `job` then, whatever its mode. Since level 3.
    #[prost(message, optional, tag = "13")]
    pub cron: Option<CronStatus>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct UpdateStatus {
    /// `updating`, `paused`, `completed`, `rollback_started`, `rollback_paused`, `rollback_completed`.
    #[prost(string, tag = "1")]
    pub state: String,
    #[prost(int64, optional, tag = "2")]
    pub started_at: Option<Timestamp>,
    #[prost(int64, optional, tag = "3")]
    pub completed_at: Option<Timestamp>,
    #[prost(string, tag = "4")]
    pub message: String,
}

/// How often a job was run: every update of its service runs it again, unless it has a schedule.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct JobStatus {
    /// 0 at first.
    #[prost(uint64, tag = "1")]
    pub iteration: u64,
    #[prost(int64, tag = "2")]
    pub last_execution: Timestamp,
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
pub struct VirtualIp {
    #[prost(string, tag = "1")]
    pub network_id: String,
    #[prost(message, required, tag = "2")]
    pub address: Address,
}

#[derive(Clone, PartialEq, Message)]
pub struct Task {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(string, tag = "3")]
    pub service_id: String,
    /// Name and labels of the service when the task was made (`ServiceAnnotations` in swarmkit).
    #[prost(message, required, tag = "4")]
    pub service: Annotations,
    #[prost(uint64, tag = "5")]
    pub slot: u64,
    /// Empty until scheduled.
    #[prost(string, tag = "6")]
    pub node_id: String,
    #[prost(message, required, tag = "7")]
    pub spec: TaskSpec,
    #[prost(uint64, tag = "8")]
    pub spec_version: u64,
    /// Written by managers only.
    #[prost(enumeration = "TaskState", tag = "9")]
    pub desired_state: i32,
    /// Written by the node once the task is assigned to it; only moves forward.
    #[prost(message, required, tag = "10")]
    pub status: TaskStatus,
    #[prost(message, repeated, tag = "11")]
    pub networks: Vec<NetworkAttachment>,
    /// The endpoint's ports when the task was made.
    #[prost(message, repeated, tag = "12")]
    pub ports: Vec<PortConfig>,
    /// Raft index at which the task left the tables (desired state above RUNNING); 0 before.
    #[prost(uint64, tag = "13")]
    pub withdrawn_at: u64,
    /// Endpoint mode and ports of the service when the task was made: a change makes the task dirty.
    #[prost(message, optional, tag = "14")]
    pub endpoint: Option<EndpointSpec>,
    /// When a delayed restart may begin: desired state goes READY -> RUNNING then. 0 = no delay.
    #[prost(int64, tag = "15")]
    pub start_not_before: Timestamp,
    /// [`UpdateProgress::number`] of the update whose failure this task's would be; 0 if there is none.
    #[prost(uint64, tag = "16")]
    pub update: u64,
    /// When the managers heard that it runs; 0 before. An update's monitor counts from here.
    #[prost(int64, tag = "17")]
    pub ran_at: Timestamp,
    /// When the managers heard that it ended or fell ill although it was wanted; 0 otherwise.
    #[prost(int64, tag = "18")]
    pub failed_at: Timestamp,
    /// When the managers stopped wanting it; 0 before.
    #[prost(int64, tag = "19")]
    pub left_at: Timestamp,
    /// Of a job: the iteration it is part of. Such a task is wanted up to COMPLETE, any other up to RUNNING.
    #[prost(uint64, optional, tag = "20")]
    pub job_iteration: Option<u64>,
    /// Made for the node `node_id`, and for no other: it has no slot.
    #[prost(bool, tag = "21")]
    pub preassigned: bool,
    /// Generic resources of its node that the scheduler gave it.
    #[prost(message, repeated, tag = "22")]
    pub generic: Vec<GenericResource>,
    /// Set when the constraint enforcer rejected the task: the observed state it was found in, until its node says that
    /// it has ended. 0 otherwise.
    #[prost(int32, tag = "23")]
    pub evicted_from: i32,
    /// The node that has the data of the slot's local volumes; empty if there are none.
    #[prost(string, tag = "24")]
    pub volume_node: String,
    /// Made to take the place of a task that runs on a crowded node (`skep.rebalance`).
    #[prost(bool, tag = "25")]
    pub moves: bool,
    /// The swarm's own when the task was made, for a service that names none.
    #[prost(message, optional, tag = "26")]
    pub default_log_driver: Option<Driver>,
}

/// swarmkit api/types.proto TaskState: gaps leave room for states to come; of two observations the greater is right.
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

impl Word for TaskState {
    const NAME: &'static str = "task state";
    const WORDS: &'static [(Self, &'static str)] = &[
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
    /// Host-mode ports as bound.
    #[prost(message, repeated, tag = "6")]
    pub ports: Vec<PortConfig>,
    /// It runs, but its health check failed: it is being stopped, and in no table.
    #[prost(bool, tag = "7")]
    pub unhealthy: bool,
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
pub struct NetworkAttachment {
    #[prost(string, tag = "1")]
    pub network_id: String,
    /// One for each address family of the network, IPv4 first.
    #[prost(message, repeated, tag = "2")]
    pub addresses: Vec<Address>,
    #[prost(string, repeated, tag = "3")]
    pub aliases: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Network {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(message, required, tag = "3")]
    pub spec: NetworkSpec,
    #[prost(uint32, tag = "4")]
    pub vni: u32,
    /// As allocated: every subnet with its gateway.
    #[prost(message, repeated, tag = "5")]
    pub ipam: Vec<IpamConfig>,
}

/// A plain container's (`docker run --network`) place on an attachable network, from create to remove.
#[derive(Clone, PartialEq, Message)]
pub struct Attachment {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, required, tag = "2")]
    pub meta: Meta,
    #[prost(string, tag = "3")]
    pub node_id: String,
    #[prost(message, required, tag = "4")]
    pub network: NetworkAttachment,
    /// Engine's container id once created; empty between reservation and create.
    #[prost(string, tag = "5")]
    pub container_id: String,
    /// Container name and user aliases: resolvable on the network.
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
}
