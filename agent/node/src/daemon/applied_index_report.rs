//! Serves `GET /skep/progress`, which reports how far the nodes have applied the swarm's state. A change
//! reaches the managers first, and each node's published ports, DNS and firewall a moment later. Tests poll
//! this endpoint to wait for that.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skep_host::error_format::chain;
use skep_model::NodeState;

use crate::state::MemberChannels;

/// Builds the response. Every node includes its `node_id`. The leader adds two fields:
///
/// - `index`: a Raft index that covers all changes committed before the request;
/// - `applied`: for each ready node, by id, the index that the node's network has applied.
pub async fn report(channels: &MemberChannels) -> Value {
    let leader = channels
        .manager()
        .filter(|manager| !manager.applied_indexes().is_empty());
    let Some(leader) = leader else {
        return json!({"node_id": channels.node_id});
    };
    if let Err(error) = leader.barrier().await {
        return json!({"node_id": channels.node_id, "error": chain(&error)});
    }
    let state = leader.state().borrow().clone();
    let tables = leader.applied_indexes();
    let ready = state
        .nodes
        .values()
        .filter(|node| node.state() == NodeState::Ready);
    let applied: BTreeMap<&str, u64> = ready
        .map(|node| (node.id.as_str(), tables.get(&node.id).copied().unwrap_or(0)))
        .collect();
    json!({"node_id": channels.node_id, "index": state.index, "applied": applied})
}
