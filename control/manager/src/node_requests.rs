//! Asks a node, through the leader, to send a log or open a reverse tunnel to this manager. Contains log
//! errors such as "node ... is not available". The `server` module receives the node's response.

use std::sync::Arc;
use std::time::Duration;

use skep_model::NodeId;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::raft::group::Group;
use crate::raft::propose::{ControlError, Proposer, REQUEST_TIMEOUT, RETRY_DELAY};
use crate::raft::types::Member;
use crate::rpc::byte_stream::ByteStream;
use crate::rpc::channel::request_with_timeout;
use crate::rpc::pending_streams::PendingStreams;
use crate::rpc::wire::{ForwardLogRequest, ForwardResponse, ForwardTunnelRequest, LogRequest, TunnelRequest};

/// Timeout for the leader to forward a request to a node.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a log is incomplete. The texts are those of swarmkit manager/logbroker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    #[error("node {0} is not available")]
    NodeUnavailable(String),
    #[error("node {0} disconnected unexpectedly")]
    Disconnected(String),
    /// The node could not read the log.
    #[error("{0}")]
    Unreadable(String),
    #[error("{}", ControlError::NoLeader)]
    NoLeader,
}

/// The chunks of a log, as a node sends them.
pub type NodeLog = mpsc::Receiver<Result<Vec<u8>, LogError>>;

/// This manager's pending requests for logs and reverse tunnels from nodes.
pub struct NodeRequests {
    group: Arc<Group>,
    proposer: Arc<Proposer>,
    pub logs: Arc<PendingStreams<NodeLog>>,
    pub tunnels: Arc<PendingStreams<ByteStream>>,
}

impl NodeRequests {
    pub fn new(proposer: Arc<Proposer>) -> NodeRequests {
        NodeRequests {
            group: proposer.group().clone(),
            proposer,
            logs: Arc::default(),
            tunnels: Arc::default(),
        }
    }

    /// See [`crate::manager::ManagerApi::node_log`].
    pub async fn node_log(
        &self,
        node_id: &NodeId,
        container_id: &str,
        query: &str,
    ) -> Result<NodeLog, LogError> {
        let pending = self.logs.register(node_id);
        let request = ForwardLogRequest {
            node_id: node_id.to_string(),
            request: Some(LogRequest {
                id: pending.id().to_string(),
                container_id: container_id.to_string(),
                query: query.to_string(),
                address: self.own_address(),
                manager_id: self.group.node_id().to_string(),
                may_share: true,
            }),
        };
        let delivered = self.forward_to_node(|leader| {
            let client = self.group.peers().logs(&leader);
            let request = request.clone();
            async move {
                client?
                    .forward(request_with_timeout(request, FORWARD_TIMEOUT))
                    .await
            }
        });
        let unavailable = || LogError::NodeUnavailable(node_id.to_string());
        if !delivered.await.map_err(|_| LogError::NoLeader)? {
            return Err(unavailable());
        }
        pending.wait().await.ok_or_else(unavailable)
    }

    /// Asks a node to open a reverse tunnel to this manager, for the purpose given in `template`. Returns
    /// `None` if the node is not available.
    pub async fn open_tunnel(
        &self,
        node_id: &NodeId,
        template: TunnelRequest,
    ) -> Result<Option<ByteStream>, ControlError> {
        let pending = self.tunnels.register(node_id);
        let request = ForwardTunnelRequest {
            node_id: node_id.to_string(),
            request: Some(TunnelRequest {
                id: pending.id().to_string(),
                address: self.own_address(),
                manager_id: self.group.node_id().to_string(),
                ..template
            }),
        };
        let delivered = self.forward_to_node(|leader| {
            let client = self.group.peers().reverse_tunnel(&leader);
            let request = request.clone();
            async move {
                client?
                    .forward(request_with_timeout(request, FORWARD_TIMEOUT))
                    .await
            }
        });
        match delivered.await? {
            true => Ok(pending.wait().await),
            false => Ok(None),
        }
    }

    /// Uses `call` to have the leader forward a request to a node. Returns false if the leader could not
    /// deliver it.
    async fn forward_to_node<F>(&self, call: impl Fn(Member) -> F + Send + Sync) -> Result<bool, ControlError>
    where
        F: Future<Output = Result<tonic::Response<ForwardResponse>, tonic::Status>> + Send,
    {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let leader = self.proposer.wait_leader(deadline).await?;
            if let Ok(Ok(reply)) = tokio::time::timeout(FORWARD_TIMEOUT, call(leader.member())).await
                && reply.get_ref().is_leader
            {
                return Ok(reply.get_ref().delivered);
            }
            if Instant::now() > deadline {
                return Err(ControlError::NoLeader);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Returns the `host:port` at which nodes reach this manager.
    fn own_address(&self) -> String {
        let state = self.group.state().borrow().clone();
        let local_node = state.nodes.get(self.group.node_id());
        local_node
            .map(|node| node.manager_address.clone())
            .unwrap_or_default()
    }
}
