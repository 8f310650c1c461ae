//! Removes nodes that joined the swarm but never opened a session with a manager.
//! `control/orchestrator/src/abandoned_joins.rs` sets the deadline.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_common::timer_grid;
use skep_orchestrator::abandoned_joins::overdue;

use super::member_removal::Members;
use crate::raft::group::Group;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Removes nodes that never completed their join. Runs while this manager leads.
pub async fn remove(group: Arc<Group>, members: Arc<Members>) {
    loop {
        timer_grid::sleep(CHECK_INTERVAL).await;
        let state = group.state().borrow().clone();
        let listed: BTreeSet<u64> = group.membership().nodes().map(|(id, _)| *id).collect();
        for node_id in overdue(&state, &listed, group.clock().now()) {
            tracing::info!(
                node_id = node_id.as_str(),
                "removing a node that joined and was never in session"
            );
            if let Err(error) = members.forget(node_id).await {
                tracing::warn!(
                    node_id = node_id.as_str(),
                    error = %chain(&error),
                    "remove a node that was never in session"
                );
            }
        }
    }
}
