//! Types for `GET /skep/progress`, which reports how far the nodes have applied the swarm's state.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The response to `GET /skep/progress`. Only the leader sets the optional fields. A node outside a swarm
/// responds with `null`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    pub node_id: NodeId,
    /// A Raft index that covers all changes committed before the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// For each ready node, the index that the node's network has applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<BTreeMap<NodeId, u64>>,
    /// Why the leader cannot report `index` and `applied`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
