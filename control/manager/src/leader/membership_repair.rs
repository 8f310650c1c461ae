//! Brings the Raft membership in line with the swarm's state. Finishes interrupted changes, removes managers
//! that were demoted or have left, and undoes abandoned joins.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_common::timer_grid;
use skep_model::*;
use skep_orchestrator::state::ClusterState;

use super::member_removal::{MemberError, Members};
use super::voter_promotion::Joins;
use crate::raft::group::Group;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Periodically repairs the Raft membership. Runs while this manager leads.
pub async fn repair(group: Arc<Group>, members: Arc<Members>, joins: Arc<Joins>) {
    loop {
        timer_grid::sleep(CHECK_INTERVAL).await;
        log_failure(members.finish_change().await);
        // Read the membership before the state, so that the state contains a node for every member.
        let listed = group.membership().nodes().map(|(id, _)| *id).collect();
        let state = group.state().borrow().clone();
        if state.cluster.is_some() {
            remove_stale_members(&members, &state, listed).await;
            log_failure(joins.undo_abandoned().await);
        }
    }
}

/// Removes the Raft members that were demoted, have left or have no node. A failed removal does not stop the
/// others: the quorum may need that member until another, dead manager has been removed.
async fn remove_stale_members(members: &Members, state: &ClusterState, listed: Vec<u64>) {
    let managers = || state.nodes.values().filter(|node| node.raft_id != 0);
    for node in managers().filter(|node| node.spec.role() == Role::Worker) {
        log_failure(members.demote(node).await);
    }
    for raft_id in listed {
        if !managers().any(|node| node.raft_id == raft_id && !node.has_left) {
            tracing::info!(raft_id, "removing a Raft member whose node is gone");
            log_failure(members.remove_member(raft_id).await);
        }
    }
}

fn log_failure(result: Result<(), MemberError>) {
    match result {
        Ok(()) | Err(MemberError::NotLeading) => {}
        Err(error) => tracing::warn!(error = %chain(&error), "cannot repair the Raft membership"),
    }
}
