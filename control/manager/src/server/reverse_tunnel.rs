//! Asks a node to open a connection for a request about one of its containers, such as a remote
//! `docker exec`. The message to the node goes through the leader. This file then accepts the node's
//! connection. `rpc/pending_streams.rs` sets the timeout, and `control/api/src/remote_containers.rs` handles
//! the API request.
//!
//! Also relays the data of a volume move or replication if the source cannot reach the target
//! (`rpc/peer_tls.rs` encrypts that data), and the local images that nodes fetch from each other.

use std::pin::Pin;

use skep_common::chain;
use skep_model::NodeId;
use skep_orchestrator::local_image;
use skep_orchestrator::state::ClusterState;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::authorization::caller;
use super::{ServerState, first_message};
use crate::rpc::byte_stream::{CHUNK_QUEUE_SIZE, Side, join_streams};
use crate::rpc::wire::reverse_tunnel_server::ReverseTunnel;
use crate::rpc::wire::*;

/// Size of the relay's buffer in each direction, in bytes.
const RELAY_BUFFER_SIZE: usize = 64 << 10;

#[tonic::async_trait]
impl ReverseTunnel for ServerState {
    async fn forward(
        &self,
        request: Request<ForwardTunnelRequest>,
    ) -> Result<Response<ForwardResponse>, Status> {
        let ForwardTunnelRequest { node_id, request } = request.into_inner();
        let node_id = NodeId::from(node_id);
        let tunnel_request = request.unwrap_or_default();
        let forwarded = self
            .leader_runner
            .dispatcher
            .forward_request(&node_id, ManagerMessage::Tunnel(tunnel_request));
        Ok(Response::new(forwarded.await))
    }

    type OpenStream = Pin<Box<dyn Stream<Item = Result<TunnelChunk, Status>> + Send>>;

    async fn open(
        &self,
        request: Request<Streaming<TunnelChunk>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut chunks = request.into_inner();
        let first = first_message(&mut chunks, "a connection begins with its request id").await?;
        let not_found = || Status::not_found("this connection was not requested");
        let waiting = self
            .node_requests
            .tunnels
            .take(&first.id, &node_id)
            .ok_or_else(not_found)?;
        let (sender, responses) = mpsc::channel(CHUNK_QUEUE_SIZE);
        waiting
            .send(join_streams(Side::Server, chunks, sender))
            .map_err(|_| not_found())?;
        Ok(Response::new(Box::pin(ReceiverStream::new(responses).map(Ok))))
    }

    type RelayStream = Self::OpenStream;

    async fn relay(
        &self,
        request: Request<Streaming<TunnelChunk>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut chunks = request.into_inner();
        let id = first_message(&mut chunks, "a relay begins with its id").await?.id;
        let state = self.group.state().borrow().clone();
        let (to, tunnel_request) = match id.split_once('@') {
            Some((image, source)) => (source.into(), image_request(&state, &node_id, image)?),
            None => move_request(&state, &node_id, &id)?,
        };
        let target = self.node_requests.open_tunnel(&to, tunnel_request).await;
        let target = target.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut target = target.ok_or_else(|| Status::unavailable("the other node does not respond"))?;
        let (sender, responses) = mpsc::channel(CHUNK_QUEUE_SIZE);
        let mut source = join_streams(Side::Server, chunks, sender);
        tokio::spawn(async move {
            if let Err(error) =
                copy_bidirectional_with_sizes(&mut source, &mut target, RELAY_BUFFER_SIZE, RELAY_BUFFER_SIZE)
                    .await
            {
                tracing::debug!(error = %chain(&error), "a relayed connection broke");
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(responses).map(Ok))))
    }
}

/// Builds the tunnel request for the node that stores a local image. Fails unless the image is assigned to
/// the caller.
fn image_request(state: &ClusterState, caller: &NodeId, image: &str) -> Result<TunnelRequest, Status> {
    if !local_image::assigned(state, caller).contains(image) {
        return Err(Status::not_found("the image is not assigned to this node"));
    }
    Ok(TunnelRequest {
        image: image.to_string(),
        ..TunnelRequest::default()
    })
}

/// Returns the target node of a move or replication, and the tunnel request to send to that node. Fails
/// unless the caller is the source node.
fn move_request(state: &ClusterState, caller: &NodeId, id: &str) -> Result<(NodeId, TunnelRequest), Status> {
    let volume_move = state
        .volume_moves
        .get(id)
        .filter(|volume_move| volume_move.phase().is_in_progress());
    let replication = state
        .volume_replications
        .get(id)
        .map(|replication| (&replication.from, &replication.to));
    let ends = volume_move
        .map(|volume_move| (&volume_move.from, &volume_move.to))
        .or(replication)
        .filter(|(from, _)| *from == caller);
    let (_, to) =
        ends.ok_or_else(|| Status::not_found("this node is not the source of such a move or copy"))?;
    let request = TunnelRequest {
        move_id: id.to_string(),
        ..TunnelRequest::default()
    };
    Ok((to.clone(), request))
}
