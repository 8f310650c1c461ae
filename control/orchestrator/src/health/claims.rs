//! Health rules for what nodes claim. `apply/node_claims.rs` decides which claims are refused.

use skep_model::api::finding::Finding;
use skep_model::*;

use crate::state::{ClusterState, node_name};
use crate::swarm_summary::members;

/// Describes the node's refused claims. A node that is down has none: it is normal that another host takes
/// over its address.
pub fn describe(node: &Node) -> Vec<String> {
    let mut texts = Vec::new();
    if node.has_left || matches!(node.state(), NodeState::Down | NodeState::Disconnected) {
        return texts;
    }
    if !node.address_conflict.is_empty() {
        let conflict = &node.address_conflict;
        texts.push(format!(
            "it gets no overlay traffic, because its address {conflict}"
        ));
    }
    if !node.refused_hostname.is_empty() {
        let name = &node.refused_hostname;
        texts.push(format!(
            "its new host name {name:?} is refused, because another node has it"
        ));
    }
    if node.has_refused_key {
        texts.push(
            "a WireGuard key is refused: another node has it, or the node reports too many".to_string(),
        );
    }
    texts
}

/// Returns a finding for each node with a refused claim, with the node's id.
pub fn refused(state: &ClusterState) -> impl Iterator<Item = (String, Finding)> {
    members(state).filter_map(|node| {
        let texts = describe(node);
        if texts.is_empty() {
            return None;
        }
        let text = format!("node {}: {}", node_name(node), texts.join("; "));
        let remedy = "correct the host, or remove the node that is wrong: docker node rm --force NODE";
        Some((node.id.to_string(), Finding::warning("node-claim", text, remedy)))
    })
}
