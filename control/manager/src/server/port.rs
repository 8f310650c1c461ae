//! Serves the managers' port. Sets the timeouts for TLS handshakes, responses, idle connections and unauthenticated connections. Also limits the size of a joining node's messages. `core/strangers.rs` limits the number of unauthenticated connections.
//!
//! A caller with a node certificate can use all services, within the limits of `budget.rs`. Others can use only the certificate
//! authority, with size and time limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_common::{chain, next_connection};
use skep_model::MAX_MESSAGE;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::Server;

use super::Desk;
use super::door::{Guest, Limited, MAX_SENT};
use super::guard::guarding;
use crate::ca::Identity;
use crate::rpc::channel::{PATIENCE, limit_unacknowledged};
use crate::rpc::gate::{Closable, Peer};
use crate::rpc::tls::{self, PULSES, TlsError};
use crate::rpc::wire::ca_server::CaServer;
use crate::rpc::wire::control_server::ControlServer;
use crate::rpc::wire::dispatcher_server::DispatcherServer;
use crate::rpc::wire::logs_server::LogsServer;
use crate::rpc::wire::membership_server::MembershipServer;
use crate::rpc::wire::raft_server::RaftServer;
use crate::rpc::wire::reverse_tunnel_server::ReverseTunnelServer;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the host of a caller may take to acknowledge a ping.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Max lifetime of an unauthenticated connection. A join may wait this long for the leader.
const STRANGER_LIFE: Duration = Duration::from_secs(30);
/// Max message size on an unauthenticated connection, in bytes.
const STRANGER_MESSAGE: usize = 32 << 10;
/// Max concurrent calls on an unauthenticated connection. A joining node needs only one.
const STRANGER_CALLS: u32 = 2;
const STRANGER_HEADERS: u32 = 8 << 10;
/// Max reset HTTP/2 streams that await cleanup on an unauthenticated connection.
const STRANGER_RESETS: usize = 4;
/// Minimum interval between refreshes of the list of node addresses.
const LEARN: Duration = Duration::from_secs(1);
/// Capacity of each queue of accepted connections that wait for a server.
const QUEUE: usize = 16;
/// How many times [`bind`] retries a port that is in use, and the delay before each retry.
const BIND_RETRIES: u32 = 30;
const BIND_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
#[error("listen on {address}")]
pub struct ServerError {
    address: SocketAddr,
    source: io::Error,
}

/// Binds the port. Nothing is served before [`serve`].
///
/// Waits briefly for a port that is in use. The socket of a manager that has just stopped may still be open: while the agent starts
/// a program such as `nft`, the child process holds a copy of every socket until its execve(2).
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ServerError> {
    let mut retries = 0..BIND_RETRIES;
    loop {
        match TcpListener::bind(address).await {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries.next().is_some() => {
                tokio::time::sleep(BIND_PAUSE).await;
            }
            bound => return bound.map_err(|source| ServerError { address, source }),
        }
    }
}

pub type Stream = Closable<TlsStream<TcpStream>>;

/// The queues that pass connections to the servers after the handshake.
#[derive(Clone)]
struct Servers {
    nodes: mpsc::Sender<io::Result<Stream>>,
    pulses: mpsc::Sender<Stream>,
    strangers: mpsc::Sender<io::Result<Limited<Stream>>>,
}

impl Servers {
    /// Passes an authenticated connection to the right server. Returns false if that server has stopped.
    async fn take(&self, stream: Stream, is_manager: bool) -> bool {
        if !is_for_pulses(&stream) {
            return self.nodes.send(Ok(stream)).await.is_ok();
        }
        // Only managers may use the heartbeat thread.
        if !is_manager {
            tracing::debug!("closed a heartbeat connection from a non-manager");
            return true;
        }
        self.pulses.send(stream).await.is_ok()
    }
}

