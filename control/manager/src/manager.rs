//! The interface of a running manager, for the Docker API and the agent. Callers can write changes, read the
//! state, find the leader, read a container's log, and reach a container on another node.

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
use crate::node_requests::{LogError, NodeLog, NodeRequests};
use crate::raft::group::{Group, Leader, LogStats};
use crate::raft::leader_search;
use crate::raft::peer_health::Health;
use crate::raft::propose::{ControlError, Proposer};
use crate::rpc::byte_stream::ByteStream;
use crate::rpc::wire::TunnelRequest;

/// How long a manager that has just started may need to learn the leader and the reachable members.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A handle to a running manager.
pub type Manager = Arc<dyn ManagerApi>;

/// What a running manager does. Tests of the API implement this trait without Raft.
#[async_trait]
pub trait ManagerApi: Send + Sync + 'static {
    /// Watches the state that this manager has applied. It may lag behind the leader's.
    fn state(&self) -> watch::Receiver<Arc<ClusterState>>;
    /// Watches the current leader. `None` while no leader is reachable.
    fn leader(&self) -> watch::Receiver<Option<Leader>>;
    /// Watches whether this manager is the leader, and has applied all entries of earlier leaders.
    fn is_leading(&self) -> watch::Receiver<bool>;
    /// The swarm's time, which commands carry. Compare stored times with this time, because this node's own
    /// clock may be wrong.
    fn now(&self) -> Timestamp;
    /// For each connected node, returns the Raft index up to which it has applied the swarm's state. Empty if
    /// this manager is not the leader.
    fn applied_indexes(&self) -> BTreeMap<NodeId, u64>;
    /// Commits a change through the leader and waits until this manager has applied it too.
    async fn propose(&self, change: Change) -> Result<Applied, ControlError>;
    /// Like [`Self::propose`], but for a decision that this manager made as the leader. Fails with
    /// [`ControlError::NoLeader`] if another manager leads, because the decision may be out of date.
    async fn propose_as_leader(&self, change: Change) -> Result<Applied, ControlError>;
    /// Waits until the local state holds everything that was committed before the call (Raft ReadIndex).
    async fn barrier(&self) -> Result<(), ControlError>;
    /// Streams the log of a container on another node, as the Engine sends it. `query` is the query string
    /// for `/containers/{id}/logs`. If the stream ends early, the last item is an error. Dropping the
    /// receiver also stops the stream on the node.
    async fn node_log(&self, node_id: &NodeId, container_id: &str, query: &str) -> Result<NodeLog, LogError>;
    /// Opens a reverse tunnel to another node's API, for requests about one container, or about the node
    /// itself if `container_id` is empty. `uid` is the id of the user who made the request, if known. Returns
    /// `None` if the node is not available.
    async fn open_tunnel(
        &self,
        node_id: &NodeId,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<ByteStream>, ControlError>;
    /// Whether the leader can reach the member (`ManagerStatus.Reachability`).
    fn is_reachable(&self, raft_id: RaftId) -> bool;
    /// Whether the Raft group has other voters, as far as this manager knows.
    fn has_peers(&self) -> bool;
    /// The percentage of the swarm's data that a joining manager has copied. Returns `None` if the manager is
    /// not joining.
    fn join_progress(&self, raft_id: RaftId) -> Option<u32>;
    /// Polls the managers to check that the swarm keeps its quorum without `raft_id`. If not,
    /// [`ControlError::Refused`] gives the reason.
    async fn check_removal(&self, raft_id: RaftId) -> Result<(), ControlError>;
    fn log_stats(&self) -> LogStats;
    /// A warning for users about this running manager, if any.
    fn notice(&self) -> Option<String>;
    /// A message for users while this manager's disk hangs. Its state and its view of the others are then stale.
    fn hung_disk(&self) -> Option<String>;
    /// Returns the address of another reachable manager that has a leader with a quorum, or is that leader.
    async fn find_peer_with_leader(&self) -> Option<String>;
    /// The latest result of [`Self::find_peer_with_leader`], which a manager repeats while it has no leader.
    fn peer_with_leader(&self) -> Option<String>;
    /// Why this manager stopped, if it did (`crate::raft::halt`).
    fn halted(&self) -> watch::Receiver<Option<String>>;
    /// Suggests a `host:port` where another manager may be listening. This manager tries the address while it
    /// has no leader.
    fn add_peer_hint(&self, address: &str);
    /// Whether the manager stopped because its disk was not writable. The agent restarts the manager once the
    /// disk is writable again.
    fn is_waiting_for_disk(&self) -> bool;
    /// Whether this manager has just started, and does not yet know the leader or which managers are
    /// reachable.
    fn is_starting(&self) -> bool;
}

