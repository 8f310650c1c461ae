//! Serves the managers' port. Sets the timeouts for TLS handshakes, responses, idle connections and
//! unauthenticated connections. Also limits the size of a joining node's messages.
//! `rpc/core/unauthenticated.rs` limits the number of unauthenticated connections.
//!
//! A caller with a node certificate can use all services, within the limits of `node_limits.rs`. Others can
//! use only the certificate authority, with size and time limits.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use skep_common::{chain, next_connection};
use skep_model::{CertClaims, MAX_MESSAGE_SIZE};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::Server;

use super::admission::{ConnectionSlot, MAX_UNAUTHENTICATED_BYTES};
use super::authorization::{authorization_layer, unauthenticated};
use super::node_limits::{CALL_WINDOW, CONNECTION_WINDOW};
use super::{ServerState, relay};
use crate::ca::Identity;
use crate::rpc::byte_stream::ByteStream;
use crate::rpc::channel::{SESSION_TIMEOUT, set_user_timeout};
use crate::rpc::connection_gate::{Closable, Peer};
use crate::rpc::tls::{self, HEARTBEAT_ALPN, RELAY_ALPN, RELAYED_ALPN};
use crate::rpc::wire::ca_server::CaServer;
use crate::rpc::wire::control_server::ControlServer;
use crate::rpc::wire::dispatcher_server::DispatcherServer;
use crate::rpc::wire::logs_server::LogsServer;
use crate::rpc::wire::membership_server::MembershipServer;
use crate::rpc::wire::raft_server::RaftServer;
use crate::rpc::wire::reverse_tunnel_server::ReverseTunnelServer;

/// The timeout for a TLS handshake equals the node's own. With a shorter one, a busy leader would abort
/// handshakes that the nodes then repeat.
const HANDSHAKE_TIMEOUT: Duration = SESSION_TIMEOUT;
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a caller's host may take to acknowledge a keepalive ping.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a removed node's connection stays open, so that the node can learn why it is refused.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// Max lifetime of an unauthenticated connection. A join may wait this long for the leader.
const UNAUTHENTICATED_MAX_AGE: Duration = Duration::from_secs(30);
/// Max message size on an unauthenticated connection, in bytes.
const UNAUTHENTICATED_MAX_MESSAGE: usize = 32 << 10;
/// Max concurrent calls on an unauthenticated connection. A joining node needs only one.
const UNAUTHENTICATED_MAX_STREAMS: u32 = 2;
const UNAUTHENTICATED_MAX_HEADER_BYTES: u32 = 8 << 10;
/// The max number of reset HTTP/2 streams that may await cleanup on an unauthenticated connection.
const UNAUTHENTICATED_MAX_RESETS: usize = 4;
/// Minimum interval between refreshes of the list of node addresses.
const ADDRESS_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Capacity of each queue of accepted connections that wait for a server.
const ACCEPT_QUEUE_SIZE: usize = 16;
/// All nodes connect at once after an election, and a node whose SYN is dropped takes the leader for
/// unreachable. The backlog is not larger, because thousands of concurrent handshakes stall a slow leader.
const BACKLOG: u32 = 1024;
/// How many times [`bind`] retries a port that is in use, and the delay before each retry.
const BIND_RETRIES: u32 = 30;
const BIND_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug, thiserror::Error)]
#[error("listen on {address}")]
pub struct ServerError {
    address: SocketAddr,
    source: io::Error,
}

/// Binds the port. Nothing is served before [`serve`].
///
/// Waits briefly for a port that is in use. The socket of a manager that has just stopped may still be open:
/// while the agent starts a program such as `nft`, the child process holds a copy of every socket until its
/// execve(2).
pub async fn bind(address: SocketAddr) -> Result<TcpListener, ServerError> {
    let mut retries = 0..BIND_RETRIES;
    loop {
        match skep_common::listen(address, BACKLOG) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && retries.next().is_some() => {
                tokio::time::sleep(BIND_RETRY_DELAY).await;
            }
            bound => return bound.map_err(|source| ServerError { address, source }),
        }
    }
}

