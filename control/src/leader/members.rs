//! Takes managers out of the Raft group when they leave, are demoted or removed, and finishes changes that were cut short.
//! Refuses what would cost the quorum ("loss of quorum", "the last manager"). How managers come in: `joins.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::error::{ClientWriteError, RaftError};
use skep_swarm::core::state::ClusterState;
use skep_swarm::model::*;

use super::Lead;
use crate::manager::Propose;
use crate::raft::roll_call::{LAST_MANAGER, LOSS_OF_QUORUM};
use crate::raft::types::Member;

/// How long a change may take to commit.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_secs(1);

/// The texts are Swarm's where Swarm has one.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    #[error("node {0} is not a manager of this swarm")]
    NotManager(String),
    #[error("{}", LOSS_OF_QUORUM)]
    LossOfQuorum,
    #[error("{}", LAST_MANAGER)]
    LastManager,
    #[error("could not connect to prospective new cluster member using its advertised address: {address}")]
    NotInReach { address: String },
    #[error(
        "the new manager did not catch up with the swarm's data ({mib} MiB) in {seconds} s: its link or its disk is too slow"
    )]
    TooSlow { mib: u64, seconds: u64 },
    #[error("this manager does not lead")]
    NotLeading,
    /// The change may still take effect.
    #[error("the change of the Raft membership failed: {0}")]
    Change(String),
    #[error("the Raft core does not run")]
    Stopped,
}

impl MemberError {
    /// Whether the request may work when it is repeated, here or at the next leader.
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            MemberError::NotLeading | MemberError::Change(_) | MemberError::Stopped
        )
    }
}

impl Lead {
    pub(super) fn voters(&self) -> BTreeSet<u64> {
        self.group.membership().voter_ids().collect()
    }

    pub(super) fn node(&self, node_id: &str) -> Option<Arc<Node>> {
        self.group.state().borrow().nodes.get(node_id).cloned()
    }

