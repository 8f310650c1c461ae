//! Finishes an upgrade of Skep automatically by raising the swarm's feature level. This happens once all
//! nodes have supported the next level for a while. `control/orchestrator/src/feature_level.rs` sets how
//! long. `skep upgrade finish` raises the level sooner.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_model::*;
use skep_orchestrator::feature_level;

use super::log_access::Log;

/// How often to check whether the upgrade is due. The loop polls instead of sleeping until the deadline,
/// because the clock may be changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Raises the feature level when that is due. Runs while this manager leads.
pub async fn finish(log: Arc<impl Log>) {
    loop {
        let state = log.state().borrow().clone();
        if feature_level::auto_raise_at(&state).is_some_and(|due| due <= log.now()) {
            let level = feature_level::common_level(&state);
            match log.propose(Change::RaiseLevel(RaiseLevel { level })).await {
                Ok(_) => tracing::info!(
                    level,
                    "every node has known this level for a week: it is the swarm's now"
                ),
                Err(error) => tracing::warn!(error = %chain(&error), "cannot raise the feature level"),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