pub type Stream = Closable<TlsStream<TcpStream>>;
type UnauthenticatedStream = Closable<TlsStream<TcpStream>, ConnectionSlot>;

/// The queues that pass each connection to a gRPC server after the TLS handshake. Nodes, heartbeats and
/// unauthenticated callers have separate servers.
#[derive(Clone)]
struct Servers {
    nodes: mpsc::Sender<io::Result<Closable<ByteStream>>>,
    heartbeats: mpsc::Sender<Stream>,
    unauthenticated: mpsc::Sender<io::Result<UnauthenticatedStream>>,
}

/// A connection after its TLS handshake, by the protocol that the caller has chosen (ALPN).
enum Transport {
    Calls(ByteStream),
    Heartbeats(Box<TlsStream<TcpStream>>),
    /// The caller asks for a relay to the leader.
    Relay(ByteStream),
}

/// A caller with a node certificate.
struct Caller {
    claims: Arc<CertClaims>,
    source: IpAddr,
    token: CancellationToken,
}

impl Servers {
    /// Passes an authenticated connection to the right server. Returns false if that server has stopped.
    async fn dispatch(
        &self,
        server_state: &Arc<ServerState>,
        transport: Transport,
        caller: Caller,
        is_manager: bool,
    ) -> bool {
        let Caller {
            claims,
            source,
            token,
        } = caller;
        let peer = Peer {
            claims: Some(claims.clone()),
            source: Some(source),
        };
        match transport {
            Transport::Calls(stream) => self
                .nodes
                .send(Ok(Closable::new(stream, token, peer)))
                .await
                .is_ok(),
            Transport::Heartbeats(stream) => {
                let stream = Closable::new(*stream, token, peer);
                // Only managers may use the Raft thread.
                if !is_manager {
                    tracing::debug!("closed a heartbeat connection from a non-manager");
                    return true;
                }
                self.heartbeats.send(stream).await.is_ok()
            }
            Transport::Relay(stream) => {
                let stream = Closable::new(stream, token, peer);
                let server_state = server_state.clone();
                tokio::spawn(async move {
                    if let Err(error) = relay::run(&server_state, stream, &claims, source).await {
                        tracing::debug!(%source, error = %chain(&error), "a relay ended");
                    }
                });
                true
            }
        }
    }
}

/// Serves until `stop` is cancelled. Heartbeat connections are accepted here, but served by
/// [`super::serve_heartbeats`].
pub async fn serve(
    listener: TcpListener,
    server_state: Arc<ServerState>,
    identity: watch::Receiver<Identity>,
    heartbeats: mpsc::Sender<Stream>,
    stop: CancellationToken,
) {
    let (nodes, from_nodes) = mpsc::channel(ACCEPT_QUEUE_SIZE);
    let (unauthenticated, from_unauthenticated) = mpsc::channel(ACCEPT_QUEUE_SIZE);
    let servers = Servers {
        nodes,
        heartbeats,
        unauthenticated,
    };
    let accepting = accept(listener, server_state.clone(), identity, servers);
    let result = tokio::select! {
        () = stop.cancelled() => Ok(()),
        () = accepting => Ok(()),
        result = serve_nodes(server_state.clone(), from_nodes) => result,
        result = serve_unauthenticated(server_state, from_unauthenticated) => result,
    };
    if let Err(error) = result {
        tracing::error!(error = %chain(&error), "node RPC ended");
    }
}

