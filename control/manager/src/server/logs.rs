//! Requests a log from a node for `docker service logs`, and receives it. The request goes through the
//! leader, but the node sends the log directly to the manager that serves the client.
//! `rpc/pending_streams.rs` sets the timeout, and `control/api/src/logs.rs` handles the API request.

use std::pin::Pin;

use skep_model::NodeId;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::authorization::caller;
use super::{ServerState, first_message};
use crate::node_requests::LogError;
use crate::rpc::wire::logs_server::Logs;
use crate::rpc::wire::*;

/// Number of chunks buffered for a slow reader. The node's stream waits when the buffer is full.
const CHUNK_QUEUE_SIZE: usize = 8;

#[tonic::async_trait]
impl Logs for ServerState {
    async fn forward(
        &self,
        request: Request<ForwardLogRequest>,
    ) -> Result<Response<ForwardResponse>, Status> {
        let ForwardLogRequest { node_id, request } = request.into_inner();
        let node_id = NodeId::from(node_id);
        let log_request = request.unwrap_or_default();
        let forwarded = self
            .leader_runner
            .dispatcher
            .forward_request(&node_id, ManagerMessage::Log(log_request));
        Ok(Response::new(forwarded.await))
    }

    type PublishStream = Pin<Box<dyn Stream<Item = Result<(), Status>> + Send>>;

    async fn publish(
        &self,
        request: Request<Streaming<LogChunk>>,
    ) -> Result<Response<Self::PublishStream>, Status> {
        let node_id = caller(&request)?.node_id;
        let mut chunks = request.into_inner();
        let first = first_message(&mut chunks, "a log begins with its request id").await?;
        let not_found = || Status::not_found("this log was not requested");
        let waiting = self
            .node_requests
            .logs
            .take(&first.id, &node_id)
            .ok_or_else(not_found)?;
        let (reader, log) = mpsc::channel(CHUNK_QUEUE_SIZE);
        waiting.send(log).map_err(|_| not_found())?;
        let (open, response) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                () = forward_log(chunks, &reader, &node_id) => {}
                () = reader.closed() => {}
                () = open.closed() => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(response))))
    }
}

/// Forwards chunks to `reader` until the log ends or fails. A slow reader causes backpressure on the node.
async fn forward_log(
    mut chunks: Streaming<LogChunk>,
    reader: &mpsc::Sender<Result<Vec<u8>, LogError>>,
    node_id: &NodeId,
) {
    loop {
        let chunk = match chunks.message().await {
            Ok(None) => return,
            Ok(Some(chunk)) if !chunk.failure.is_empty() => Err(LogError::Unreadable(chunk.failure)),
            Ok(Some(chunk)) => Ok(chunk.data),
            Err(status) => {
                tracing::debug!(
                    node_id = node_id.as_str(),
                    error = status.message(),
                    "a log stream was interrupted"
                );
                Err(LogError::Disconnected(node_id.to_string()))
            }
        };
        let ends = chunk.is_err();
        if reader.send(chunk).await.is_err() || ends {
            return;
        }
    }
}