/// This node's manager. Delegates each call to the responsible component.
pub struct LocalManager {
    pub group: Arc<Group>,
    pub proposer: Arc<Proposer>,
    pub health: Arc<Health>,
    pub node_requests: Arc<NodeRequests>,
    pub dispatcher: Arc<Dispatcher>,
    pub leader: watch::Receiver<Option<Leader>>,
    pub is_leading: watch::Receiver<bool>,
    pub started_at: Instant,
}

#[async_trait]
impl ManagerApi for LocalManager {
    fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.group.state()
    }

    fn leader(&self) -> watch::Receiver<Option<Leader>> {
        self.leader.clone()
    }

    fn is_leading(&self) -> watch::Receiver<bool> {
        self.is_leading.clone()
    }

    fn now(&self) -> Timestamp {
        self.group.clock().now()
    }

    fn applied_indexes(&self) -> BTreeMap<NodeId, u64> {
        self.dispatcher.applied_indexes()
    }

    async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        let result = self.proposer.propose(change).await;
        result.map_err(|error| self.proposer.explain(error))
    }

    async fn propose_as_leader(&self, change: Change) -> Result<Applied, ControlError> {
        self.proposer.propose_as_leader(change).await
    }

    async fn barrier(&self) -> Result<(), ControlError> {
        let result = self.proposer.barrier().await;
        result.map_err(|error| self.proposer.explain(error))
    }

    async fn node_log(&self, node_id: &NodeId, container_id: &str, query: &str) -> Result<NodeLog, LogError> {
        self.node_requests.node_log(node_id, container_id, query).await
    }

    async fn open_tunnel(
        &self,
        node_id: &NodeId,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<ByteStream>, ControlError> {
        let request = TunnelRequest {
            container_id: container_id.to_string(),
            uid,
            ..TunnelRequest::default()
        };
        self.node_requests.open_tunnel(node_id, request).await
    }

    fn is_reachable(&self, raft_id: RaftId) -> bool {
        self.health.is_reachable(raft_id)
    }

    fn has_peers(&self) -> bool {
        self.group.has_peers()
    }

    fn join_progress(&self, raft_id: RaftId) -> Option<u32> {
        self.health.join_progress(raft_id)
    }

    async fn check_removal(&self, raft_id: RaftId) -> Result<(), ControlError> {
        self.proposer.check_removal(raft_id).await
    }

    fn log_stats(&self) -> LogStats {
        self.group.log_stats()
    }

    fn hung_disk(&self) -> Option<String> {
        self.proposer.hung_disk()
    }

    fn notice(&self) -> Option<String> {
        self.proposer.notice()
    }

    async fn find_peer_with_leader(&self) -> Option<String> {
        leader_search::find_peer_with_leader(&self.group).await
    }

    fn peer_with_leader(&self) -> Option<String> {
        self.group.peer_with_leader()
    }

    fn halted(&self) -> watch::Receiver<Option<String>> {
        self.group.halted()
    }

    fn add_peer_hint(&self, address: &str) {
        self.group.peers().dialer().overrides().add_hint(address);
    }

    fn is_waiting_for_disk(&self) -> bool {
        self.group.is_waiting_for_disk()
    }

    fn is_starting(&self) -> bool {
        let is_connected = || {
            let membership = self.group.membership();
            self.leader.borrow().is_some() && membership.voter_ids().all(|id| self.is_reachable(id))
        };
        self.started_at.elapsed() < STARTUP_GRACE_PERIOD && !is_connected()
    }
}
