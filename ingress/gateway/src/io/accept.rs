//! Accepts connections, applies the limits, performs the TLS handshake, and then serves HTTP/1 or HTTP/2
//! requests.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;

use pingora_core::apps::{HttpServerApp, HttpServerOptions, ServerApp};
use pingora_core::protocols::http::ServerSession;
use pingora_core::protocols::http::v2::server::{H2Options, default_h2_options};
use pingora_core::server::ShutdownWatch;
use pingora_core::server::configuration::ServerConf;
use pingora_proxy::{HttpProxy, http_proxy};
use skep_common::{chain, next_connection};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;

use super::body_tracker::BodyTracker;
use super::connection::{Connection, ConnectionState, Socket};
use super::http2_limits::{CONNECTION_WINDOW_SIZE, Http2Proxy};
use super::limits::{CONNECTION_MEMORY, ConnectionPermit, MAX_CONCURRENT_STREAMS, REQUEST_MEMORY};
use super::proxy::Proxy;
use super::proxy_protocol::read_client;
use super::tls;
use super::worker_state::Gateway;

/// How many body bytes an HTTP/2 client may send ahead of the task's reads (the stream's flow-control
/// window). This allows 80 Mbit/s at a round-trip time of 100 ms.
const STREAM_WINDOW_SIZE: u32 = 1 << 20;
/// How many response bytes an HTTP/2 stream buffers while its client is not reading.
const MAX_SEND_BUFFER_SIZE: usize = 128 * 1024;
/// The maximum number of idle connections to tasks per thread. If the memory budget is small, the limit is
/// lower: one connection per MiB of the budget.
const MAX_IDLE_UPSTREAM_CONNECTIONS: u64 = 1024;

/// Serves the client connections of one thread.
#[derive(Clone)]
pub struct Server {
    gateway: Arc<Gateway>,
    proxy: Arc<HttpProxy<Proxy>>,
    http2: Arc<Http2Proxy>,
    tls: TlsAcceptor,
    /// The shutdown signal. Once it is true, each connection closes after its current request.
    closing: ShutdownWatch,
    /// Becomes true when another worker process has taken over accepting new connections.
    replaced: watch::Receiver<bool>,
}

impl Server {
    /// Creates the server for one thread. `ca_file` is the path of a PEM file with at least one CA
    /// certificate, which pingora requires; see [`super::worker`].
    pub fn new(
        gateway: Arc<Gateway>,
        tls: TlsAcceptor,
        closing: ShutdownWatch,
        replaced: watch::Receiver<bool>,
        heartbeat: mpsc::Sender<()>,
        ca_file: String,
    ) -> Server {
        let conf = ServerConf {
            ca_file: Some(ca_file),
            upstream_keepalive_pool_size: MAX_IDLE_UPSTREAM_CONNECTIONS.min(gateway.limits.budget.size >> 20)
                as usize,
            ..ServerConf::default()
        };
        let mut proxy = http_proxy(&Arc::new(conf), Proxy::new(gateway.clone(), heartbeat));
        let mut options = HttpServerOptions::default();
        options.h2_idle_timeout = Some(gateway.limits.timeouts.idle);
        proxy.server_options = Some(options);
        proxy.h2_options = Some(http2_options());
        let proxy = Arc::new(proxy);
        let stall_timeout = gateway.limits.timeouts.stall;
        Server {
            gateway,
            http2: Arc::new(Http2Proxy {
                proxy: proxy.clone(),
                stall_timeout,
            }),
            proxy,
            tls,
            closing,
            replaced,
        }
    }

    /// Accepts connections until another worker takes over. The socket stays open, because the supervisor
    /// holds it too.
    pub async fn accept(self, listener: TcpListener, is_tls: bool) {
        let mut replaced = self.replaced.clone();
        loop {
            let (stream, peer) = tokio::select! {
                biased;
                accepted = next_connection(&listener) => accepted,
                _ = replaced.wait_for(|replaced| *replaced) => return,
            };
            let server = self.clone();
            tokio::spawn(async move { server.serve(stream, peer, is_tls).await });
        }
    }

    async fn serve(&self, mut stream: TcpStream, peer: SocketAddr, is_tls: bool) {
        let source = peer.ip().to_canonical();
        let Some((peer, permit)) = self.admit(&mut stream, source).await else {
            return;
        };
        let tracker = BodyTracker::new(permit.account.clone());
        let mut state = ConnectionState::new(peer, permit, tracker.clone());
        state.is_proxied = peer != source;
        tracker
            .run(pin!(self.serve_connection(stream, state, is_tls)))
            .await;
    }

