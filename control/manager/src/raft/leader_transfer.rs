//! Transfers leadership before the leader stops or is demoted, so that nobody waits for an election (Ongaro's
//! thesis, 3.10). Chooses the successor, and sets the timeout of each step. Writes that arrive meanwhile wait
//! for the next leader.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use skep_common::chain;
use skep_model::Role;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::{Instant, timeout};

use super::group::Group;
use super::timing::{CORE_LEASE, LEASE};
use super::types::*;
use crate::rpc::channel::request_with_timeout;

/// The timeout of each step: draining writes in flight, the successor's catch-up, and its election.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Disables the leader's heartbeats during a transfer, and re-enables them on drop. A guard is needed because
/// the transfer can be cancelled at any point: it may run in one of the leader's loops, which end as soon as
/// the successor leads.
struct HeartbeatPause<'a> {
    group: &'a Group,
    has_yielded: &'a AtomicBool,
}

impl<'a> HeartbeatPause<'a> {
    fn begin(group: &'a Group, has_yielded: &'a AtomicBool) -> HeartbeatPause<'a> {
        group.raft().runtime_config().heartbeat(false);
        HeartbeatPause { group, has_yielded }
    }
}

impl Drop for HeartbeatPause<'_> {
    fn drop(&mut self) {
        self.has_yielded.store(false, Ordering::Release);
        self.group.raft().runtime_config().heartbeat(true);
    }
}

#[derive(Default)]
pub struct LeaderTransfer {
    /// Makes writes and leadership transfers mutually exclusive. Each write on this leader takes a read lock,
    /// and a transfer takes the write lock.
    writing: RwLock<()>,
    /// Set once a successor has been asked to take over. This member's state may be stale from then on.
    has_yielded: AtomicBool,
    /// The last term in which a successor was asked to take over. Members may vote for the successor at any
    /// time after that request.
    yielded_term: AtomicU64,
}

impl LeaderTransfer {
    /// Transfers leadership. Returns true once another member is the leader. Returns false if this member is
    /// not the leader, or nobody took over.
    pub async fn run(&self, group: &Group) -> bool {
        if !group.has_peers() || !group.is_leader() {
            return false;
        }
        let Ok(_no_writes) = timeout(STEP_TIMEOUT, self.writing.write()).await else {
            return false;
        };
        let Some((raft_id, successor)) = find_successor(group).await else {
            return false;
        };
        let _pause = HeartbeatPause::begin(group, &self.has_yielded);
        tokio::time::sleep(CORE_LEASE).await;
        self.yielded_term.store(group.term(), Ordering::Release);
        self.has_yielded.store(true, Ordering::Release);
        let is_done = request_take_over(group, raft_id, &successor).await;
        tracing::info!(
            to = successor.node_id.as_str(),
            is_done,
            "leadership transfer ended"
        );
        is_done
    }

    /// Whether a successor was asked to take over, and the transfer has not ended yet.
    pub fn is_yielding(&self) -> bool {
        self.has_yielded.load(Ordering::Acquire)
    }

    /// Whether a successor was asked to take over in `term`, whatever the outcome.
    pub fn has_yielded_in(&self, term: u64) -> bool {
        self.yielded_term.load(Ordering::Acquire) == term
    }

    /// Returns a guard that blocks leadership transfers during a write. Returns `None` if a transfer is
    /// running or waiting.
    pub fn allow_write(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.writing.try_read().ok()
    }
}

/// Whether a member will remain a manager. A successor that leaves or is demoted would only transfer
/// leadership back.
fn remains_manager(group: &Group, raft_id: u64) -> bool {
    let state = group.state().borrow().clone();
    let mut nodes = state.nodes.values();
    nodes.any(|node| node.raft_id == raft_id && node.spec.role() == Role::Manager && !node.has_left)
}

/// Finds a reachable voter that remains a manager and has the complete log. Does not wait if none is
/// reachable.
async fn find_successor(group: &Group) -> Option<(u64, Member)> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < deadline {
        let mut reachable = group.peers().responsive(LEASE);
        reachable.retain(|raft_id| remains_manager(group, *raft_id));
        if reachable.is_empty() {
            return None;
        }
        let metrics = group.raft().metrics().borrow().clone();
        let membership = metrics.membership_config.membership();
        let mut followers = metrics.replication.iter().flatten();
        let up_to_date = followers.find(|(id, matching)| {
            **id != group.raft_id()
                && matching.map(|at| at.index) == metrics.last_log_index
                && reachable.contains(id)
                && membership.voter_ids().any(|voter| voter == **id)
        });
        if let Some((id, _)) = up_to_date {
            return membership.get_node(id).map(|member| (*id, member.clone()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

async fn request_take_over(group: &Group, raft_id: u64, member: &Member) -> bool {
    let Ok(mut client) = group.peers().raft(member) else {
        return false;
    };
    if let Err(error) = client.timeout_now(request_with_timeout((), STEP_TIMEOUT)).await {
        tracing::warn!(raft_id, error = %chain(&error), "a member does not take over");
        return false;
    }
    let mut leader = group.leader();
    let taken = leader.wait_for(|current| {
        current
            .as_ref()
            .is_some_and(|current| current.raft_id != group.raft_id())
    });
    matches!(timeout(STEP_TIMEOUT, taken).await, Ok(Ok(_)))
}

/// Handles the leader's request to take over: campaigns at once, and marks its vote requests as part of a
/// leadership transfer. Members then vote without waiting for the old leader's lease to expire.
///
/// # Errors
/// The Raft core does not run.
pub async fn take_over(group: &Group) -> Result<(), openraft::error::Fatal<u64>> {
    let next = group.raft().metrics().borrow().current_term + 1;
    group.peers().set_transfer_term(next);
    group.raft().trigger().elect().await
}
