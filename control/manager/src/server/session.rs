//! Opens a node's session on the leader, or redirects the node to the leader. Refuses a node whose version
//! of Skep is too old for the swarm. `leader/dispatcher.rs` handles the heartbeats, and
//! `leader/dispatcher/feed.rs` sends the assignments.

use std::pin::Pin;

use skep_orchestrator::feature_level;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument;

use super::authorization::{caller, source};
use super::node_limits::Budget;
use super::{ServerState, first_message};
use crate::raft::group::Leader;
use crate::raft::rollback_detection::check_node_index;
use crate::rpc::wire::dispatcher_server::Dispatcher;
use crate::rpc::wire::*;
use crate::rpc::{chunking, secret_contents};

/// How many bytes a `NodeStatus` counts against the node's rate limit. The cost is high, because a status
/// becomes a log entry and may change the assignments of all nodes.
const STATUS_COST: usize = 64 << 10;

/// Reads the node's next message, and counts the cost of handling it against the node's rate limit. The
/// message's encoded size has already been counted.
async fn receive(
    messages: &mut Streaming<NodeToManager>,
    budget: &Budget,
) -> Result<Option<AgentMessage>, Status> {
    while let Some(message) = messages.message().await? {
        let Some(payload) = message.message else { continue };
        let cost = match &payload {
            AgentMessage::Status(_) => STATUS_COST,
            AgentMessage::Report(report) => report.decoded_overhead(),
            AgentMessage::Heartbeat(_) | AgentMessage::Applied(_) => 0,
        };
        budget.spend(cost).await;
        return Ok(Some(payload));
    }
    Ok(None)
}

fn wrap_message(message: ManagerMessage) -> ManagerToNode {
    ManagerToNode {
        message: Some(message),
    }
}

impl ServerState {
    fn redirect(&self) -> Redirect {
        let leader = self.group.leader().borrow().clone();
        Redirect {
            leader: leader.map(|leader| self.address_of(&leader)).unwrap_or_default(),
        }
    }

    /// Returns the `host:port` to which this manager redirects nodes.
    pub(super) fn address_of(&self, leader: &Leader) -> String {
        let overrides = self.group.peers().dialer().overrides();
        overrides.resolve(&leader.node_id, &leader.address)
    }
}

#[tonic::async_trait]
impl Dispatcher for ServerState {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<ManagerToNode, Status>> + Send>>;

    async fn get_leader(&self, _: Request<()>) -> Result<Response<Redirect>, Status> {
        Ok(Response::new(self.redirect()))
    }

    async fn session(
        &self,
        request: Request<Streaming<NodeToManager>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let source = source(&request);
        let mut messages = request.into_inner();
        let first = first_message(&mut messages, "a session begins with NodeStatus").await?;
        let Some(AgentMessage::Status(mut node_status)) = first.message else {
            return Err(Status::invalid_argument("a session begins with NodeStatus"));
        };
        feature_level::check_node_version(&self.group.state().borrow(), node_status.newest_level)
            .map_err(|refused| Status::failed_precondition(refused.message))?;
        let budget = self.authorizer.budget(&node_id);
        // Only the leader counts the status against the rate limit. Other managers just send a redirect,
        // which is cheap and frequent during an election.
        if self.leader_runner.dispatcher.leader_since().is_some() {
            budget.spend(STATUS_COST).await;
        }
        if let Some(proof) = &node_status.seen {
            check_node_index(&self.proposer, &node_id, proof).await;
        }
        let cached = node_status.cached.take().unwrap_or_default();
        let opened = self.leader_runner.dispatcher.open(&node_id, source, node_status);
        let opened = opened.map_err(|duplicate| Status::already_exists(duplicate.to_string()))?;
        let Some(mut session) = opened else {
            let redirect = wrap_message(ManagerMessage::Redirect(self.redirect()));
            return Ok(Response::new(Box::pin(tokio_stream::once(Ok(redirect)))));
        };
        let leader_runner = self.leader_runner.clone();
        let id = session.id;
        let span = tracing::info_span!("session", %node_id);
        let handle_messages = async move {
            let dispatcher = &leader_runner.dispatcher;
            if let Some(node_status) = session.pending_status {
                let message = AgentMessage::Status(node_status);
                dispatcher.handle_message(&node_id, id, message).await;
            }
            // This loop ends when the node's stream ends, or when the leader drops the session.
            while let Some(next) = session
                .ended
                .run_until_cancelled(receive(&mut messages, &budget))
                .await
            {
                match next {
                    Ok(Some(message)) => dispatcher.handle_message(&node_id, id, message).await,
                    Ok(None) => break,
                    Err(status) => {
                        tracing::info!(error = status.message(), "a node's session failed");
                        break;
                    }
                }
            }
            dispatcher.close(&node_id, id);
        };
        tokio::spawn(handle_messages.instrument(span));
        // Send the welcome message before any log or tunnel request.
        let welcome = tokio_stream::iter(session.messages.recv().await);
        let split = move |message| {
            let messages = secret_contents::split(message, &cached);
            tokio_stream::iter(messages.into_iter().flat_map(chunking::split))
        };
        let chunks = futures_util::StreamExt::flat_map(ReceiverStream::new(session.messages), split);
        let later = chunks.merge(ReceiverStream::new(session.requests));
        let responses = welcome.chain(later).map(|message| Ok(wrap_message(message)));
        Ok(Response::new(Box::pin(responses)))
    }
}
