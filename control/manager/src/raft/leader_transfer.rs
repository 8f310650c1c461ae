//! Transfers leadership before the leader stops or is demoted, so that nobody waits for an election (Ongaro's
//! thesis, 3.10). Chooses the successor; openraft does the transfer. Also replaces a leader whose disk hangs.

use std::sync::Arc;
use std::time::Duration;

use skep_common::timer_grid;
use skep_model::Role;
use tokio::time::{Instant, sleep, timeout};

use super::group::Group;
use super::timing::LEASE;
use super::types::*;

/// The timeout of each step: the successor's catch-up, and its election.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A leader transfers leadership if an entry has waited this long for its disk. Swarm's followers wait
/// equally long for their leader.
const DISK_STALL_TIMEOUT: Duration = Duration::from_secs(10);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Transfers leadership. Returns true once another member is the leader. Returns false if this member is not
/// the leader, or nobody took over in time. Reads and writes that arrive meanwhile wait for the next leader.
///
/// The transfer goes on if this future is dropped. If it fails, a normal election follows.
pub async fn transfer_leadership(group: &Group) -> bool {
    if !group.has_peers() || !group.is_leader() {
        return false;
    }
    let Some(successor) = find_successor(group).await else {
        return false;
    };
    let mut leader = group.leader();
    let transfer = async {
        group.raft().trigger().transfer_leader(successor).await.ok()?;
        let taken = leader.wait_for(|current| {
            current
                .as_ref()
                .is_some_and(|current| current.raft_id != group.raft_id())
        });
        taken.await.ok().map(drop)
    };
    let is_done = timeout(STEP_TIMEOUT, transfer).await == Ok(Some(()));
    tracing::info!(to = successor, is_done, "leadership transfer ended");
    is_done
}

/// Transfers leadership whenever this leader's disk hangs. Such a leader applies nothing, but its heartbeats
/// prevent an election. Never returns.
pub async fn watch_disk(group: Arc<Group>) {
    let mut oldest = None;
    let mut since = Instant::now();
    loop {
        group.wait_for_leadership().await;
        timer_grid::sleep(DISK_CHECK_INTERVAL).await;
        let current = group.history().log.first_unwritten();
        if current.is_none() || current != oldest {
            (oldest, since) = (current, Instant::now());
        } else if since.elapsed() >= DISK_STALL_TIMEOUT && transfer_leadership(&group).await {
            tracing::warn!("this manager has given up leadership, because its disk does not respond");
        }
    }
}

/// Whether a member will remain a manager. A successor that leaves or is demoted would only transfer
/// leadership back.
fn remains_manager(group: &Group, raft_id: u64) -> bool {
    let state = group.state().borrow().clone();
    let mut nodes = state.nodes.values();
    nodes.any(|node| node.raft_id == raft_id && node.spec.role() == Role::Manager && !node.has_left)
}

/// Finds a reachable voter that remains a manager, and has all entries that the log had when the call began.
/// Does not wait if none is reachable.
async fn find_successor(group: &Group) -> Option<u64> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let last = group.last_log_id();
    while Instant::now() < deadline {
        let mut reachable = group.peers().responsive(LEASE);
        reachable.retain(|raft_id| remains_manager(group, *raft_id));
        if reachable.is_empty() {
            return None;
        }
        let metrics = group.raft().metrics().borrow_watched().clone();
        let is_voter = |id: u64| metrics.membership_config.voter_ids().any(|voter| voter == id);
        let followers = metrics.replication.iter().flatten();
        let up_to_date = followers
            .filter(|(id, matching)| **matching >= last && reachable.contains(id) && is_voter(**id))
            // A member that has just failed still counts as reachable, but its last response is older.
            .min_by_key(|(id, _)| std::cmp::Reverse(group.peers().last_activity(**id)));
        if let Some((id, _)) = up_to_date {
            return Some(*id);
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}
