//! The commands that add, update and remove nodes.

use prost::Message;

use crate::id::{NodeId, TaskId};
use crate::object::{Node, NodeDescription, NodeFinding, NodeState};
use crate::open_enum::OptionalEnum;
use crate::spec::NodeSpec;

/// Adds a node. Its node index and Raft id are returned in [`crate::Applied::node_index`] and
/// [`crate::Applied::raft_id`].
#[derive(Clone, PartialEq, Message)]
pub struct CreateNode {
    /// The new node. `apply` fills in `meta`, `index` and, for a manager, `raft_id`.
    #[prost(message, required, tag = "1")]
    pub node: Node,
}

#[derive(Clone, PartialEq, Message)]
#[prost(prost_path = "crate::prost_shim")]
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
#[prost(prost_path = "crate::prost_shim")]
pub struct ReportNode {
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(message, optional, tag = "2")]
    pub state: OptionalEnum<NodeState>,
    #[prost(string, optional, tag = "3")]
    pub message: Option<String>,
    /// Replaces the node's findings if `message` is set.
    #[prost(message, repeated, tag = "25")]
    pub findings: Vec<NodeFinding>,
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
    #[prost(bool, optional, tag = "20")]
    pub lacks_engine: Option<bool>,
    #[prost(message, optional, tag = "26")]
    pub kept_tasks: Option<KeptTasks>,
}

/// The new value of [`Node::kept_tasks`].
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct KeptTasks {
    #[prost(message, repeated, tag = "1")]
    pub ids: Vec<TaskId>,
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
#[prost(prost_path = "crate::prost_shim")]
pub struct RemoveNode {
    #[prost(message, required, tag = "1")]
    pub id: NodeId,
    #[prost(bool, tag = "2")]
    pub force: bool,
}
