//! Makes a joining or promoted manager a voter in the Raft group. Sets how long the new member may take to
//! respond at its address and to copy the swarm's data, and cleans up after a failed join. `raft/catch_up.rs`
//! decides when it has caught up. `run/join.rs` is the client side.
//!
//! The new member starts as a learner, which does not count in any quorum. It sends its join request
//! repeatedly, and becomes a voter only while the leader handles one of these requests. A refusal guarantees
//! that the member is not a voter, so it can safely remove its data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use parking_lot::{Mutex, MutexGuard};
use skep_common::chain;
use skep_model::{Node, NodeId, ReportNode, Role};
use tokio::time::{Instant, timeout};

use super::member_removal::{MemberError, Members};
use crate::raft::catch_up::{bytes_to_copy, wait_caught_up};
use crate::raft::group::Group;
use crate::raft::network::rpc_timeout;
use crate::raft::quorum_check::can_add;
use crate::raft::types::Member;

/// How long a new manager may take to respond at its advertised address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one request waits for the learner to catch up.
const CATCH_UP_WAIT: Duration = Duration::from_secs(3);
/// A join fails if the new member sends no request for this long, or does not respond for this long.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of one join request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinStatus {
    Voter,
    CatchingUp,
    /// This manager is not the leader, or cannot commit right now. The new member retries.
    Undecided,
}

#[derive(Clone, Copy)]
struct Attempt {
    term: u64,
    started_at: Instant,
    last_request: Instant,
}

/// The joins in progress, by Raft id.
#[derive(Default)]
struct Attempts(Mutex<BTreeMap<u64, Attempt>>);

impl Attempts {
    /// Records a join request. Returns how long the join has taken in this term.
    fn record_request(&self, raft_id: u64, term: u64) -> Duration {
        let mut attempts = self.for_term(term);
        let attempt = attempts.entry(raft_id).or_insert_with(|| Attempt::new(term));
        attempt.last_request = Instant::now();
        attempt.started_at.elapsed()
    }

    /// Whether the new member has sent no request for too long. If the member has sent no request in this
    /// term, the timeout starts when this leader first sees the member.
    fn is_abandoned(&self, raft_id: u64, term: u64) -> bool {
        let mut attempts = self.for_term(term);
        let attempt = attempts.entry(raft_id).or_insert_with(|| Attempt::new(term));
        attempt.last_request.elapsed() >= ABANDON_TIMEOUT
    }

    fn end(&self, raft_id: u64, term: u64) {
        self.for_term(term).remove(&raft_id);
    }

    fn for_term(&self, term: u64) -> MutexGuard<'_, BTreeMap<u64, Attempt>> {
        let mut attempts = self.0.lock();
        attempts.retain(|_, attempt| attempt.term == term);
        attempts
    }
}

impl Attempt {
    fn new(term: u64) -> Attempt {
        let now = Instant::now();
        Attempt {
            term,
            started_at: now,
            last_request: now,
        }
    }
}

fn unreachable_error(member: &Member) -> MemberError {
    MemberError::Unreachable {
        address: member.address.clone(),
    }
}

/// Adds new managers, on the leader.
pub struct Joins {
    group: Arc<Group>,
    members: Arc<Members>,
    attempts: Attempts,
}

impl Joins {
    pub fn new(group: Arc<Group>, members: Arc<Members>) -> Joins {
        Joins {
            group,
            members,
            attempts: Attempts::default(),
        }
    }

    /// Advances a manager's join by one step.
    ///
    /// A promoted or restarted manager passes its `address`. If it is already a voter, its address is
    /// updated. A manager that joins with a token passes `None`.
    ///
    /// # Errors
    /// Fails if the join was undone, or if a voter is unreachable at its new address.
    pub async fn join(&self, node_id: &NodeId, address: Option<&str>) -> Result<JoinStatus, MemberError> {
        if !self.group.is_leader() {
            return Ok(JoinStatus::Undecided);
        }
        let node = self.members.node(node_id);
        let node = node.ok_or_else(|| MemberError::NotManager(node_id.clone()))?;
        let member = Member {
            node_id: node.id.clone(),
            address: address.unwrap_or(&node.manager_address).to_string(),
        };
        let is_voter = self.members.voters().contains(&node.raft_id);
        let step = if is_voter {
            self.register_member(&node, &member)
                .await
                .map(|()| JoinStatus::Voter)
        } else {
            self.add(&node, &member).await
        };
        let failure = match step {
            Ok(joining) => return Ok(joining),
            Err(error) if error.is_transient() => error,
            Err(error) if is_voter => return Err(error),
            Err(error) => match self.undo_join(&node).await {
                Ok(()) => return Err(error),
                Err(failure) => failure,
            },
        };
        tracing::warn!(node_id = node_id.as_str(), error = %chain(&failure), "a join has to be tried again");
        Ok(JoinStatus::Undecided)
    }

