//! Receives the leader's heartbeats and the votes on the Raft thread, so that they reach even a
//! busy manager. The listener accepts these connections like all others, and then hands them to the thread.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use skep_common::chain;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;

use super::ServerState;
use super::authorization::authorization_layer;
use super::listener::{KEEPALIVE_INTERVAL, Stream};
use crate::rpc::channel::SESSION_TIMEOUT;
use crate::rpc::wire::raft_server::RaftServer;

/// Serves until `accepted` is closed. Call this on the Raft thread.
pub async fn serve_heartbeats(server: Arc<ServerState>, accepted: mpsc::Receiver<Stream>) {
    let incoming = ReceiverStream::new(accepted).map(reregister);
    let serving = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(SESSION_TIMEOUT))
        .layer(authorization_layer(server.authorizer.clone()))
        .add_service(RaftServer::from_arc(server))
        .serve_with_incoming(incoming);
    if let Err(error) = serving.await {
        tracing::error!(error = %chain(&error), "the heartbeat server failed");
    }
}

/// Moves the socket from the runtime that accepted it to this thread's runtime.
fn reregister(mut stream: Stream) -> io::Result<Stream> {
    let socket = stream.get_mut().get_mut().0;
    let duplicate = std::net::TcpStream::from(socket.as_fd().try_clone_to_owned()?);
    *socket = TcpStream::from_std(duplicate)?;
    Ok(stream)
}
