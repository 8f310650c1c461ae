//! The data that managers store about the swarm, nodes, services, tasks, networks and plain containers. Examples are the states of
//! nodes and tasks, allocated ports, and each node's report about itself. The options that users set are in `model/spec.rs`.

use std::collections::BTreeMap;

use prost::{Enumeration, Message};

use super::spec::*;
use crate::address::Address;
use crate::cluster::ClusterSpec;
use crate::container::Driver;
use crate::cron::CronStatus;
use crate::join_token::JoinToken;
use crate::json::{Labels, Word};
use crate::network::{IpamConfig, NetworkSpec};
use crate::probe_key::ProbeKeyChange;
use crate::provider::ProviderReport;
use crate::shared::Shared;
use crate::time::Timestamp;
use crate::update::UpdateProgress;

/// The version and times of a record. The version is the Raft index of the last write. The times come from commands.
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
    /// Whether the API shows the pools, even if they are the default.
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
    /// The key that nodes sign their probes with; 32 bytes.
    #[prost(bytes = "vec", tag = "12")]
    pub probe_key: Vec<u8>,
    /// Seed of the rendezvous rows of services created from now on.
    #[prost(uint64, tag = "13")]
    pub mesh_seed: u64,
    /// `SWMKEY-1-...` while managers are locked, else empty.
    #[prost(string, tag = "14")]
    pub unlock_key: String,
    /// The new root certificate, while a rotation is under way.
    #[prost(message, optional, tag = "15")]
    pub root_rotation: Option<RootRotation>,
    /// The version of the rules by which commands are applied ([`skep_orchestrator::level`]).
    #[prost(uint32, tag = "16")]
    pub level: u32,
    /// Since when every node knows a later level. 0 while some node does not.
    #[prost(int64, tag = "17")]
    pub next_level_since: Timestamp,
    /// The key that seals each [`crate::Seen`], so that nodes cannot forge it; 32 bytes.
    #[prost(bytes = "vec", tag = "18")]
    pub seen_key: Vec<u8>,
    /// Set if the swarm was restored from one manager's data.
    #[prost(message, optional, tag = "19")]
    pub restored: Option<Restored>,
    /// Rises whenever a manager continues without the other managers. See [`crate::trust::Moment`].
    #[prost(uint64, tag = "20")]
    pub generation: u64,
    /// The tokens of `skep swarm token`, in addition to `worker_token` and `manager_token`.
    #[prost(message, repeated, tag = "21")]
    pub join_tokens: Vec<JoinToken>,
    /// Set while the probe key is being replaced.
    #[prost(message, optional, tag = "22")]
    pub probe_key_change: Option<ProbeKeyChange>,
    /// A node that knows the probe keys has left or was removed, so a new key is due.
    #[prost(bool, tag = "23")]
    pub is_probe_key_exposed: bool,
    /// The spec of the gateway's service while the gateway is off. `skep gateway on` starts from it.
    #[prost(message, optional, boxed, tag = "24")]
    pub saved_gateway: Option<Box<ServiceSpec>>,
}

/// When a swarm was restored (`--force-new-cluster`), and how old the data was.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Restored {
    #[prost(int64, tag = "1")]
    pub at: Timestamp,
    /// Time of the newest change that the manager knew.
    #[prost(int64, tag = "2")]
    pub newest: Timestamp,
}

