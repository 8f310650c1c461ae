//! Ends an upgrade of Skep automatically: raises the swarm's level when all nodes have known the next level for long enough. How
//! long that is: `core/level.rs`. An operator can raise the level sooner with `skep upgrade finish`.

use std::sync::Arc;
use std::time::Duration;

use skep_swarm::core::level;
use skep_swarm::model::*;

use crate::manager::Propose;
use crate::raft::group::Group;

/// Clocks may be set, so the time is looked at anew.
const LOOK: Duration = Duration::from_secs(600);

/// Runs while this manager leads.
pub async fn finish(group: Arc<Group>) {
    loop {
        let state = group.state().borrow().clone();
        if level::due(&state).is_some_and(|due| due <= group.clock().now()) {
            let level = level::common(&state);
            match group.propose(Change::RaiseLevel(RaiseLevel { level })).await {
                Ok(_) => tracing::info!(
                    level,
                    "every node has known this level for a week: it is the swarm's now"
                ),
                Err(error) => tracing::warn!(error = &error as &dyn std::error::Error, "take the next level"),
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}
