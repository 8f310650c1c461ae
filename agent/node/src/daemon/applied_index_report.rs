//! Serves `GET /skep/progress`, which reports how far the nodes have applied the swarm's state. A change
//! reaches the managers first, and each node's published ports, DNS and firewall a moment later. Tests poll
//! this endpoint to wait for that.

use skep_host::error_format::chain;
use skep_model::NodeState;
use skep_model::api::progress::Progress;

use crate::state::MemberChannels;

pub async fn report(channels: &MemberChannels) -> Progress {
    let mut progress = Progress {
        node_id: channels.node_id.clone(),
        ..Progress::default()
    };
    // Nodes report their applied indexes through their sessions with the leader. So a manager that has such
    // reports is the leader.
    let leader = channels
        .manager()
        .filter(|manager| !manager.applied_indexes().is_empty());
    let Some(leader) = leader else {
        return progress;
    };
    if let Err(error) = leader.barrier().await {
        progress.error = Some(chain(&error));
        return progress;
    }
    let state = leader.state().borrow().clone();
    let indexes = leader.applied_indexes();
    let ready = state
        .nodes
        .values()
        .filter(|node| node.state() == NodeState::Ready);
    let applied = ready.map(|node| (node.id.clone(), indexes.get(&node.id).copied().unwrap_or(0)));
    progress.index = Some(state.index);
    progress.applied = Some(applied.collect());
    progress
}