/// The new root, which replaces the old root once it has signed every node's certificate (swarmkit api/types.proto RootRotation).
#[derive(Clone, PartialEq, Message)]
pub struct RootRotation {
    /// PEM.
    #[prost(string, tag = "1")]
    pub ca_cert: String,
    /// PEM.
    #[prost(string, tag = "2")]
    pub ca_key: String,
    /// The new root's key signed by the old root, in PEM. With this, a node that trusts only the old root can verify new certificates.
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
    /// `host:port` for Raft and node RPC. Empty for a worker.
    #[prost(string, tag = "6")]
    pub manager_address: String,
    /// The address at which other nodes and clients reach the node; never 0.0.0.0.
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
    /// When the node was marked down. 0 while the node is not down.
    #[prost(int64, tag = "12")]
    pub down_since: Timestamp,
    /// SHA-256 of the PEM of the trusted roots that the node was last given.
    #[prost(bytes = "vec", tag = "13")]
    pub trust_digest: Vec<u8>,
    /// SHA-256 of the PEM of the root that signed the node's certificate.
    #[prost(bytes = "vec", tag = "14")]
    pub issuer_digest: Vec<u8>,
    /// The newest level that the node's version of Skep knows.
    #[prost(uint32, tag = "15")]
    pub newest_level: u32,
    /// Raft index of the last change that a user asked for.
    #[prost(uint64, tag = "16")]
    pub asked_version: u64,
    /// SHA-256 of the public key in the node's latest certificate.
    #[prost(bytes = "vec", tag = "17")]
    pub key: Vec<u8>,
    /// SHA-256 of the public key in the node's previous certificate. The node still uses that certificate if the latest never arrived.
    #[prost(bytes = "vec", tag = "18")]
    pub former_key: Vec<u8>,
    /// The node has announced that it leaves the swarm, and will not come back.
    #[prost(bool, tag = "19")]
    pub has_left: bool,
    /// Seconds that the node's clock is ahead of most other clocks. Negative if the clock is behind, 0 if the clock is about right.
    #[prost(int64, tag = "20")]
    pub clock_ahead_s: i64,
    /// The node has had a session with a leader. A node that never opens a session is removed after a while.
    #[prost(bool, tag = "21")]
    pub had_session: bool,
    /// The id of the [`JoinToken`] that the node joined with. Empty for the worker or manager token.
    #[prost(string, tag = "22")]
    pub join_token: String,
    /// Overlay networks do not work between this node and most of the nodes that it tests.
    #[prost(bool, tag = "23")]
    pub is_cut_off: bool,
    /// The node's role in the Docker swarm that it came from, until its host has joined and opened a session.
    #[prost(enumeration = "Role", optional, tag = "24")]
    pub awaited_as: Option<i32>,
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
    /// Whether packets with another node's source address arrive at this node. Mode `dsr` of published ports needs that.
    #[prost(enumeration = "Dsr", tag = "8")]
    pub dsr: i32,
    /// The result of the `dsr` test, for users. Empty until there is a result.
    #[prost(string, tag = "9")]
    pub dsr_text: String,
    /// The generic resources in the Engine's configuration.
    #[prost(message, repeated, tag = "10")]
    pub generic: Vec<GenericResource>,
    /// The largest IP packet, in bytes, that the node can receive through a tunnel in one piece. 0 if unknown.
    #[prost(uint32, tag = "11")]
    pub mtu: u32,
    /// The public keys with which other nodes encrypt packets for this node.
    #[prost(message, repeated, tag = "12")]
    pub tunnel_keys: Vec<TunnelKey>,
    /// The networks that the node reaches without the swarm, as CIDR texts. Automatically chosen subnets avoid these networks.
    #[prost(string, repeated, tag = "13")]
    pub local_networks: Vec<String>,
    /// Absent if the node has no ingress hook.
    #[prost(message, optional, tag = "14")]
    pub provider: Option<ProviderReport>,
    /// The address of the node's interface if its data path address is behind one-to-one NAT. Empty otherwise.
    #[prost(string, tag = "15")]
    pub local_address: String,
}

/// A node's public WireGuard key. A node has two keys while a new key replaces the old key.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct TunnelKey {
    /// 0 or 1. Each key pair has its own device, whose address and port follow from the slot.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// 32 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub public_key: Vec<u8>,
}

/// The result of a node's probes with a foreign source address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum Dsr {
    Unknown = 0,
    Works = 1,
    /// The network drops such packets.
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
    /// In VIP mode, one address for each network and address family. The ingress network counts if the mesh publishes a port.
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
    /// The progress of the current or last update. Absent until the update begins.
    #[prost(message, optional, tag = "10")]
    pub update_progress: Option<UpdateProgress>,
    /// Only for jobs.
    #[prost(message, optional, tag = "11")]
    pub job: Option<JobStatus>,
    /// Raft index of the last change that a user asked for.
    #[prost(uint64, tag = "12")]
    pub asked_version: u64,
    /// Set while the service has a schedule. Such a service has a `job` in every mode.
    #[prost(message, optional, tag = "13")]
    pub cron: Option<CronStatus>,
    /// The names in the service's route labels that have resolved inside its stack. See `core/gateway/bindings.rs`.
    #[prost(message, repeated, tag = "15")]
    pub bound_names: Vec<RouteName>,
    /// Set if the service was imported from Docker Swarm.
    #[prost(message, optional, tag = "20")]
    pub import: Option<crate::import::ServiceImport>,
}