    /// Commits one change of members. The caller holds the lock `changes`.
    pub(super) async fn change(&self, change: ChangeMembers<u64, Member>) -> Result<(), MemberError> {
        let work = self.group.raft().change_membership(change, false);
        match tokio::time::timeout(CHANGE_TIMEOUT, work).await {
            Err(_) => Err(MemberError::Change("no quorum confirmed it in time".to_string())),
            Ok(Ok(_)) => Ok(()),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(MemberError::NotLeading)
            }
            Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                Err(MemberError::Change(error.to_string()))
            }
            Ok(Err(RaftError::Fatal(_))) => Err(MemberError::Stopped),
        }
    }

    pub(super) async fn report(&self, report: ReportNode) -> Result<(), MemberError> {
        let reported = self.group.propose(Change::ReportNode(report)).await;
        reported
            .map(|_| ())
            .map_err(|error| MemberError::Change(error.to_string()))
    }

    fn check_leading(&self) -> Result<(), MemberError> {
        self.group.leads().then_some(()).ok_or(MemberError::NotLeading)
    }

    /// Asks the other managers now: one of them may have died a moment ago. The caller holds the lock `changes`.
    async fn check_quorum_without(&self, raft_id: u64) -> Result<(), MemberError> {
        if self.voters().len() == 1 {
            return Err(MemberError::LastManager);
        }
        let present = self.group.present_for(raft_id).await;
        if self.group.keeps_quorum(raft_id, &present) {
            return Ok(());
        }
        self.check_leading()?;
        Err(MemberError::LossOfQuorum)
    }

    /// Takes a member out. Fails if the others would have no quorum. A leader that is to go hands over and returns
    /// [`MemberError::NotLeading`]. The leader takes itself out only if no manager that stays takes over.
    pub async fn remove_member(&self, raft_id: u64) -> Result<(), MemberError> {
        let _turn = self.changes.lock().await;
        self.check_leading()?;
        if !self.voters().contains(&raft_id) {
            return self.remove_learner(raft_id).await;
        }
        self.check_quorum_without(raft_id).await?;
        if raft_id == self.group.raft_id() {
            if self.group.hand_over().await {
                return Err(MemberError::NotLeading);
            }
            // The attempt took seconds.
            self.check_quorum_without(raft_id).await?;
        }
        self.change(ChangeMembers::RemoveVoters(BTreeSet::from([raft_id])))
            .await
    }

    /// Fails for a voter. The caller holds the lock `changes`.
    pub(super) async fn remove_learner(&self, raft_id: u64) -> Result<(), MemberError> {
        if self.group.membership().get_node(&raft_id).is_none() {
            return Ok(());
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([raft_id])))
            .await
    }

    /// A node says that it leaves the swarm. It is down for good, and a manager is no member any more. Fails if the other
    /// managers would have no quorum.
    pub async fn leave(&self, node_id: &str) -> Result<(), MemberError> {
        self.check_leading()?;
        let Some(node) = self.node(node_id) else {
            return Ok(());
        };
        let mut gives_up_join = false;
        if node.raft_id != 0 {
            let _turn = self.changes.lock().await;
            if self.voters().contains(&node.raft_id) {
                match self.check_quorum_without(node.raft_id).await {
                    // The swarm ends with its last manager: there is nobody to tell.
                    Err(MemberError::LastManager) => return Ok(()),
                    checked => checked?,
                }
            } else {
                gives_up_join = !node.had_session && !node.has_left;
            }
        }
        self.report_gone(node_id).await?;
        self.dispatcher.drop_session(node_id);
        if node.raft_id != 0 {
            self.remove_member(node.raft_id).await?;
        }
        if gives_up_join {
            self.remove_node(node_id).await?;
        }
        Ok(())
    }

    /// Without a manager address it is a manager that can be removed, and that nobody looks for.
    async fn report_gone(&self, node_id: &str) -> Result<(), MemberError> {
        let report = ReportNode {
            id: node_id.to_string(),
            state: Some(NodeState::Down as i32),
            message: Some("the node left the swarm".to_string()),
            manager_address: Some(String::new()),
            leaves: true,
            ..Default::default()
        };
        self.report(report).await
    }

    /// Removes the record of a node that never took part. The node's next join has a new id.
    pub(super) async fn forget(&self, node_id: &str) -> Result<(), MemberError> {
        self.report_gone(node_id).await?;
        self.remove_node(node_id).await
    }

    async fn remove_node(&self, node_id: &str) -> Result<(), MemberError> {
        let remove = RemoveNode {
            id: node_id.to_string(),
            force: true,
        };
        let removed = self.group.propose(Change::RemoveNode(remove)).await;
        removed
            .map(|_| ())
            .map_err(|error| MemberError::Change(error.to_string()))
    }

    /// Takes a manager that is to be a worker out of the Raft group, and then tells the node.
    async fn demote(&self, node: &Node) -> Result<(), MemberError> {
        self.remove_member(node.raft_id).await?;
        // A leader that took itself out leaves the rest to the next leader.
        self.check_leading()?;
        tracing::info!(node_id = node.id, "demoted");
        let report = ReportNode {
            id: node.id.clone(),
            demoted: true,
            ..Default::default()
        };
        self.report(report).await
    }

    /// Finishes a change of voters that was cut short between its two steps.
    async fn finish_change(&self) -> Result<(), MemberError> {
        let _turn = self.changes.lock().await;
        match self.group.membership().get_joint_config().as_slice() {
            [_, goal] => self.change(ChangeMembers::ReplaceAllVoters(goal.clone())).await,
            _ => Ok(()),
        }
    }

    /// Takes out the members that were demoted, have left or have no node. A refusal for one member does not hold up the
    /// others: the removal of a dead manager may be what the quorum needs.
    async fn remove_unwanted(&self, state: &ClusterState, members: Vec<u64>) {
        let managers = || state.nodes.values().filter(|node| node.raft_id != 0);
        for node in managers().filter(|node| node.spec.role() == Role::Worker) {
            warn(self.demote(node).await);
        }
        for raft_id in members {
            if !managers().any(|node| node.raft_id == raft_id && !node.has_left) {
                tracing::info!(raft_id, "taking a member out whose node is gone");
                warn(self.remove_member(raft_id).await);
            }
        }
    }
}

fn warn(repaired: Result<(), MemberError>) {
    match repaired {
        Ok(()) | Err(MemberError::NotLeading) => {}
        Err(error) => tracing::warn!(
            error = &error as &dyn std::error::Error,
            "cannot repair the Raft membership"
        ),
    }
}

/// Makes the Raft group follow the swarm's state. Runs while this manager leads.
pub async fn repair(lead: Arc<Lead>) {
    loop {
        tokio::time::sleep(LOOK).await;
        warn(lead.finish_change().await);
        // The members first: a state that is read later knows the nodes of all of them.
        let members = lead.group.membership().nodes().map(|(id, _)| *id).collect();
        let state = lead.group.state().borrow().clone();
        if state.cluster.is_some() {
            lead.remove_unwanted(&state, members).await;
            warn(lead.undo_abandoned().await);
        }
    }
}
