//! Tracks a new manager's progress in copying the swarm's data, and decides when it has caught up and may
//! vote. `leader/voter_promotion.rs` runs the join and decides when to give up.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::group::Group;
use super::timing::MIN_ELECTION_TIMEOUT;
use super::types::WatchReceiver;

/// The last entry that a member has confirmed to this leader.
fn match_index(group: &Group, raft_id: u64) -> Option<u64> {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    Some(metrics.replication.as_ref()?.get(&raft_id)?.as_ref()?.index)
}

/// Waits until a learner has caught up. In each round, the learner receives all entries that the log held
/// when the round began. The learner has caught up when a round took less than an election timeout (Ongaro's
/// thesis, 4.2.1). Returns false if the Raft core has stopped.
pub async fn wait_caught_up(group: &Group, raft_id: u64) -> bool {
    let mut metrics = group.raft().metrics();
    loop {
        let start = Instant::now();
        let target_index = group.history().last().map(|last| last.index);
        while match_index(group, raft_id) < target_index {
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        if start.elapsed() < MIN_ELECTION_TIMEOUT {
            return true;
        }
    }
}

/// Returns the index of the last entry in the snapshot that a new member will receive. Returns `None` if no
/// snapshot is needed, because the log still has all entries.
fn snapshot_end(group: &Group) -> Option<u64> {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    metrics.purged.and(metrics.snapshot).map(|id| id.index)
}

/// The bytes that a new member has to copy.
pub fn bytes_to_copy(group: &Group) -> u64 {
    match snapshot_end(group) {
        Some(end) => group.history().snapshot_bytes() + group.history().log.bytes_from(end + 1),
        None => group.history().log.bytes_from(0),
    }
}

/// The percentage of the data that each learner has, by Raft id. Only the leader knows this.
pub fn learner_progress(group: &Group) -> BTreeMap<u64, u32> {
    let copied = |raft_id: u64| {
        let total = bytes_to_copy(group).max(1);
        let copied_bytes = match match_index(group, raft_id) {
            Some(index) => total.saturating_sub(group.history().log.bytes_from(index + 1)),
            None => group.peers().snapshot_sent(raft_id),
        };
        (raft_id, (copied_bytes * 100 / total).min(99) as u32)
    };
    group.membership().non_write_voter_ids().map(copied).collect()
}

/// Whether the membership in this member's own log includes this member, as a learner or a voter. A leader
/// never promotes a learner before this is true.
pub async fn is_listed(group: &Group) -> bool {
    let local_id = group.raft_id();
    let listed = group.raft().with_raft_state(move |state| {
        let members = state.membership_state.effective().membership();
        members.get_node(&local_id).is_some()
    });
    // If the Raft core has stopped, use the membership in openraft's metrics. The metrics lag behind the log,
    // but stay readable.
    let by_metrics = |_| group.membership().get_node(&local_id).is_some();
    listed.await.unwrap_or_else(by_metrics)
}