/// Serves until `stop` is cancelled. Heartbeat connections are accepted here, but served by [`super::serve_pulses`].
pub async fn serve(
    listener: TcpListener,
    desk: Arc<Desk>,
    identity: watch::Receiver<Identity>,
    pulses: mpsc::Sender<Stream>,
    stop: CancellationToken,
) {
    let (nodes, from_nodes) = mpsc::channel(QUEUE);
    let (strangers, from_strangers) = mpsc::channel(QUEUE);
    let servers = Servers {
        nodes,
        pulses,
        strangers,
    };
    let accepting = accept(listener, desk.clone(), identity, servers);
    let result = tokio::select! {
        () = stop.cancelled() => Ok(()),
        () = accepting => Ok(()),
        result = serve_nodes(desk.clone(), from_nodes) => result,
        result = serve_strangers(desk, from_strangers) => result,
    };
    if let Err(error) = result {
        tracing::error!(error = %chain(&error), "node RPC ended");
    }
}

async fn serve_nodes(
    desk: Arc<Desk>,
    incoming: mpsc::Receiver<io::Result<Stream>>,
) -> Result<(), tonic::transport::Error> {
    // The generated servers have these methods, but share no trait.
    macro_rules! service {
        ($server:ident) => {
            $server::from_arc(desk.clone())
                .max_decoding_message_size(MAX_MESSAGE)
                .max_encoding_message_size(MAX_MESSAGE)
        };
    }
    Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(PATIENCE))
        .layer(guarding(desk.guard.clone()))
        .add_service(service!(RaftServer))
        .add_service(service!(ControlServer))
        .add_service(service!(CaServer))
        .add_service(service!(MembershipServer))
        .add_service(service!(DispatcherServer))
        .add_service(service!(LogsServer))
        .add_service(service!(ReverseTunnelServer))
        .serve_with_incoming(ReceiverStream::new(incoming))
        .await
}

async fn serve_strangers(
    desk: Arc<Desk>,
    incoming: mpsc::Receiver<io::Result<Limited<Stream>>>,
) -> Result<(), tonic::transport::Error> {
    let guard = guarding(desk.guard.clone());
    let authority = CaServer::from_arc(desk).max_decoding_message_size(STRANGER_MESSAGE);
    let refuse = || async {
        let status = Status::unauthenticated("this call needs a node certificate");
        status.into_http::<Body>()
    };
    let only_authority = Routes::new(authority).into_axum_router().fallback(refuse);
    Server::builder()
        .initial_stream_window_size(STRANGER_MESSAGE as u32)
        .initial_connection_window_size(MAX_SENT as u32)
        .max_concurrent_streams(STRANGER_CALLS)
        .http2_max_header_list_size(STRANGER_HEADERS)
        .http2_max_pending_accept_reset_streams(Some(STRANGER_RESETS))
        .http2_max_local_error_reset_streams(Some(STRANGER_RESETS))
        .max_connection_age(STRANGER_LIFE)
        .max_connection_age_grace(Duration::ZERO)
        .layer(guard)
        .add_routes(Routes::from(only_authority))
        .serve_with_incoming(ReceiverStream::new(incoming))
        .await
}

/// Accepts connections. Each handshake runs in its own task, so none blocks this loop. [`super::door::Door`] limits their number.
async fn accept(
    listener: TcpListener,
    desk: Arc<Desk>,
    mut identity: watch::Receiver<Identity>,
    servers: Servers,
) {
    let mut state = desk.group.state();
    state.mark_changed();
    let mut learned: Option<Instant> = None;
    let mut acceptor = None;
    loop {
        let (stream, address) = next_connection(&listener).await;
        if learned.is_none_or(|at| at.elapsed() >= LEARN) && state.has_changed().unwrap_or(false) {
            learned = Some(Instant::now());
            let state = state.borrow_and_update().clone();
            desk.door.learn(&state);
        }
        if acceptor.is_none() || identity.has_changed().unwrap_or(false) {
            acceptor = acceptor_for(&identity.borrow_and_update()).or(acceptor);
        }
        let Some(acceptor) = acceptor.clone() else {
            continue;
        };
        let token = desk.gate.token();
        let guest = desk.door.enter(address.ip(), &token);
        let (desk, servers) = (desk.clone(), servers.clone());
        tokio::spawn(async move {
            let greeting = greet(stream, acceptor, &desk, guest, &token, servers);
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, token.run_until_cancelled(greeting)).await {
                Ok(Some(Ok(()))) => {}
                Ok(Some(Err(error))) => {
                    tracing::debug!(%address, error = %chain(&error), "TLS handshake failed");
                }
                Ok(None) => tracing::debug!(%address, "a connection was evicted for another one"),
                Err(_) => tracing::debug!(%address, "TLS handshake took too long"),
            }
        });
    }
}

