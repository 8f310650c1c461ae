//! Accepts connections, applies the limits, performs the TLS handshake, and then serves HTTP/1 or HTTP/2 requests.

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
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::connection::{Connection, Link, Socket};
use super::http2::{WINDOW_OF_CONNECTION, Watched};
use super::limits::{CONNECTION, REQUEST, STREAMS, Ticket};
use super::proxy::Proxy;
use super::proxy_protocol::read_client;
use super::state::Gateway;
use super::tls;
use super::transit::Transit;

/// How many body bytes an HTTP/2 client may send before the task reads them. This allows 80 Mbit/s at a round-trip time of 100 ms.
const WINDOW: u32 = 1 << 20;
/// How many response bytes an HTTP/2 stream buffers while its client is not reading.
const UNSENT: usize = 128 * 1024;
/// The maximum number of idle connections to tasks per thread. It is further limited to one per MiB of the memory budget.
const IDLE_TO_TASKS: u64 = 1024;

/// Serves the client connections of one thread.
#[derive(Clone)]
pub struct Server {
    gateway: Arc<Gateway>,
    proxy: Arc<HttpProxy<Proxy>>,
    http2: Arc<Watched>,
    tls: TlsAcceptor,
    /// Once this is true, each connection closes after its current request.
    closing: ShutdownWatch,
    /// Becomes true when another worker accepts the new connections.
    replaced: watch::Receiver<bool>,
}

impl Server {
    /// `authorities` is the path of a PEM file with at least one CA certificate; see [`super::worker`].
    pub fn new(
        gateway: Arc<Gateway>,
        tls: TlsAcceptor,
        closing: ShutdownWatch,
        replaced: watch::Receiver<bool>,
        authorities: String,
    ) -> Server {
        let conf = ServerConf {
            ca_file: Some(authorities),
            upstream_keepalive_pool_size: IDLE_TO_TASKS.min(gateway.limits.room.size >> 20) as usize,
            ..ServerConf::default()
        };
        let mut proxy = http_proxy(&Arc::new(conf), Proxy::new(gateway.clone()));
        let mut options = HttpServerOptions::default();
        options.h2_idle_timeout = Some(gateway.limits.times.idle);
        proxy.server_options = Some(options);
        proxy.h2_options = Some(http2());
        let proxy = Arc::new(proxy);
        let patience = gateway.limits.times.stall;
        Server {
            gateway,
            http2: Arc::new(Watched {
                proxy: proxy.clone(),
                patience,
            }),
            proxy,
            tls,
            closing,
            replaced,
        }
    }

    /// Accepts connections until another worker takes over. The socket stays open, because the supervisor holds it too.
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
        let Some((peer, ticket)) = self.admit(&mut stream, peer.ip().to_canonical()).await else {
            return;
        };
        let transit = Transit::new(ticket.place.clone());
        let link = Link::new(peer, ticket, transit.clone());
        transit.carry(pin!(self.talk(stream, link, is_tls))).await;
    }

    /// Returns the client's address and its connection permit. A trusted proxy may name the client in a PROXY header.
    async fn admit(&self, stream: &mut TcpStream, peer: IpAddr) -> Option<(IpAddr, Ticket)> {
        let limits = &self.gateway.limits;
        let is_trusted = |address| self.gateway.state.load().trusted.contains(address);
        if !is_trusted(peer) {
            return Some((peer, limits.admit(peer, false)?));
        }
        let ticket = limits.admit(peer, true)?;
        let client = tokio::select! {
            client = tokio::time::timeout(limits.times.head, read_client(stream)) => client.ok()?,
            () = ticket.place.lost() => return None,
        };
        match client {
            Ok(Some(client)) => Some((client, limits.admit(client, is_trusted(client))?)),
            Ok(None) => Some((peer, ticket)),
            Err(error) => {
                // Other errors are routine: TCP health checks connect and close.
                if error.kind() == ErrorKind::InvalidData {
                    tracing::warn!(%peer, error = %chain(&error), "invalid PROXY protocol header");
                }
                None
            }
        }
    }

    async fn talk(&self, stream: TcpStream, link: Link, is_tls: bool) {
        if let Some(mut connection) = self.open(stream, link, is_tls).await
            && connection.is_asked().await
        {
            if connection.is_http2() {
                // HTTP/2 needs extra memory for frame buffers and header tables.
                let _load = connection.place().load(CONNECTION);
                self.http2.process_new(Box::new(connection), &self.closing).await;
            } else {
                self.serve_http1(connection).await;
            }
        }
    }

    /// Performs the TLS handshake, if any. Returns `None` if it failed, or if it was only an ACME challenge.
    async fn open(&self, stream: TcpStream, mut link: Link, is_tls: bool) -> Option<Connection> {
        if !is_tls {
            return Some(Connection::new(Socket::Plain(stream), link));
        }
        let handshake = link.ticket.handshake(self.tls.accept(stream));
        // Failed handshakes are too common to log. They come from scanners, and from browsers that reject the certificate.
        let stream = tokio::time::timeout(self.gateway.limits.times.handshake, handshake)
            .await
            .ok()?
            .ok()?;
        let session = stream.get_ref().1;
        if tls::is_proof(session.alpn_protocol()) {
            return None;
        }
        link.tls = session.protocol_version().and_then(|version| version.as_str());
        Some(Connection::new(Socket::Tls(Box::new(stream)), link))
    }

    async fn serve_http1(&self, connection: Connection) {
        let mut connection = Box::new(connection);
        loop {
            connection.place().touch();
            let load = connection.place().load(REQUEST);
            let mut session = ServerSession::new_http1(connection);
            // 0 means no time limit. `Connection` enforces the limits.
            session.set_keepalive(Some(0));
            let Some(rest) = self.proxy.process_new_http(session, &self.closing).await else {
                return;
            };
            let (stream, _) = rest.consume();
            let Ok(same) = stream.into_any().downcast::<Connection>() else {
                return;
            };
            connection = same;
            drop(load);
            connection.rest();
            if !self.is_asked_again(&mut connection).await {
                return;
            }
        }
    }

    /// Waits for the next request. During shutdown the wait is shorter, and a request that still arrives is the connection's last.
    async fn is_asked_again(&self, connection: &mut Connection) -> bool {
        let mut closing = self.closing.clone();
        tokio::select! {
            biased;
            is_asked = connection.is_asked() => return is_asked,
            _ = closing.wait_for(|closing| *closing) => {}
        }
        connection.hurry();
        connection.is_asked().await
    }
}

fn http2() -> H2Options {
    let mut options = default_h2_options();
    options
        .max_concurrent_streams(STREAMS)
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW_OF_CONNECTION)
        .max_send_buffer_size(UNSENT)
        // Limits requests that are cancelled before the gateway has seen them. `Link` counts other cancelled requests.
        .max_pending_accept_reset_streams(STREAMS as usize)
        .max_local_error_reset_streams(Some(100));
    options
}
