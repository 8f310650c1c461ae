//! The objects in the events of `GET /skep/watch`, which the dashboard's JavaScript reads. An event maps each
//! kind of object to the changed objects by id. Times are in Unix milliseconds.

use std::collections::BTreeMap;

use serde::Serialize;
use skep_model::api::advice::Advice;
use skep_model::api::finding::Severity;
use skep_model::{ClusterId, Labels, NetworkId, NodeId, ServiceId, UpdateState};

/// The fixed fields of the event `snapshot`, which starts a stream.
#[derive(Debug, Serialize)]
pub struct SnapshotHeader {
    pub at: i64,
    /// The name of the node that serves the stream.
    #[serde(rename = "self")]
    pub local_node: String,
    pub can_change: bool,
}

/// The fixed fields of the event `change`, and all fields of the event `heartbeat`.
#[derive(Debug, Serialize)]
pub struct ChangeHeader {
    pub at: i64,
}

#[derive(Debug, Serialize)]
pub struct Swarm {
    pub id: ClusterId,
    /// `healthy`, `degraded` or `down`.
    pub health: &'static str,
    pub findings: Vec<Finding>,
    /// The findings that a user has silenced. They are not in `findings`.
    pub silenced: Vec<Finding>,
    /// How the findings affect other services. Only the page of such a service shows them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<Finding>,
    pub managers: usize,
    pub leader: Option<NodeId>,
    pub version: &'static str,
}

#[derive(Debug, Serialize)]
pub struct Finding {
    /// See [`skep_model::api::finding::Finding::object`].
    pub object: String,
    pub severity: Severity,
    pub text: String,
    pub advice: Advice,
}

#[derive(Debug, Serialize)]
pub struct Node {
    pub name: String,
    pub address: String,
    pub role: &'static str,
    pub is_leader: bool,
    pub state: &'static str,
    pub availability: &'static str,
    /// The node's problems.
    pub message: String,
    /// The version of the Docker Engine.
    pub engine: String,
    pub cpus: i64,
    pub memory: i64,
    pub labels: Labels,
}

#[derive(Debug, Serialize)]
pub struct Service {
    pub name: String,
    pub stack: String,
    pub image: String,
    pub mode: &'static str,
    /// The version of the last change by a user. A request to change the service names it.
    pub version: u64,
    /// The desired number of tasks. For a job, the number of tasks that must complete.
    pub desired: u64,
    pub running: u64,
    /// The number of desired tasks that have completed, and need no replacement.
    pub completed: u64,
    /// Whether an update stops all running tasks before it starts a new one.
    pub stops_on_update: bool,
    pub health: ServiceHealth,
    pub created_at: i64,
    pub updated_at: i64,
    pub update: Option<UpdateProgress>,
    pub ports: Vec<Port>,
    pub networks: Vec<NetworkId>,
    pub routes: Vec<Route>,
}

/// A router of the gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Route {
    /// The rule as written, without hidden values.
    pub rule: String,
    pub state: RouteState,
    /// Why the router does not serve requests. Empty if it does, or if the gateway's settings exclude it.
    pub error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RouteState {
    Open,
    /// The router responds with 503.
    Closed,
    /// The router takes no requests.
    NotServed,
}

/// The worst condition of a service, its routes and its published ports. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceHealth {
    Working,
    Starting,
    Unknown,
    Warning,
    Error,
}

#[derive(Debug, Serialize)]
pub struct UpdateProgress {
    #[serde(with = "skep_model::json::by_name")]
    pub state: UpdateState,
    pub message: String,
    pub started_at: Option<i64>,
    /// The number of slots that run the current spec.
    pub done: usize,
    /// The number of desired slots.
    pub total: usize,
}

#[derive(Debug, Serialize)]
pub struct Port {
    pub published: u32,
    pub target: u32,
    pub protocol: &'static str,
    pub mode: &'static str,
}

#[derive(Debug, Serialize)]
pub struct Task {
    pub name: String,
    pub service: ServiceId,
    pub node: NodeId,
    pub state: &'static str,
    pub desired_state: &'static str,
    pub since: i64,
    /// The task's error.
    pub message: String,
    pub image: String,
}

#[derive(Debug, Serialize)]
pub struct Network {
    pub name: String,
    pub driver: String,
    pub subnets: Vec<String>,
    pub is_encrypted: bool,
    pub is_internal: bool,
    pub is_attachable: bool,
}

#[derive(Debug, Serialize)]
pub struct FloatingIp {
    pub active_node: Option<NodeId>,
    /// The nodes that may hold the address.
    pub owners: Vec<NodeId>,
}

/// A node in the event `load`. Sizes are in bytes, and rates in bytes per second.
#[derive(Debug, Serialize)]
pub struct NodeLoad {
    /// The number of CPUs in use.
    pub cpu: f64,
    pub cpus: u32,
    /// The memory in use.
    pub memory: u64,
    pub memory_total: u64,
    pub received: u64,
    pub sent: u64,
    /// The disks by directory.
    pub disks: BTreeMap<String, DiskUsage>,
}

#[derive(Debug, Serialize)]
pub struct DiskUsage {
    pub used: u64,
    pub total: u64,
}

/// A task in the event `load`.
#[derive(Debug, Serialize)]
pub struct TaskLoad {
    /// The number of CPUs in use.
    pub cpu: Option<f64>,
    pub memory: Option<u64>,
    /// The memory limit.
    pub limit: Option<u64>,
}

/// The traffic from one service to another, in the event `traffic`.
#[derive(Debug, Serialize)]
pub struct TrafficEdge {
    pub from: String,
    pub to: String,
    /// Bytes per second.
    pub bytes: u64,
    /// Dropped packets per second.
    pub dropped: u64,
    /// The reason for the most recent drops.
    pub reason: String,
}