fn acceptor_for(identity: &Identity) -> Option<TlsAcceptor> {
    let config: Result<_, TlsError> = tls::server(identity);
    match config {
        Ok(config) => Some(TlsAcceptor::from(Arc::new(config))),
        Err(error) => {
            tracing::error!(error = %chain(&error), "the node's certificate is of no use");
            None
        }
    }
}

/// How long a removed node's connection stays open, so that the node can learn why it is refused.
const FAREWELL: Duration = Duration::from_secs(2);

/// Performs the TLS handshake, then passes the connection to a server according to its certificate.
async fn greet(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    desk: &Desk,
    guest: Guest,
    token: &CancellationToken,
    servers: Servers,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    limit_unacknowledged(&stream, KEEPALIVE_TIMEOUT)?;
    let source = stream.peer_addr()?.ip().to_canonical();
    let stream = acceptor.accept(stream).await?;
    let names = tls::names_of(stream.get_ref().1.peer_certificates()).map(Arc::new);
    let peer = Peer {
        names: names.clone(),
        source: Some(source),
    };
    let stream = Closable::new(stream, token.clone(), peer);
    let is_taken = match names {
        None => servers
            .strangers
            .send(Ok(Limited::new(stream, guest)))
            .await
            .is_ok(),
        Some(names) => {
            let node_id = &names.subject.node_id;
            if desk.guard.has_max_connections(node_id) {
                return Err(io::Error::other(format!(
                    "node {node_id} has too many connections"
                )));
            }
            if !desk.guard.connected(&names, token) {
                tracing::info!(
                    node_id,
                    "refused a connection of a node that is none of the swarm"
                );
                if !desk.guard.is_of_this_swarm(&names) {
                    return Ok(());
                }
                // Keep the connection briefly, so that any call gets the reason for the refusal. It occupies an unauthenticated slot meanwhile.
                let token = token.clone();
                tokio::spawn(async move {
                    tokio::time::sleep(FAREWELL).await;
                    token.cancel();
                    drop(guest);
                });
                return match servers.take(stream, false).await {
                    true => Ok(()),
                    false => Err(io::ErrorKind::ConnectionAborted.into()),
                };
            }
            desk.door.recognize(&guest, node_id);
            servers.take(stream, names.subject.raft_id != 0).await
        }
    };
    if !is_taken {
        tracing::debug!("a connection came while the server stopped");
    }
    Ok(())
}

/// Whether the client negotiated the heartbeat protocol (ALPN).
fn is_for_pulses(stream: &Stream) -> bool {
    stream.get_ref().get_ref().1.alpn_protocol() == Some(PULSES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[skep_sim_kernel::test]
    async fn a_port_that_is_released_late_is_bound() {
        let address = skep_sim::free_address();
        let former = bind(address).await.unwrap();
        let (bound, ()) = tokio::join!(bind(address), async {
            tokio::time::sleep(BIND_PAUSE).await;
            drop(former);
        });
        bound.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_that_stays_in_use_is_an_error() {
        let address = skep_sim::free_address();
        let _other = bind(address).await.unwrap();
        let error = bind(address).await.unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse);
    }
}
