//! Removes nodes that joined the swarm but never opened a session with a manager. How long they are given:
//! `core/newcomers.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_swarm::core::newcomers::overdue;

use super::Lead;

const LOOK: Duration = Duration::from_secs(10);

/// Runs while this manager leads.
pub async fn remove(lead: Arc<Lead>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let state = lead.group.state().borrow().clone();
        let members: BTreeSet<u64> = lead.group.membership().nodes().map(|(id, _)| *id).collect();
        for node_id in overdue(&state, &members, lead.group.clock().now()) {
            tracing::info!(node_id, "removing a node that joined and was never in session");
            if let Err(error) = lead.forget(node_id).await {
                tracing::warn!(
                    node_id,
                    error = &error as &dyn std::error::Error,
                    "remove a node that was never in session"
                );
            }
        }
    }
}
