//! Serves DNS queries of containers over TCP. Limits the connections of the node.
//! `tcp_framing.rs` closes idle connections.
//!
//! A connection may carry several queries, answered in order (RFC 7766).

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use skep_common::{accept, chain};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::tcp_framing::{read_query, write_reply};
use crate::core::message::Transport;
use crate::query_handler::{Origin, QueryHandler, Resolution};

pub const MAX_CONNECTIONS: u16 = 2048;
/// The limits for TCP clients. There is no limit per container. At [`MAX_CONNECTIONS`], a new connection evicts
/// the longest idle connection of the container that has the most.
pub const CONNECTION_LIMITS: Limits = Limits {
    max_total: MAX_CONNECTIONS as usize,
    max_per_client: usize::MAX,
    grace: Duration::ZERO,
};

/// Serves until `stop` is cancelled; open connections finish their current query.
pub async fn serve(
    listener: TcpListener,
    handler: Arc<QueryHandler>,
    limiter: FairLimiter,
    origin: Origin,
    stop: CancellationToken,
) {
    let mut open = JoinSet::new();
    let handle_connection = |stream, source| {
        let client = origin.client(source);
        let permit = limiter.acquire(client);
        let handler = Arc::clone(&handler);
        let stop = stop.clone();
        async move {
            let serving = serve_connection(stream, client, &permit, &handler, &stop);
            if let Some(Err(error)) = permit.run_until_evicted(serving).await {
                debug!(%client, error = %chain(&error), "a DNS connection ended");
            }
        }
    };
    stop.run_until_cancelled(accept(&listener, &mut open, handle_connection))
        .await;
    while open.join_next().await.is_some() {}
}

async fn serve_connection(
    mut stream: TcpStream,
    client: IpAddr,
    permit: &FairPermit,
    handler: &QueryHandler,
    stop: &CancellationToken,
) -> io::Result<()> {
    while let Some(query) = stop.run_until_cancelled(read_query(&mut stream)).await {
        permit.renew();
        let reply = match handler.begin(client, &query?, Transport::Tcp) {
            Resolution::Ignore => break,
            Resolution::Table(reply) | Resolution::Reply(reply) => reply,
            Resolution::Pending(pending) => pending.finish().await,
        };
        write_reply(&mut stream, &reply).await?;
    }
    Ok(())
}
