//! Regularly sends the nodes the newest committed index of the swarm's log. When a node next connects to a
//! manager, the node reports this index. The manager can then notice if its own log has lost entries
//! (`raft/rollback_detection.rs`).

use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;

use super::dispatcher::Dispatcher;
use crate::ca::commit_proof;
use crate::raft::group::Group;

const BROADCAST_INTERVAL: Duration = Duration::from_secs(5);

/// Periodically sends the newest committed index to all nodes. Runs while this manager leads.
pub async fn broadcast(group: Arc<Group>, dispatcher: Arc<Dispatcher>) {
    loop {
        timer_grid::sleep(BROADCAST_INTERVAL).await;
        let state = group.state().borrow().clone();
        if let Some(cluster) = &state.cluster {
            dispatcher.broadcast_commit_proof(&commit_proof::prove(&cluster.commit_proof_key, state.index));
        }
    }
}
