//! Serves DNS queries of containers over TCP. Limits the connections in total and per client. `frames.rs` closes idle connections.
//!
//! A connection may carry several queries, answered in order (RFC 7766).

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::limiter::{Limits, Place, Places};
use skep_common::{accept, chain};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::frames::{read_query, write_reply};
use crate::core::message::Transport;
use crate::service::{First, Origin, Service};

pub const CONNECTIONS: Limits = Limits {
    in_all: 256,
    of_one: 32,
    grace: Duration::ZERO,
};

/// Serves until `stop` is cancelled; open connections finish their current query.
pub async fn serve(
    listener: TcpListener,
    service: Arc<Service>,
    places: Places,
    origin: Origin,
    stop: CancellationToken,
) {
    let mut open = JoinSet::new();
    let talk = |stream, source| {
        let client = origin.client(source);
        let (place, service, stop) = (places.take(client), Arc::clone(&service), stop.clone());
        async move {
            let answering = answer(stream, client, &place, &service, &stop);
            if let Some(Err(error)) = place.hold(answering).await {
                debug!(%client, error = %chain(&error), "a DNS connection ended");
            }
        }
    };
    stop.run_until_cancelled(accept(&listener, &mut open, talk)).await;
    while open.join_next().await.is_some() {}
}

async fn answer(
    mut stream: TcpStream,
    client: IpAddr,
    place: &Place,
    service: &Service,
    stop: &CancellationToken,
) -> io::Result<()> {
    while let Some(query) = stop.run_until_cancelled(read_query(&mut stream)).await {
        place.renew();
        let reply = match service.begin(client, &query?, Transport::Tcp) {
            First::Nothing => break,
            First::Reply(reply) => reply,
            First::Pending(question) => question.finish().await,
        };
        write_reply(&mut stream, &reply).await?;
    }
    Ok(())
}
