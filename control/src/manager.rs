//! What the Docker API and the agent can do with a running manager: write a change, read the state, find out who leads, read a
//! container's log, and reach a container on another node. The texts of its errors are here, such as "The swarm does not have a
//! leader" and "node ... is not available". `raft/propose.rs` implements it.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use skep_swarm::core::state::ClusterState;
use skep_swarm::model::id::RaftId;
use skep_swarm::model::*;
use tokio::sync::{mpsc, watch};

use crate::leader::dispatcher::Dispatcher;
use crate::rpc::line::Line;

/// Who leads, as this manager sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    pub raft_id: u64,
    pub node_id: String,
    /// `host:port`.
    pub address: String,
}

/// Indexes of this manager's copy of the Raft log; 0: there is none yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogFigures {
    pub term: u64,
    pub last: u64,
    pub applied: u64,
    pub snapshot: u64,
}

/// Why a proposal or read was not answered.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// Apply refused it; nothing changed.
    #[error("{}", .0.message)]
    Refused(Refused),
    #[error(
        "The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
    /// The outcome is unknown: it may still be applied.
    #[error("the leader did not answer (after {0} ms): the change may still take effect")]
    Timeout(u64),
    #[error("this manager is shutting down")]
    Stopped,
    /// No manager in reach has all changes.
    #[error("{0}")]
    Behind(String),
    /// It must not take part any more ([`crate::raft::halt`]).
    #[error("the manager of this node has stopped: {0}")]
    Halted(String),
}

/// Why a log is not whole. The texts are those of swarmkit manager/logbroker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    #[error("node {0} is not available")]
    NodeAway(String),
    #[error("node {0} disconnected unexpectedly")]
    Broken(String),
    /// The node could not read it.
    #[error("{0}")]
    Unreadable(String),
    #[error(
        "The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
}

/// The way into the Raft log, whoever leads. Implemented by the Raft room; tests of the API apply directly.
#[async_trait]
pub trait Propose: Send + Sync + 'static {
    /// Commits a change through the leader and waits until this manager has applied it too.
    async fn propose(&self, change: Change) -> Result<Applied, ControlError>;
    /// Waits until the local state holds everything that was committed before the call (Raft ReadIndex).
    async fn barrier(&self) -> Result<(), ControlError>;
    /// The log of a container on another node, in the Engine's pieces, read by `query` of `/containers/{id}/logs`. It
    /// ends early with an error; dropping the receiver ends it at the node, too.
    async fn node_log(
        &self,
        node_id: &str,
        container_id: &str,
        query: &str,
    ) -> Result<mpsc::Receiver<Result<Vec<u8>, LogError>>, LogError>;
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
    fn has_peers(&self) -> bool {
        false
    }
    /// The percentage of the swarm's data that a joining manager has copied. `None`: the manager is not joining.
    fn joining(&self, _raft_id: RaftId) -> Option<u32> {
        None
    }
    /// Asks the managers now whether the swarm can go on without one of them. [`ControlError::Refused`] says why not.
    async fn check_removal(&self, _raft_id: RaftId) -> Result<(), ControlError> {
        Ok(())
    }
    fn log_figures(&self) -> LogFigures {
        LogFigures::default()
    }
    /// What users should know of this manager though it runs; `None` = nothing.
    fn notice(&self) -> Option<String> {
        None
    }
    /// The address of another manager in reach that leads, or hears a leader that has a quorum.
    async fn led_elsewhere(&self) -> Option<String> {
        None
    }
    /// Why this manager stopped, if it did ([`crate::raft::halt`]).
    fn halted(&self) -> watch::Receiver<Option<String>>;
    /// Another manager may be at this `host:port`. This manager looks there while it has no leader.
    fn look_at(&self, _address: &str) {}
    /// Whether it stopped because its disk took no writes: the agent starts it again when the disk does.
    fn is_stranded(&self) -> bool {
        false
    }
    /// Whether this manager has just started and does not know yet who leads, or which managers answer.
    fn is_settling(&self) -> bool {
        false
    }
}

