//! Removes managers from the Raft group when they leave, are demoted or are removed. Refuses changes that
//! would lose the quorum ("loss of quorum", "the last manager"). `voter_promotion.rs` adds managers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};
use skep_model::*;
use tokio::sync::{Mutex, MutexGuard};

use super::dispatcher::Dispatcher;
use crate::raft::group::Group;
use crate::raft::propose::{LAST_MANAGER, LOSS_OF_QUORUM, Proposer};
use crate::raft::quorum_check::reachable_for_removal;
use crate::raft::types::Member;

/// How long a change may take to commit.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A failed membership change. The error messages match Swarm's where Swarm has an equivalent.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("node {0} is not a manager of this swarm")]
    NotManager(NodeId),
    #[error("{}", LOSS_OF_QUORUM)]
    LossOfQuorum,
    #[error("{}", LAST_MANAGER)]
    LastManager,
    #[error("could not connect to prospective new cluster member using its advertised address: {address}")]
    Unreachable { address: String },
    #[error(
        "the new manager did not catch up with the swarm's data ({mib} MiB) in {seconds} s: its link or its disk is too slow"
    )]
    TooSlow { mib: u64, seconds: u64 },
    #[error("this manager does not lead")]
    NotLeading,
    /// The Raft membership change returned an error. It may still take effect.
    #[error("the change of the Raft membership failed: {0}")]
    Change(String),
    #[error("the Raft core does not run")]
    Stopped,
}

impl MemberError {
    /// Whether a retry may succeed, here or on the next leader.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            MemberError::NotLeading | MemberError::Change(_) | MemberError::Stopped
        )
    }
}

/// Changes the members of the Raft group, on the leader.
pub struct Members {
    group: Arc<Group>,
    proposer: Arc<Proposer>,
    dispatcher: Arc<Dispatcher>,
    /// Serializes changes of the Raft membership.
    changes: Mutex<()>,
}

impl Members {
    pub fn new(proposer: Arc<Proposer>, dispatcher: Arc<Dispatcher>) -> Members {
        Members {
            group: proposer.group().clone(),
            proposer,
            dispatcher,
            changes: Mutex::default(),
        }
    }

