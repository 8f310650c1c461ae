//! The sockets for clients outside of the swarm: UDP and TCP on port 53, and TLS on port 853 (RFC 7858).
//! Limits the number of connections, and reports ports that are in use. `zone_catalog.rs` builds the
//! responses, and `core/external_quota.rs` limits their rate.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_server::zone_handler::Catalog;
use parking_lot::Mutex;
use rustls::ServerConfig;
use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use skep_common::{accept, chain};
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::watch;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use super::socket_buffers::enlarge_send_buffer;
use super::tcp_framing::{IDLE_TIMEOUT, read_query, write_reply};
use super::udp::{BATCH_SIZE, ERROR_RETRY_DELAY, send};
use crate::core::external_quota::{Quota, Verdict};
use crate::core::message::{MAX_QUERY_SIZE, Transport, is_format_error, truncated_reply};
use crate::zone_catalog;

#[cfg(test)]
mod tests;

const PORT: u16 = 53;
const TLS_PORT: u16 = 853;
/// The connection limits, which all addresses and both ports share.
const CONNECTION_LIMITS: Limits = Limits {
    max_total: 512,
    max_per_client: 32,
    grace: Duration::ZERO,
};
const BACKLOG: i32 = 1024;
/// The number of queries that a TLS handshake takes from the client's quota.
const HANDSHAKE_COST: u64 = 5;
/// How long a throttled connection waits before it checks its client's quota again.
const THROTTLE_DELAY: Duration = Duration::from_millis(100);
/// The lowest port that a client normally sends from. Lower ports belong to servers.
const FIRST_CLIENT_PORT: u16 = 1024;

/// A port could not be bound on an address.
#[derive(Debug, thiserror::Error)]
#[error("bind port {port}/{transport} of {address}: {source}")]
pub struct BindError {
    pub address: IpAddr,
    pub port: u16,
    /// The transport protocol: `tcp` or `udp`.
    pub transport: &'static str,
    pub source: io::Error,
}

/// The DNS sockets that are bound to one local address.
pub struct Sockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
    tls: std::net::TcpListener,
}

impl Sockets {
    /// Binds all ports on `address`. The address need not be on this node yet, because a floating IP may
    /// arrive at any time.
    ///
    /// # Errors
    /// Another process has one of the ports.
    pub fn bind(address: IpAddr) -> Result<Sockets, BindError> {
        let bind = |port, kind| {
            let transport = if kind == Type::DGRAM { "udp" } else { "tcp" };
            let busy = |source| BindError {
                address,
                port,
                transport,
                source,
            };
            bind(SocketAddr::new(address, port), kind).map_err(busy)
        };
        Ok(Sockets {
            udp: bind(PORT, Type::DGRAM)?.into(),
            tcp: bind(PORT, Type::STREAM)?.into(),
            tls: bind(TLS_PORT, Type::STREAM)?.into(),
        })
    }

    /// Serves on these sockets until the returned tasks are dropped. Call this within a tokio runtime.
    pub fn serve(self, responder: &Arc<Responder>, tls: Arc<ServerConfig>) -> io::Result<JoinSet<!>> {
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_udp(UdpSocket::from_std(self.udp)?, Arc::clone(responder)));
        for (listener, tls) in [(self.tcp, None), (self.tls, Some(TlsAcceptor::from(tls)))] {
            tasks.spawn(serve_tcp(
                TcpListener::from_std(listener)?,
                tls,
                Arc::clone(responder),
            ));
        }
        Ok(tasks)
    }
}

fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    socket.set_nonblocking(true)?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => {
            socket.set_only_v6(true)?;
            socket.set_freebind_v6(true)?;
        }
    }
    if kind == Type::STREAM {
        // SO_REUSEADDR lets a restart bind despite connections in TIME_WAIT. It is not set for UDP, where
        // `bind` could then succeed although another process has the port.
        socket.set_reuse_address(true)?;
    } else {
        enlarge_send_buffer(&socket)?;
    }
    socket.bind(&address.into())?;
    if kind == Type::STREAM {
        socket.listen(BACKLOG)?;
    }
    Ok(socket)
}