#[derive(Clone)]
pub struct Manager {
    proposer: Arc<dyn Propose>,
    state: watch::Receiver<Arc<ClusterState>>,
    leader: watch::Receiver<Option<Leader>>,
    dispatcher: Option<Arc<Dispatcher>>,
}

impl Manager {
    pub fn new(
        proposer: Arc<dyn Propose>,
        state: watch::Receiver<Arc<ClusterState>>,
        leader: watch::Receiver<Option<Leader>>,
    ) -> Manager {
        Manager {
            proposer,
            state,
            leader,
            dispatcher: None,
        }
    }

    /// Has it know the sessions of nodes that this manager holds while it leads.
    pub fn with_sessions(self, dispatcher: Arc<Dispatcher>) -> Manager {
        Manager {
            dispatcher: Some(dispatcher),
            ..self
        }
    }

    /// By id of each node in session: the Raft index up to which it works by the swarm's state. Empty while another manager leads.
    pub fn tables(&self) -> BTreeMap<String, u64> {
        self.dispatcher
            .as_ref()
            .map(|dispatcher| dispatcher.tables())
            .unwrap_or_default()
    }

    /// Commits a change. A refusal of apply is [`ControlError::Refused`].
    pub async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        self.proposer.propose(change).await
    }

    /// See [`Propose::barrier`].
    pub async fn barrier(&self) -> Result<(), ControlError> {
        self.proposer.barrier().await
    }

    /// See [`Propose::node_log`].
    pub async fn node_log(
        &self,
        node_id: &str,
        container_id: &str,
        query: &str,
    ) -> Result<mpsc::Receiver<Result<Vec<u8>, LogError>>, LogError> {
        self.proposer.node_log(node_id, container_id, query).await
    }

    /// See [`Propose::visit`].
    pub async fn visit(
        &self,
        node_id: &str,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<Line>, ControlError> {
        self.proposer.visit(node_id, container_id, uid).await
    }

    /// See [`Propose::reachable`].
    pub fn reachable(&self, raft_id: RaftId) -> bool {
        self.proposer.reachable(raft_id)
    }

    /// See [`Propose::has_peers`].
    pub fn has_peers(&self) -> bool {
        self.proposer.has_peers()
    }

    /// See [`Propose::joining`].
    pub fn joining(&self, raft_id: RaftId) -> Option<u32> {
        self.proposer.joining(raft_id)
    }

    /// See [`Propose::check_removal`].
    pub async fn check_removal(&self, raft_id: RaftId) -> Result<(), ControlError> {
        self.proposer.check_removal(raft_id).await
    }

    /// See [`LogFigures`].
    pub fn log_figures(&self) -> LogFigures {
        self.proposer.log_figures()
    }

    /// See [`Propose::notice`].
    pub fn notice(&self) -> Option<String> {
        self.proposer.notice()
    }

    /// See [`Propose::led_elsewhere`].
    pub async fn led_elsewhere(&self) -> Option<String> {
        self.proposer.led_elsewhere().await
    }

    /// See [`Propose::halted`].
    pub fn halted(&self) -> watch::Receiver<Option<String>> {
        self.proposer.halted()
    }

    /// See [`Propose::is_stranded`].
    pub fn is_stranded(&self) -> bool {
        self.proposer.is_stranded()
    }

    /// See [`Propose::look_at`].
    pub fn look_at(&self, address: &str) {
        self.proposer.look_at(address);
    }

    /// See [`Propose::is_settling`].
    pub fn is_settling(&self) -> bool {
        self.proposer.is_settling()
    }

    /// The local applied state and its changes. May lag behind the leader's.
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.clone()
    }

    /// The leader and its changes; `None` while there is none in reach.
    pub fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.clone()
    }
}
