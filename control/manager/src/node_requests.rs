//! Asks a node, through the leader, to send a log or open a connection to this manager. Contains log errors such as "node ... is not
//! available". The node's response arrives in `server/{logs,visits}.rs`.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::raft::group::Group;
use crate::raft::propose::{ControlError, Proposer, REQUEST_TIMEOUT, RETRY};
use crate::raft::types::Member;
use crate::rpc::channel::within;
use crate::rpc::inbox::Inbox;
use crate::rpc::line::Line;
use crate::rpc::wire::{ForwardLogRequest, ForwardResponse, ForwardTunnelRequest, LogRequest, TunnelRequest};

/// Timeout for the leader to forward a request to a node.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a log is incomplete. The texts are those of swarmkit manager/logbroker.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    #[error("node {0} is not available")]
    NodeAway(String),
    #[error("node {0} disconnected unexpectedly")]
    Broken(String),
    /// The node could not read the log.
    #[error("{0}")]
    Unreadable(String),
    #[error(
        "The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online."
    )]
    NoLeader,
}

/// The chunks of a log, as a node sends them.
pub type NodeLog = mpsc::Receiver<Result<Vec<u8>, LogError>>;

/// This manager's pending requests for logs and reverse tunnels from nodes.
pub struct Orders {
    group: Arc<Group>,
    proposer: Arc<Proposer>,
    pub logs: Arc<Inbox<NodeLog>>,
    pub visits: Arc<Inbox<Line>>,
}

impl Orders {
    pub fn new(proposer: Arc<Proposer>) -> Orders {
        Orders {
            group: proposer.group().clone(),
            proposer,
            logs: Arc::default(),
            visits: Arc::default(),
        }
    }

    /// See [`crate::manager::Manage::node_log`].
    pub async fn node_log(
        &self,
        node_id: &str,
        container_id: &str,
        query: &str,
    ) -> Result<NodeLog, LogError> {
        let place = self.logs.wait_for(node_id);
        let request = ForwardLogRequest {
            node_id: node_id.to_string(),
            request: Some(LogRequest {
                id: place.id().to_string(),
                container_id: container_id.to_string(),
                query: query.to_string(),
                address: self.own_address(),
                manager_id: self.group.node_id().to_string(),
            }),
        };
        let told = self.tell_node(|leader| {
            let (client, request) = (self.group.peers().logs(&leader), request.clone());
            async move { client?.forward(within(request, ORDER_TIMEOUT)).await }
        });
        let away = || LogError::NodeAway(node_id.to_string());
        if !told.await.map_err(|_| LogError::NoLeader)? {
            return Err(away());
        }
        place.begun().await.ok_or_else(away)
    }

    /// See [`crate::manager::Manage::visit`].
    pub async fn visit(
        &self,
        node_id: &str,
        container_id: &str,
        uid: Option<u32>,
    ) -> Result<Option<Line>, ControlError> {
        let order = TunnelRequest {
            container_id: container_id.to_string(),
            uid,
            ..TunnelRequest::default()
        };
        self.open(node_id, order).await
    }

    /// Asks a node to open a reverse tunnel to this manager, for the purpose given in `order`. Returns `None` if the node is not available.
    pub async fn open(&self, node_id: &str, order: TunnelRequest) -> Result<Option<Line>, ControlError> {
        let place = self.visits.wait_for(node_id);
        let request = ForwardTunnelRequest {
            node_id: node_id.to_string(),
            request: Some(TunnelRequest {
                id: place.id().to_string(),
                address: self.own_address(),
                manager_id: self.group.node_id().to_string(),
                ..order
            }),
        };
        let told = self.tell_node(|leader| {
            let (client, request) = (self.group.peers().visits(&leader), request.clone());
            async move { client?.forward(within(request, ORDER_TIMEOUT)).await }
        });
        match told.await? {
            true => Ok(place.begun().await),
            false => Ok(None),
        }
    }

    /// Uses `call` to have the leader forward a request to a node. Returns false if the leader could not deliver it.
    async fn tell_node<F>(&self, call: impl Fn(Member) -> F + Send + Sync) -> Result<bool, ControlError>
    where
        F: Future<Output = Result<tonic::Response<ForwardResponse>, tonic::Status>> + Send,
    {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        loop {
            let leader = self.proposer.wait_leader(deadline).await?;
            match tokio::time::timeout(ORDER_TIMEOUT, call(leader.member())).await {
                Ok(Ok(reply)) if reply.get_ref().is_leader => return Ok(reply.get_ref().delivered),
                Ok(Ok(_)) | Ok(Err(_)) | Err(_) => {}
            }
            if Instant::now() > deadline {
                return Err(ControlError::NoLeader);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Returns the `host:port` at which nodes reach this manager.
    fn own_address(&self) -> String {
        let state = self.group.state().borrow().clone();
        let own = state.nodes.get(self.group.node_id());
        own.map(|node| node.manager_address.clone()).unwrap_or_default()
    }
}