async fn serve_udp(socket: UdpSocket, responder: Arc<Responder>) -> ! {
    let mut buffer = vec![0; MAX_QUERY_SIZE];
    loop {
        if let Err(error) = handle_batch(&socket, &responder, &mut buffer).await {
            warn!(error = %chain(&error), "receive a DNS query from outside");
            sleep(ERROR_RETRY_DELAY).await;
        }
        // Yield, so that a UDP flood does not starve the TCP connections.
        yield_now().await;
    }
}

async fn handle_batch(socket: &UdpSocket, responder: &Responder, buffer: &mut [u8]) -> io::Result<()> {
    socket.readable().await?;
    for _ in 0..BATCH_SIZE {
        let (length, client) = match socket.try_recv_from(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            received => received?,
        };
        if let Some(reply) = responder.reply_udp(client, &buffer[..length]).await {
            send(socket, client, &reply);
        }
    }
    Ok(())
}

async fn serve_tcp(listener: TcpListener, tls: Option<TlsAcceptor>, responder: Arc<Responder>) -> ! {
    let handle_connection = |stream, client| {
        let permit = responder.limiter.acquire(client);
        let tls = tls.clone();
        let responder = Arc::clone(&responder);
        async move {
            let connection = Connection {
                responder: &responder,
                client,
                permit: &permit,
            };
            if let Some(Err(error)) = permit.run_until_evicted(connection.run(stream, tls)).await {
                debug!(%client, error = %chain(&error), "a DNS connection from outside ended");
            }
        }
    };
    accept(&listener, &mut JoinSet::new(), handle_connection).await
}

struct Connection<'a> {
    responder: &'a Responder,
    client: IpAddr,
    permit: &'a FairPermit,
}

impl Connection<'_> {
    async fn run(&self, stream: TcpStream, tls: Option<TlsAcceptor>) -> io::Result<()> {
        let Some(tls) = tls else {
            return self.serve_queries(stream).await;
        };
        let handshake = async {
            self.wait_for_quota(HANDSHAKE_COST).await;
            tls.accept(stream).await
        };
        self.serve_queries(timeout(IDLE_TIMEOUT, handshake).await??).await
    }

    async fn serve_queries(&self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        loop {
            let query = read_query(&mut stream).await?;
            self.wait_for_quota(1).await;
            let reply = self.responder.reply(self.client, &query, Transport::Tcp).await;
            let reply = reply.ok_or(ErrorKind::InvalidData)?;
            self.permit.renew();
            write_reply(&mut stream, &reply).await?;
            // Yield, so that a client that pipelines many queries does not starve the others.
            yield_now().await;
        }
    }

    /// Delays a client that is above its quota. Refusing would be worse, because a resolver passes a refusal
    /// on to its own clients.
    async fn wait_for_quota(&self, cost: u64) {
        while !self.responder.spend(self.client, cost) {
            sleep(THROTTLE_DELAY).await;
        }
    }
}

/// The state that all sockets share.
pub struct Responder {
    catalog: watch::Receiver<Arc<Catalog>>,
    quota: Mutex<Quota>,
    limiter: FairLimiter,
    started: Instant,
}

impl Responder {
    pub fn new(catalog: watch::Receiver<Arc<Catalog>>) -> Responder {
        Responder {
            catalog,
            quota: Mutex::default(),
            limiter: FairLimiter::new(CONNECTION_LIMITS),
            started: Instant::now(),
        }
    }

    fn spend(&self, client: IpAddr, cost: u64) -> bool {
        self.quota
            .lock()
            .spend(client.into(), cost, self.started.elapsed())
    }

    async fn reply_udp(&self, client: SocketAddr, query: &[u8]) -> Option<Vec<u8>> {
        let verdict = self
            .quota
            .lock()
            .check_udp(client.ip().into(), self.started.elapsed());
        let reply = match verdict {
            Verdict::Respond => self.reply(client.ip(), query, Transport::Udp).await?,
            Verdict::Truncate => truncated_reply(query)?,
            Verdict::Ignore => return None,
        };
        // Send no FORMERR to a port that belongs to a server. Otherwise one forged datagram could make this
        // server and a server of another protocol send each other errors forever.
        let may_loop = client.port() < FIRST_CLIENT_PORT && is_format_error(&reply);
        (!may_loop).then_some(reply)
    }

    async fn reply(&self, client: IpAddr, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let catalog = self.catalog.borrow().clone();
        zone_catalog::respond(&catalog, client, query, transport).await
    }
}
