//! Records which nodes have a wrong clock, so that `docker node inspect` and the node itself can show a
//! warning. `control/orchestrator/src/clock_skew.rs` sets how far a clock may be off.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_common::timer_grid;
use skep_model::*;
use skep_orchestrator::clock_skew::{skew, skew_update};

use super::dispatcher::Dispatcher;
use super::log_access::Log;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Records the nodes' clock skew in the swarm's state. Runs while this manager leads.
pub async fn watch(log: Arc<impl Log>, dispatcher: Arc<Dispatcher>) {
    loop {
        timer_grid::sleep(CHECK_INTERVAL).await;
        let clocks = dispatcher.clock_offsets();
        let mut offsets: Vec<Nanos> = clocks.values().copied().collect();
        offsets.sort_unstable();
        let state = log.state().borrow().clone();
        for (node_id, offset) in &clocks {
            let Some(node) = state.nodes.get(node_id) else {
                continue;
            };
            let Some(skew_s) = skew_update(node.clock_ahead_s, skew(&offsets, *offset) / 1_000_000_000)
            else {
                continue;
            };
            if skew_s != 0 {
                tracing::warn!(
                    node_id = node_id.as_str(),
                    ahead_s = skew_s,
                    "a node's clock is wrong"
                );
            }
            let report = ReportNode {
                id: node_id.clone(),
                clock_ahead_s: Some(skew_s),
                ..Default::default()
            };
            if let Err(error) = log.propose(Change::ReportNode(report)).await {
                tracing::warn!(
                    node_id = node_id.as_str(),
                    error = %chain(&error),
                    "cannot record that a node's clock is wrong"
                );
            }
        }
    }
}