    pub(super) async fn lock_changes(&self) -> MutexGuard<'_, ()> {
        self.changes.lock().await
    }

    pub(super) fn voters(&self) -> BTreeSet<u64> {
        self.group.membership().voter_ids().collect()
    }

    pub(super) fn node(&self, node_id: &NodeId) -> Option<Arc<Node>> {
        self.group.state().borrow().nodes.get(node_id).cloned()
    }

    /// Commits one change of members. The caller holds the lock `changes`.
    pub(super) async fn change(&self, change: ChangeMembers<u64, Member>) -> Result<(), MemberError> {
        let work = self.group.change_members(change);
        match tokio::time::timeout(CHANGE_TIMEOUT, work).await {
            Err(_) => Err(MemberError::Change("no quorum confirmed it in time".to_string())),
            Ok(Ok(())) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(MemberError::NotLeading)
            }
            Ok(Err(RaftError::APIError(error))) => Err(MemberError::Change(error.to_string())),
            Ok(Err(RaftError::Fatal(_))) => Err(MemberError::Stopped),
        }
    }

    pub(super) async fn report(&self, report: ReportNode) -> Result<(), MemberError> {
        self.propose(Change::ReportNode(report)).await
    }

    async fn propose(&self, change: Change) -> Result<(), MemberError> {
        let applied = self.proposer.propose_as_leader(change).await.map(drop);
        applied.map_err(|error| MemberError::Change(error.to_string()))
    }

    fn check_leading(&self) -> Result<(), MemberError> {
        self.group
            .is_leader()
            .then_some(())
            .ok_or(MemberError::NotLeading)
    }

    /// Checks that the other managers form a quorum without `raft_id`. Polls them now, because one of them
    /// may have just died. The caller holds the lock `changes`.
    async fn check_quorum_without(&self, raft_id: u64) -> Result<(), MemberError> {
        if self.voters().len() == 1 {
            return Err(MemberError::LastManager);
        }
        let reachable = reachable_for_removal(&self.group, raft_id).await;
        if self.group.keeps_quorum(raft_id, &reachable) {
            return Ok(());
        }
        self.check_leading()?;
        Err(MemberError::LossOfQuorum)
    }

    /// Removes a member. Fails if the others would have no quorum. If the member is this leader itself, it
    /// transfers leadership and returns [`MemberError::NotLeading`]. The leader removes itself only if no
    /// other manager takes over.
    pub async fn remove_member(&self, raft_id: u64) -> Result<(), MemberError> {
        let _guard = self.lock_changes().await;
        self.check_leading()?;
        if !self.voters().contains(&raft_id) {
            return self.remove_learner(raft_id).await;
        }
        self.check_quorum_without(raft_id).await?;
        if raft_id == self.group.raft_id() {
            if self.proposer.transfer_leadership().await {
                return Err(MemberError::NotLeading);
            }
            // The failed leadership transfer may have taken seconds, so check the quorum again.
            self.check_quorum_without(raft_id).await?;
        }
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([raft_id])))
            .await
    }

    /// Removes a learner. Fails if the member is a voter. The caller holds the lock `changes`.
    pub(super) async fn remove_learner(&self, raft_id: u64) -> Result<(), MemberError> {
        if self.group.membership().get_node(&raft_id).is_none() {
            return Ok(());
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([raft_id])))
            .await
    }

    /// Handles a node that leaves the swarm: marks it as permanently down, and removes a manager from Raft.
    /// Fails if the other managers would have no quorum.
    pub async fn leave(&self, node_id: &NodeId) -> Result<(), MemberError> {
        self.check_leading()?;
        let Some(node) = self.node(node_id) else {
            return Ok(());
        };
        let mut aborts_join = false;
        if node.raft_id != 0 {
            let _guard = self.lock_changes().await;
            if self.voters().contains(&node.raft_id) {
                match self.check_quorum_without(node.raft_id).await {
                    // The swarm ends with its last manager, so there is nothing to record.
                    Err(MemberError::LastManager) => return Ok(()),
                    checked => checked?,
                }
            } else {
                aborts_join = !node.had_session && !node.has_left;
            }
        }
        self.report_left(node_id).await?;
        self.dispatcher.drop_session(node_id);
        if node.raft_id != 0 {
            self.remove_member(node.raft_id).await?;
        }
        if aborts_join {
            self.remove_node(node_id).await?;
        }
        Ok(())
    }

    /// Marks the node as having left. Clears its manager address, so that it can be removed and nobody dials
    /// it.
    async fn report_left(&self, node_id: &NodeId) -> Result<(), MemberError> {
        let report = ReportNode {
            id: node_id.clone(),
            state: Some(NodeState::Down.into()),
            message: Some("the node left the swarm".to_string()),
            manager_address: Some(String::new()),
            is_leaving: true,
            ..Default::default()
        };
        self.report(report).await
    }

    /// Removes the record of a node that never completed its join. The node gets a new id at its next join.
    pub(super) async fn forget(&self, node_id: &NodeId) -> Result<(), MemberError> {
        self.report_left(node_id).await?;
        self.remove_node(node_id).await
    }

    /// Removes a node, unless it was imported from Docker Swarm. An imported node stays, because its host may
    /// retry the join, and because tasks wait for its volumes.
    async fn remove_node(&self, node_id: &NodeId) -> Result<(), MemberError> {
        if self
            .node(node_id)
            .is_some_and(|node| node.imported_role.is_some())
        {
            return Ok(());
        }
        let remove = RemoveNode {
            id: node_id.clone(),
            force: true,
        };
        self.propose(Change::RemoveNode(remove)).await
    }

    /// Removes a demoted manager from the Raft group, and then notifies the node.
    pub(super) async fn demote(&self, node: &Node) -> Result<(), MemberError> {
        self.remove_member(node.raft_id).await?;
        // If the leader has just removed itself, the next leader finishes the demotion.
        self.check_leading()?;
        tracing::info!(node_id = node.id.as_str(), "demoted");
        let report = ReportNode {
            id: node.id.clone(),
            demoted: true,
            ..Default::default()
        };
        self.report(report).await
    }

    /// Finishes a joint-consensus change that was interrupted between its two steps.
    pub(super) async fn finish_change(&self) -> Result<(), MemberError> {
        let _guard = self.lock_changes().await;
        match self.group.membership().get_joint_config().as_slice() {
            [_, goal] => self.change(ChangeMembers::ReplaceAllVoters(goal.clone())).await,
            _ => Ok(()),
        }
    }
}
