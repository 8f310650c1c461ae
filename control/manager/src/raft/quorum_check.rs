//! Finds out which managers respond to the leader now. The leader checks this before it changes the
//! membership, because openraft accepts a change after which the group has no quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::type_config::TypeConfigExt;
use tokio::time::timeout;

use super::group::Group;
use super::quorum::{acked_members, is_quorum};
use super::timing::LEASE;
use super::types::*;

/// How long the leader waits for the responses to its heartbeats, before a read or a membership change.
/// The heartbeat in flight must end first, so the responses can take two round trips.
pub(super) const QUORUM_CHECK_TIMEOUT: Duration = LEASE;

/// Whether the learner and a quorum of the voters respond now. If so, the group still has a quorum after the
/// learner becomes a voter.
pub async fn can_add(group: &Group, learner: u64) -> bool {
    let is_enough = |present: &BTreeSet<u64>| {
        present.contains(&learner) && is_quorum(group.membership().get_joint_config(), present)
    };
    is_enough(&collect_acks(group, is_enough).await)
}

/// Returns the members that respond now. Returns early once they form a quorum without `leaving`.
pub async fn reachable_for_removal(group: &Group, leaving: u64) -> BTreeSet<u64> {
    collect_acks(group, |present| group.keeps_quorum(leaving, present)).await
}

/// Collects the members that acknowledge a request that is sent after this call began, and this leader
/// itself. Returns as soon as `is_enough` accepts the set.
async fn collect_acks(group: &Group, is_enough: impl Fn(&BTreeSet<u64>) -> bool) -> BTreeSet<u64> {
    let start = TypeConfig::now();
    let acked = || acked_members(&group.raft().metrics().borrow_watched(), |sent| sent > start);
    let enough = async {
        let mut metrics = group.raft().metrics();
        let mut is_running = group.raft().trigger().heartbeat().await.is_ok();
        while is_running && !is_enough(&acked()) {
            is_running = metrics.changed().await.is_ok();
        }
    };
    // After the timeout, the caller gets the members that have responded so far.
    timeout(QUORUM_CHECK_TIMEOUT, enough).await.unwrap_or_default();
    acked()
}