    async fn add(&self, node: &Node, member: &Member) -> Result<JoinStatus, MemberError> {
        self.check_still_manager(node)?;
        let raft_id = node.raft_id;
        let term = self.group.term();
        let elapsed = self.attempts.record_request(raft_id, term);
        self.register_member(node, member).await?;
        if timeout(CATCH_UP_WAIT, wait_caught_up(&self.group, raft_id)).await == Ok(true) {
            let _guard = self.members.lock_changes().await;
            self.check_still_manager(node)?;
            if can_add(&self.group, raft_id).await {
                self.members
                    .change(ChangeMembers::AddVoterIds(BTreeSet::from([raft_id])))
                    .await?;
                self.attempts.end(raft_id, term);
                return Ok(JoinStatus::Voter);
            }
        }
        let last_contact = self.group.peers().last_activity(raft_id);
        if last_contact.map_or(elapsed, |at| at.elapsed().min(elapsed)) > ABANDON_TIMEOUT {
            return Err(unreachable_error(member));
        }
        let bytes = bytes_to_copy(&self.group);
        if elapsed > ABANDON_TIMEOUT + rpc_timeout(bytes) {
            return Err(MemberError::TooSlow {
                mib: bytes.div_ceil(1 << 20),
                seconds: elapsed.as_secs(),
            });
        }
        Ok(JoinStatus::CatchingUp)
    }

    /// Fails if the node was demoted or has left while it was catching up.
    fn check_still_manager(&self, requester: &Node) -> Result<(), MemberError> {
        let is_manager = self.members.node(&requester.id).is_some_and(|node| {
            let stays = node.spec.role() == Role::Manager && !node.has_left;
            stays && node.raft_id != 0 && node.raft_id == requester.raft_id
        });
        if is_manager {
            Ok(())
        } else {
            Err(MemberError::NotManager(requester.id.clone()))
        }
    }

    /// Records a manager's address in the Raft group and in the state. A manager that is not yet a member
    /// becomes a learner.
    ///
    /// The Raft membership is updated before the state, because committing to the state may need this member
    /// for a quorum. A membership entry needs no commit to take effect: it applies as soon as it is in the
    /// leader's log.
    async fn register_member(&self, node: &Node, member: &Member) -> Result<(), MemberError> {
        if self.group.membership().get_node(&node.raft_id) != Some(member) {
            if node.raft_id != self.group.raft_id() {
                self.check_reachable(member).await?;
            }
            let _guard = self.members.lock_changes().await;
            let nodes = BTreeMap::from([(node.raft_id, member.clone())]);
            self.members.change(ChangeMembers::SetNodes(nodes)).await?;
        }
        self.report_address(node, &member.address).await
    }

    async fn check_reachable(&self, member: &Member) -> Result<(), MemberError> {
        let reply = self.group.peers().query_status(member, CONNECT_TIMEOUT).await;
        reply.map(drop).ok_or_else(|| unreachable_error(member))
    }

    async fn report_address(&self, node: &Node, address: &str) -> Result<(), MemberError> {
        let current = self.members.node(&node.id);
        if current.is_none_or(|current| current.manager_address == address) {
            return Ok(());
        }
        let report = ReportNode {
            id: node.id.clone(),
            manager_address: Some(address.to_string()),
            ..Default::default()
        };
        self.members.report(report).await
    }

    /// Removes a new member from the Raft group and the list of managers. Fails if the new member has become
    /// a voter in the meantime.
    ///
    /// The node stays, because a member that has crashed gets no refusal, and resumes its join when it is
    /// back. A member that gets the refusal leaves the swarm, which removes its node.
    async fn undo_join(&self, node: &Node) -> Result<(), MemberError> {
        tracing::warn!(
            node_id = node.id.as_str(),
            "a manager could not join: undoing its join"
        );
        let _guard = self.members.lock_changes().await;
        self.members.remove_learner(node.raft_id).await?;
        self.attempts.end(node.raft_id, self.group.term());
        self.report_address(node, "").await
    }

    /// Undoes the joins of managers that have stopped sending requests. [`super::stale_joins`] removes the
    /// nodes that never return.
    pub(super) async fn undo_abandoned(&self) -> Result<(), MemberError> {
        let membership = self.group.membership();
        let voters = self.members.voters();
        let state = self.group.state().borrow().clone();
        for node in state.nodes.values() {
            let is_listed = membership.get_node(&node.raft_id).is_some();
            let is_announced = !node.had_session && !node.manager_address.is_empty();
            let is_joining = !voters.contains(&node.raft_id) && (is_listed || is_announced);
            if is_joining && self.attempts.is_abandoned(node.raft_id, self.group.term()) {
                self.undo_join(node).await?;
            }
        }
        Ok(())
    }

    /// For tests: makes all joins look abandoned.
    #[cfg(test)]
    pub(crate) fn age_joins(&self) {
        for attempt in self.attempts.for_term(self.group.term()).values_mut() {
            attempt.last_request -= ABANDON_TIMEOUT;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn idle_join_is_abandoned_and_timer_resets_per_term() {
        let attempts = Attempts::default();
        assert!(!attempts.is_abandoned(2, 1));
        tokio::time::advance(ABANDON_TIMEOUT / 2).await;
        assert_eq!(attempts.record_request(2, 1), ABANDON_TIMEOUT / 2);
        tokio::time::advance(ABANDON_TIMEOUT / 2).await;
        assert!(!attempts.is_abandoned(2, 1));
        tokio::time::advance(ABANDON_TIMEOUT / 2).await;
        assert!(attempts.is_abandoned(2, 1));
        assert!(!attempts.is_abandoned(2, 3));
        assert_eq!(attempts.record_request(2, 3), Duration::ZERO);
    }
}