/// A name that a route label refers to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct RouteName {
    #[prost(enumeration = "RouteNameKind", tag = "1")]
    pub kind: i32,
    /// As written in the label, in lower case.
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

/// How often a job was run. Every update of the service runs the job again, unless the service has a schedule.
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
    pub service: Shared<Annotations>,
    #[prost(uint64, tag = "5")]
    pub slot: u64,
    /// Empty until scheduled.
    #[prost(string, tag = "6")]
    pub node_id: String,
    #[prost(message, required, tag = "7")]
    pub spec: Shared<TaskSpec>,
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
    /// The [`UpdateProgress::number`] of the update that watches this task for failure. 0 if no update does.
    #[prost(uint64, tag = "16")]
    pub update: u64,
    /// When the managers heard that the task runs; 0 until then. An update's monitor time starts here.
    #[prost(int64, tag = "17")]
    pub ran_at: Timestamp,
    /// When the managers heard that the task ended or became unhealthy while it was wanted; 0 otherwise.
    #[prost(int64, tag = "18")]
    pub failed_at: Timestamp,
    /// When the task became unwanted; 0 until then.
    #[prost(int64, tag = "19")]
    pub left_at: Timestamp,
    /// The iteration of the job that the task belongs to. Such a task has the desired state COMPLETE instead of RUNNING.
    #[prost(uint64, optional, tag = "20")]
    pub job_iteration: Option<u64>,
    /// The task was created for the node `node_id`, cannot run elsewhere, and has no slot.
    #[prost(bool, tag = "21")]
    pub preassigned: bool,
    /// The node's generic resources that the scheduler gave the task.
    #[prost(message, repeated, tag = "22")]
    pub generic: Vec<GenericResource>,
    /// The state that the task had when the constraint enforcer rejected it. 0 if the task was not rejected, or once its node reports
    /// that the task has ended.
    #[prost(int32, tag = "23")]
    pub evicted_from: i32,
    /// The node that has the data of the slot's local volumes; empty if there are none.
    #[prost(string, tag = "24")]
    pub volume_node: String,
    /// The task replaces a running task on a crowded node (`skep.rebalance`).
    #[prost(bool, tag = "25")]
    pub moves: bool,
    /// The swarm's default log driver when the task was created. Absent if the service names a driver.
    #[prost(message, optional, tag = "26")]
    pub default_log_driver: Option<Driver>,
    /// The end of the start-up period of an imported service, as of the task's assignment. 0 for all other tasks.
    #[prost(int64, tag = "35")]
    pub startup_until: Timestamp,
    /// The task's data has left the node where the task ran, and is now on `volume_node`.
    #[prost(bool, tag = "40")]
    pub is_data_moved: bool,
    /// The task's volumes look local in its spec, but its node has found that their data is elsewhere.
    #[prost(bool, tag = "41")]
    pub is_data_elsewhere: bool,
}

/// swarmkit api/types.proto TaskState. The gaps leave room for new states. Of two observed states, the greater state is the later.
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
    /// The task runs, but its health check has failed. The task is being stopped, and gets no new connections.
    #[prost(bool, tag = "7")]
    pub unhealthy: bool,
    /// Only in a node's report: see [`Task::is_data_elsewhere`].
    #[prost(bool, tag = "8")]
    pub is_data_elsewhere: bool,
    /// The task is STARTING and has no health check, so its names already resolve. Only the node knows whether the image has a check.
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
    /// The container's name, host name and aliases, which resolve on the network.
    #[prost(string, repeated, tag = "6")]
    pub names: Vec<String>,
    /// Maps each alias of `--link NAME:ALIAS` to its name. Only this container resolves the aliases.
    #[prost(btree_map = "string, string", tag = "7")]
    pub links: BTreeMap<String, String>,
    /// The container has stopped. It keeps its address, but its names do not resolve.
    #[prost(bool, tag = "8")]
    pub stopped: bool,
    /// The networks that the container routes for (`skep.network.sources`).
    #[prost(message, repeated, tag = "9")]
    pub sources: Vec<Address>,
}
