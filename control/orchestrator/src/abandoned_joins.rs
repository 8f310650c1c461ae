//! Decides when to remove a node that joined the swarm but never opened a session with a manager.

use std::collections::BTreeSet;

use skep_model::*;

use crate::state::ClusterState;

/// A node that never opened a session is removed this long after it was marked down.
pub const FIRST_SESSION_TIMEOUT: Nanos = 3600 * SECOND;

/// Returns the ids of the nodes to remove because they joined but never opened a session within the timeout.
/// Excludes the Raft `members`, and migrated nodes that still wait for their host (`unmigrated_nodes.rs`).
///
/// The timeout counts from the time at which a leader marked the node down. That time is stored, so a new
/// leader does not restart the timeout. The join time is not used, because it can come from any manager's
/// clock. A wrong clock could remove a node that is still joining.
pub fn overdue<'a>(
    state: &'a ClusterState,
    members: &'a BTreeSet<u64>,
    now: Timestamp,
) -> impl Iterator<Item = &'a NodeId> {
    let never_connected = |node: &Node| !node.had_session && node.state() == NodeState::Down;
    let nodes = state.nodes.values().filter(move |node| {
        never_connected(node)
            && node.imported_role.is_none()
            && !members.contains(&node.raft_id)
            && node
                .down_since
                .is_some_and(|since| now - since >= FIRST_SESSION_TIMEOUT)
    });
    nodes.map(|node| &node.id)
}
