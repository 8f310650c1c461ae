//! Asks a node to open a connection for a request about one of its containers, such as a remote `docker exec`. The message to the node
//! goes through the leader. This file then accepts the node's connection. `rpc/inbox.rs` sets the timeout, and `api/visits.rs` handles
//! the API request.
//!
//! Also relays the data of a volume move or replication if the source cannot reach the target (`rpc/peer.rs` encrypts that data).

use std::pin::Pin;

use skep_common::chain;
use tokio::io::copy_bidirectional_with_sizes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use super::guard::caller;
use super::{Desk, first_message};
use crate::rpc::line::{End, PIECES, line};
use crate::rpc::wire::reverse_tunnel_server::ReverseTunnel;
use crate::rpc::wire::*;

/// Size of the relay's buffer in each direction, in bytes.
const RELAYED: usize = 64 << 10;

#[tonic::async_trait]
impl ReverseTunnel for Desk {
    async fn forward(
        &self,
        request: Request<ForwardTunnelRequest>,
    ) -> Result<Response<ForwardResponse>, Status> {
        let ForwardTunnelRequest { node_id, request } = request.into_inner();
        let order = request.unwrap_or_default();
        let ordered = self
            .lead
            .dispatcher
            .pass_on(&node_id, ManagerMessage::Tunnel(order));
        Ok(Response::new(ordered.await))
    }

    type OpenStream = Pin<Box<dyn Stream<Item = Result<TunnelChunk, Status>> + Send>>;

    async fn open(
        &self,
        request: Request<Streaming<TunnelChunk>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut pieces = request.into_inner();
        let first = first_message(&mut pieces, "a connection begins with its order").await?;
        let nobody = || Status::not_found("nobody waits for this connection");
        let waiting = self.orders.visits.take(&first.id, &node_id).ok_or_else(nobody)?;
        let (sender, answers) = mpsc::channel(PIECES);
        waiting
            .send(line(End::Called, pieces, sender))
            .map_err(|_| nobody())?;
        Ok(Response::new(Box::pin(ReceiverStream::new(answers).map(Ok))))
    }

    type RelayStream = Self::OpenStream;

    async fn relay(
        &self,
        request: Request<Streaming<TunnelChunk>>,
    ) -> Result<Response<Self::RelayStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut pieces = request.into_inner();
        let move_id = first_message(&mut pieces, "a relay begins with its move")
            .await?
            .id;
        let state = self.group.state().borrow().clone();
        let of = state
            .volume_moves
            .get(&move_id)
            .filter(|of| of.phase().is_under_way());
        let copy = state
            .volume_replications
            .get(&move_id)
            .map(|copy| (&copy.from, &copy.to));
        let ends = of
            .map(|of| (&of.from, &of.to))
            .or(copy)
            .filter(|(from, _)| **from == node_id);
        let (_, to) =
            ends.ok_or_else(|| Status::not_found("this node is not the source of such a move or copy"))?;
        let order = TunnelRequest {
            move_id,
            ..TunnelRequest::default()
        };
        let target = self.orders.open(to, order).await;
        let target = target.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut target = target.ok_or_else(|| Status::unavailable("the target does not answer"))?;
        let (sender, answers) = mpsc::channel(PIECES);
        let mut source = line(End::Called, pieces, sender);
        tokio::spawn(async move {
            if let Err(error) =
                copy_bidirectional_with_sizes(&mut source, &mut target, RELAYED, RELAYED).await
            {
                tracing::debug!(error = %chain(&error), "a relayed connection of a move broke");
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answers).map(Ok))))
    }
}
