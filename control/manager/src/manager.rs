//! The interface of a running manager, for the Docker API and the agent. Callers can write changes, read the state, find the leader,
//! read a container's log, and reach a container on another node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use skep_model::id::RaftId;
use skep_model::*;
use skep_orchestrator::state::ClusterState;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::leader::dispatcher::Dispatcher;
use crate::node_requests::{LogError, NodeLog, Orders};
use crate::raft::group::{Group, Leader, LogFigures};
use crate::raft::health::Health;
use crate::raft::propose::{ControlError, Proposer};
use crate::raft::recall;
use crate::rpc::line::Line;

/// A manager that has started knows by then who leads and who answers.
const SETTLING: Duration = Duration::from_secs(6);

/// A handle to a running manager.
pub type Manager = Arc<dyn Manage>;

/// What a running manager does. Tests of the API implement this trait without Raft.
#[async_trait]
pub trait Manage: Send + Sync + 'static {
    /// The local applied state and its changes. May lag behind the leader's.
    fn state(&self) -> watch::Receiver<Arc<ClusterState>>;
    /// The leader and its changes; `None` while there is none in reach.
    fn leader(&self) -> watch::Receiver<Option<Leader>>;
    /// By id of each node in session: the Raft index up to which it works by the swarm's state. Empty while another manager leads.
    fn tables(&self) -> BTreeMap<String, u64>;
    /// Commits a change through the leader and waits until this manager has applied it too.
    async fn propose(&self, change: Change) -> Result<Applied, ControlError>;
    /// As [`Self::propose`], for a decision that this manager has made as the leader. Fails with [`ControlError::NoLeader`] if another
    /// manager leads, because the decision may be out of date.
    async fn propose_as_leader(&self, change: Change) -> Result<Applied, ControlError>;
    /// Waits until the local state holds everything that was committed before the call (Raft ReadIndex).
    async fn barrier(&self) -> Result<(), ControlError>;
    /// The log of a container on another node, in the Engine's pieces, read by `query` of `/containers/{id}/logs`. It
    /// ends early with an error; dropping the receiver ends it at the node, too.
    async fn node_log(&self, node_id: &str, container_id: &str, query: &str) -> Result<NodeLog, LogError>;
    /// A connection to the API of another node, which answers requests about one of its containers there, or about itself if
    /// `container_id` is empty. `uid`: the user who asks, if known. `None`: the node is not available.
    async fn visit(
        &self,
        node_id: &str,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<Line>, ControlError>;
    /// Whether the leader hears the member (`ManagerStatus.Reachability`).
    fn reachable(&self, raft_id: RaftId) -> bool;
    /// Whether other managers vote, as far as this manager knows.
    fn has_peers(&self) -> bool;
    /// The percentage of the swarm's data that a joining manager has copied. `None`: the manager is not joining.
    fn joining(&self, raft_id: RaftId) -> Option<u32>;
    /// Asks the managers now whether the swarm can go on without one of them. [`ControlError::Refused`] says why not.
    async fn check_removal(&self, raft_id: RaftId) -> Result<(), ControlError>;
    fn log_figures(&self) -> LogFigures;
    /// What users should know of this manager though it runs; `None` = nothing.
    fn notice(&self) -> Option<String>;
    /// The address of another manager in reach that leads, or hears a leader that has a quorum.
    async fn led_elsewhere(&self) -> Option<String>;
    /// Why this manager stopped, if it did (`crate::raft::halt`).
    fn halted(&self) -> watch::Receiver<Option<String>>;
    /// Another manager may be at this `host:port`. This manager looks there while it has no leader.
    fn look_at(&self, address: &str);
    /// Whether it stopped because its disk took no writes: the agent starts it again when the disk does.
    fn is_stranded(&self) -> bool;
    /// Whether this manager has just started and does not know yet who leads, or which managers answer.
    fn is_settling(&self) -> bool;
}

/// The manager of this node: each request goes to the part that answers it.
pub struct Parts {
    pub group: Arc<Group>,
    pub proposer: Arc<Proposer>,
    pub health: Arc<Health>,
    pub orders: Arc<Orders>,
    pub dispatcher: Arc<Dispatcher>,
    pub leader: watch::Receiver<Option<Leader>>,
    pub began: Instant,
}

#[async_trait]
impl Manage for Parts {
    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.group.state()
    }

    fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.clone()
    }

    fn tables(&self) -> BTreeMap<String, u64> {
        self.dispatcher.tables()
    }

    async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        self.proposer.propose(change).await
    }

    async fn propose_as_leader(&self, change: Change) -> Result<Applied, ControlError> {
        self.proposer.propose_as_leader(change).await
    }

    async fn barrier(&self) -> Result<(), ControlError> {
        self.proposer.barrier().await
    }

    async fn node_log(&self, node_id: &str, container_id: &str, query: &str) -> Result<NodeLog, LogError> {
        self.orders.node_log(node_id, container_id, query).await
    }

    async fn visit(
        &self,
        node_id: &str,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<Line>, ControlError> {
        self.orders.visit(node_id, container_id, uid).await
    }

    fn reachable(&self, raft_id: RaftId) -> bool {
        self.health.reachable(raft_id)
    }

    fn has_peers(&self) -> bool {
        self.group
            .membership()
            .voter_ids()
            .any(|id| id != self.group.raft_id())
    }

    fn joining(&self, raft_id: RaftId) -> Option<u32> {
        self.health.joining(raft_id)
    }

    async fn check_removal(&self, raft_id: RaftId) -> Result<(), ControlError> {
        self.proposer.check_removal(raft_id).await
    }

    fn log_figures(&self) -> LogFigures {
        self.group.log_figures()
    }

    fn notice(&self) -> Option<String> {
        self.proposer.notice()
    }

    async fn led_elsewhere(&self) -> Option<String> {
        recall::led_elsewhere(&self.group).await
    }

    fn halted(&self) -> watch::Receiver<Option<String>> {
        self.group.halted()
    }

    fn look_at(&self, address: &str) {
        self.group.peers().dialer().moves().hint(address);
    }

    fn is_stranded(&self) -> bool {
        self.group.is_stranded()
    }

    fn is_settling(&self) -> bool {
        let is_connected = || {
            let others = self.group.membership();
            self.leader.borrow().is_some() && others.voter_ids().all(|id| self.reachable(id))
        };
        self.began.elapsed() < SETTLING && !is_connected()
    }
}
