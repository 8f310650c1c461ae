//! Deletes the old contents of secrets and configs when they expire.
//! `control/orchestrator/src/secret_config/revisions.rs` decides when they expire.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_model::{Change, ExpireContents};
use skep_orchestrator::secret_config::revisions;

use super::log_access::Log;

const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Deletes expired contents. Runs while this manager leads.
pub async fn expire(log: Arc<impl Log>) {
    loop {
        let is_due = !revisions::expired(&log.state().borrow(), log.now()).is_empty();
        if is_due && let Err(error) = log.propose(Change::ExpireContents(ExpireContents {})).await {
            tracing::warn!(error = %chain(&error), "delete old contents of secrets and configs");
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