    /// Returns the client's address and its connection permit. A trusted proxy may name the client in a PROXY
    /// header.
    async fn admit(&self, stream: &mut TcpStream, peer: IpAddr) -> Option<(IpAddr, ConnectionPermit)> {
        let limits = &self.gateway.limits;
        let is_trusted = |address| {
            self.gateway
                .state
                .load()
                .table
                .settings()
                .trusted
                .contains(address)
        };
        if !is_trusted(peer) {
            return Some((peer, limits.admit(peer, false)?));
        }
        let permit = limits.admit(peer, true)?;
        let client = tokio::select! {
            client = tokio::time::timeout(limits.timeouts.head, read_client(stream)) => client.ok()?,
            () = permit.account.evicted() => return None,
        };
        match client {
            Ok(Some(client)) => Some((client, limits.admit(client, is_trusted(client))?)),
            Ok(None) => Some((peer, permit)),
            Err(error) => {
                // Other errors are routine: TCP health checks connect and close.
                if error.kind() == ErrorKind::InvalidData {
                    tracing::warn!(%peer, error = %chain(&error), "invalid PROXY protocol header");
                }
                None
            }
        }
    }

    async fn serve_connection(&self, stream: TcpStream, state: ConnectionState, is_tls: bool) {
        if let Some(mut connection) = self.open(stream, state, is_tls).await
            && connection.wait_for_request().await
        {
            if connection.is_http2() {
                // HTTP/2 needs extra memory for frame buffers and header tables.
                let _reservation = connection.account().reserve(CONNECTION_MEMORY);
                self.http2.process_new(Box::new(connection), &self.closing).await;
            } else {
                self.serve_http1(connection).await;
            }
        }
    }

    /// Performs the TLS handshake, if any. Returns `None` if it failed, or if it was only an ACME challenge.
    async fn open(&self, stream: TcpStream, mut state: ConnectionState, is_tls: bool) -> Option<Connection> {
        if !is_tls {
            return Some(Connection::new(Socket::Plain(stream), state));
        }
        let handshake = state.permit.handshake(self.tls.accept(stream));
        // Failed handshakes are too common to log. They come from scanners, and from browsers that reject the
        // certificate.
        let stream = tokio::time::timeout(self.gateway.limits.timeouts.handshake, handshake)
            .await
            .ok()?
            .ok()?;
        let session = stream.get_ref().1;
        if tls::is_acme_challenge(session.alpn_protocol()) {
            return None;
        }
        state.tls = session.protocol_version().and_then(|version| version.as_str());
        Some(Connection::new(Socket::Tls(Box::new(stream)), state))
    }

    async fn serve_http1(&self, connection: Connection) {
        let mut connection = Box::new(connection);
        loop {
            connection.account().touch();
            let reservation = connection.account().reserve(REQUEST_MEMORY);
            let mut session = ServerSession::new_http1(connection);
            // 0 keeps the connection alive without a time limit in pingora. `Connection` enforces the
            // timeouts instead.
            session.set_keepalive(Some(0));
            let Some(rest) = self.proxy.process_new_http(session, &self.closing).await else {
                return;
            };
            let (stream, _) = rest.consume();
            let Ok(same) = stream.into_any().downcast::<Connection>() else {
                return;
            };
            connection = same;
            drop(reservation);
            connection.reset();
            if !self.wait_for_next_request(&mut connection).await {
                return;
            }
        }
    }

    /// Waits for the next request. During shutdown, the timeout is shorter, and the connection closes after
    /// one more request.
    async fn wait_for_next_request(&self, connection: &mut Connection) -> bool {
        let mut closing = self.closing.clone();
        tokio::select! {
            biased;
            has_request = connection.wait_for_request() => return has_request,
            _ = closing.wait_for(|closing| *closing) => {}
        }
        connection.shorten_idle_timeout();
        connection.wait_for_request().await
    }
}

fn http2_options() -> H2Options {
    let mut options = default_h2_options();
    options
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .initial_window_size(STREAM_WINDOW_SIZE)
        .initial_connection_window_size(CONNECTION_WINDOW_SIZE)
        .max_send_buffer_size(MAX_SEND_BUFFER_SIZE)
        // Limits the streams that a client resets before the gateway has accepted them.
        // `ConnectionState::count_cancelled` limits the requests that are cancelled later.
        .max_pending_accept_reset_streams(MAX_CONCURRENT_STREAMS as usize)
        .max_local_error_reset_streams(Some(100));
    options
}