async fn serve_nodes(
    server_state: Arc<ServerState>,
    incoming: mpsc::Receiver<io::Result<Closable<ByteStream>>>,
) -> Result<(), tonic::transport::Error> {
    // This is a macro because the generated servers all have these methods, but share no trait.
    macro_rules! service {
        ($server:ident) => {
            $server::from_arc(server_state.clone())
                .max_decoding_message_size(MAX_MESSAGE_SIZE)
                .max_encoding_message_size(MAX_MESSAGE_SIZE)
        };
    }
    Server::builder()
        .initial_stream_window_size(CALL_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(SESSION_TIMEOUT))
        .layer(authorization_layer(server_state.authorizer.clone()))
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

async fn serve_unauthenticated(
    server_state: Arc<ServerState>,
    incoming: mpsc::Receiver<io::Result<UnauthenticatedStream>>,
) -> Result<(), tonic::transport::Error> {
    let guard = authorization_layer(server_state.authorizer.clone());
    let authority = CaServer::from_arc(server_state).max_decoding_message_size(UNAUTHENTICATED_MAX_MESSAGE);
    let refuse = || async { unauthenticated().into_http::<Body>() };
    let only_authority = Routes::new(authority).into_axum_router().fallback(refuse);
    Server::builder()
        .initial_stream_window_size(UNAUTHENTICATED_MAX_MESSAGE as u32)
        .initial_connection_window_size(MAX_UNAUTHENTICATED_BYTES as u32)
        .max_concurrent_streams(UNAUTHENTICATED_MAX_STREAMS)
        .http2_max_header_list_size(UNAUTHENTICATED_MAX_HEADER_BYTES)
        .http2_max_pending_accept_reset_streams(Some(UNAUTHENTICATED_MAX_RESETS))
        .http2_max_local_error_reset_streams(Some(UNAUTHENTICATED_MAX_RESETS))
        .max_connection_age(UNAUTHENTICATED_MAX_AGE)
        .max_connection_age_grace(Duration::ZERO)
        .layer(guard)
        .add_routes(Routes::from(only_authority))
        .serve_with_incoming(ReceiverStream::new(incoming))
        .await
}

/// Accepts connections. Each handshake runs in its own task, so none blocks this loop.
/// [`super::admission::AdmissionControl`] limits the number of concurrent handshakes.
async fn accept(
    listener: TcpListener,
    server_state: Arc<ServerState>,
    mut identity: watch::Receiver<Identity>,
    servers: Servers,
) {
    let mut state = server_state.group.state();
    state.mark_changed();
    let mut refreshed_at: Option<Instant> = None;
    let mut acceptor = None;
    loop {
        let (stream, address) = next_connection(&listener).await;
        if refreshed_at.is_none_or(|at| at.elapsed() >= ADDRESS_REFRESH_INTERVAL)
            && state.has_changed().unwrap_or(false)
        {
            refreshed_at = Some(Instant::now());
            let state = state.borrow_and_update().clone();
            server_state.admission.update_nodes(&state);
        }
        if acceptor.is_none() || identity.has_changed().unwrap_or(false) {
            acceptor = acceptor_for(&identity.borrow_and_update()).or(acceptor);
        }
        let Some(acceptor) = acceptor.clone() else {
            continue;
        };
        let token = server_state.gate.token();
        let slot = server_state.admission.register(address.ip(), &token);
        let server_state = server_state.clone();
        let servers = servers.clone();
        tokio::spawn(async move {
            let handshaking = handshake(stream, acceptor, &server_state, slot, &token, servers);
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, token.run_until_cancelled(handshaking)).await {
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
    match tls::server_config(identity) {
        Ok(config) => Some(TlsAcceptor::from(Arc::new(config))),
        Err(error) => {
            tracing::error!(error = %chain(&error), "the node's certificate cannot be used");
            None
        }
    }
}

/// Performs the TLS handshake, then passes the connection to a server according to its certificate.
async fn handshake(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    server_state: &Arc<ServerState>,
    slot: ConnectionSlot,
    token: &CancellationToken,
    servers: Servers,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    set_user_timeout(&stream, KEEPALIVE_TIMEOUT)?;
    let mut source = stream.peer_addr()?.ip().to_canonical();
    let mut stream = acceptor.accept(stream).await?;
    let Some(mut claims) = tls::peer_claims(stream.get_ref().1.peer_certificates()) else {
        let stream = Closable::new(stream, token.clone(), slot).with_read_limit(MAX_UNAUTHENTICATED_BYTES);
        let sent = servers.unauthenticated.send(Ok(stream)).await;
        return sent.map_err(|_| server_stopped());
    };
    let transport = match stream.get_ref().1.alpn_protocol() {
        Some(HEARTBEAT_ALPN) => Transport::Heartbeats(Box::new(stream)),
        Some(RELAY_ALPN) => Transport::Relay(Box::new(stream)),
        // From here on, the node counts as the caller. Its connections must not use up the manager's limits.
        Some(RELAYED_ALPN) => {
            source = relay::read_source(server_state, &mut stream, &claims).await?;
            server_state
                .admission
                .mark_authenticated(&slot, &claims.subject.node_id);
            let stream = acceptor.accept(stream).await?;
            claims = tls::peer_claims(stream.get_ref().1.peer_certificates())
                .ok_or_else(|| io::Error::other("a relayed caller has no node certificate"))?;
            Transport::Calls(Box::new(stream))
        }
        _ => Transport::Calls(Box::new(stream)),
    };
    let caller = Caller {
        claims: Arc::new(claims),
        source,
        token: token.clone(),
    };
    admit(server_state, transport, caller, slot, &servers).await
}

/// Passes on the connection of a node, unless the node has too many or belongs to another swarm.
async fn admit(
    server_state: &Arc<ServerState>,
    transport: Transport,
    caller: Caller,
    slot: ConnectionSlot,
    servers: &Servers,
) -> io::Result<()> {
    let authorizer = &server_state.authorizer;
    let node_id = &caller.claims.subject.node_id;
    if authorizer.has_max_connections(node_id) {
        return Err(io::Error::other(format!(
            "node {node_id} has too many connections"
        )));
    }
    let has_access = authorizer.track_connection(&caller.claims, &caller.token);
    if has_access {
        server_state.admission.mark_authenticated(&slot, node_id);
    } else {
        tracing::info!(
            node_id = node_id.as_str(),
            "refused a connection of a node that is not in the swarm"
        );
        if !authorizer.belongs_to_swarm(&caller.claims) {
            return Ok(());
        }
        // Keep the connection open briefly, so that the caller can learn why it is refused. Meanwhile, the
        // connection counts as an unauthenticated connection.
        let token = caller.token.clone();
        tokio::spawn(async move {
            tokio::time::sleep(LINGER_TIMEOUT).await;
            token.cancel();
            drop(slot);
        });
    }
    let is_manager = has_access && caller.claims.subject.raft_id != 0;
    let is_dispatched = servers
        .dispatch(server_state, transport, caller, is_manager)
        .await;
    is_dispatched.then_some(()).ok_or_else(server_stopped)
}

fn server_stopped() -> io::Error {
    io::Error::other("the server has stopped")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[skep_sim_kernel::test]
    async fn bind_retries_until_port_is_released() {
        let address = skep_sim::free_address();
        let former = bind(address).await.unwrap();
        let (bound, ()) = tokio::join!(bind(address), async {
            tokio::time::sleep(BIND_RETRY_DELAY).await;
            drop(former);
        });
        bound.unwrap();
    }

    #[tokio::test]
    async fn connections_wait_in_the_backlog_of_a_busy_manager() {
        let listener = bind((std::net::Ipv4Addr::LOCALHOST, 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        // A closed connection stays in the backlog. The standard library's backlog holds 128.
        for _ in 0..500 {
            std::net::TcpStream::connect_timeout(&address, SESSION_TIMEOUT).unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_port_that_stays_in_use_is_an_error() {
        let address = skep_sim::free_address();
        let _other = bind(address).await.unwrap();
        let error = bind(address).await.unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse);
    }
}
