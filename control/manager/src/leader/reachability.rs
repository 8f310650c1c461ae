//! Records which nodes are cut off from most other nodes, so that they get no new tasks.
//! `control/orchestrator/src/network/connectivity.rs` has the rule.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_common::timer_grid;
use skep_model::*;
use skep_orchestrator::network::connectivity;

use super::dispatcher::Dispatcher;
use super::log_access::Log;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Records which nodes are cut off. Runs while this manager leads.
pub async fn watch(log: Arc<impl Log>, dispatcher: Arc<Dispatcher>) {
    loop {
        timer_grid::sleep(CHECK_INTERVAL).await;
        let state = log.state().borrow().clone();
        for (id, is_cut_off) in connectivity::cut_off_changes(&state, &dispatcher.unreachable_peers()) {
            let change = Change::ReportNode(ReportNode {
                id: id.clone(),
                is_isolated: Some(is_cut_off),
                ..Default::default()
            });
            tracing::info!(
                node_id = id.as_str(),
                is_cut_off,
                "overlay networks between a node and most others"
            );
            if let Err(error) = log.propose(change).await {
                tracing::warn!(
                    node_id = id.as_str(),
                    error = %chain(&error),
                    "cannot record whether a node is cut off"
                );
            }
        }
    }
}
