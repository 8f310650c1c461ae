//! Requests a log from a node for `docker service logs`, and receives it. The request goes through the leader, but the node sends the
//! log directly to the manager that serves the client. `rpc/inbox.rs` sets the timeout, and `api/logs.rs` handles the API request.

use std::pin::Pin;

use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::guard::caller;
use super::{Desk, first_message};
use crate::node_requests::LogError;
use crate::rpc::wire::logs_server::Logs;
use crate::rpc::wire::*;

/// Number of chunks buffered for a slow reader. The node's stream waits when the buffer is full.
const PIECES: usize = 8;

#[tonic::async_trait]
impl Logs for Desk {
    async fn forward(
        &self,
        request: Request<ForwardLogRequest>,
    ) -> Result<Response<ForwardResponse>, Status> {
        let ForwardLogRequest { node_id, request } = request.into_inner();
        let order = request.unwrap_or_default();
        let ordered = self.lead.dispatcher.pass_on(&node_id, ManagerMessage::Log(order));
        Ok(Response::new(ordered.await))
    }

    type PublishStream = Pin<Box<dyn Stream<Item = Result<(), Status>> + Send>>;

    async fn publish(
        &self,
        request: Request<Streaming<LogChunk>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut pieces = request.into_inner();
        let first = first_message(&mut pieces, "a log begins with its order").await?;
        let nobody = || Status::not_found("nobody waits for this log");
        let waiting = self.orders.logs.take(&first.id, &node_id).ok_or_else(nobody)?;
        let (reader, log) = mpsc::channel(PIECES);
        waiting.send(log).map_err(|_| nobody())?;
        let (open, answer) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                () = hand_on(pieces, &reader, &node_id) => {}
                () = reader.closed() => {}
                () = open.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(answer))))
    }
}

/// Forwards chunks to `reader` until the log ends or fails. A slow reader causes backpressure on the node.
async fn hand_on(
    mut pieces: Streaming<LogChunk>,
    reader: &mpsc::Sender<Result<Vec<u8>, LogError>>,
    node_id: &str,
) {
    loop {
        let piece = match pieces.message().await {
            Ok(None) => return,
            Ok(Some(piece)) if !piece.failure.is_empty() => Err(LogError::Unreadable(piece.failure)),
            Ok(Some(piece)) => Ok(piece.data),
            Err(status) => {
                tracing::debug!(node_id, error = status.message(), "a log broke off");
                Err(LogError::Broken(node_id.to_string()))
            }
        };
        let ends = piece.is_err();
        if reader.send(piece).await.is_err() || ends {
            return;
        }
    }
}
