//! Forwards queries to other name servers, with timeouts and retries. Limits the pending queries of the node.
//!
//! A query goes upstream unchanged, over the transport on which it arrived, and the response comes back
//! unchanged. The client therefore negotiates sizes, DNSSEC and cookies with the upstream server itself.
//! Responses are not cached, so one container's queries cannot affect the answers that another one gets.
//!
//! Each query has its own connected socket, so the kernel drops responses from other senders. A random port
//! and a random id make a response hard to forge (RFC 5452).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{MsgFlags, recv};
use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::core::bypass::{Bypass, is_node_only};
use crate::core::message::Transport;
use crate::core::relay::{RawQuery, is_bare_no_data, is_server_failure};
use crate::core::route::Route;
use crate::io::tcp_framing::round_trip_tcp;
use crate::io::upstream_socket::Target;
use crate::table::{Client, ContainerResolver};

#[cfg(test)]
mod tests;

/// How long a server may take before the next one is queried. Same as in Docker. A shorter time would let a
/// public server's NXDOMAIN overtake the answer of a slow private server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the last server may take. By then, glibc and musl have given up.
const LAST_SERVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a datagram is first sent again. It doubles with each repetition.
const RESEND_DELAY: Duration = Duration::from_secs(1);
/// Limits for pending upstream queries, each of which holds a socket. One container may use all permits. When
/// none is left, the container with the most pending queries loses one.
pub const PENDING_LIMITS: Limits = Limits {
    max_total: 8192,
    max_per_client: usize::MAX,
    grace: RESEND_DELAY,
};

#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("no upstream server is known")]
    NoServer,
    #[error("exchange with upstream {server}: {source}")]
    Exchange { server: SocketAddr, source: io::Error },
    #[error("upstream {server} did not respond in time")]
    Timeout { server: SocketAddr },
}

#[derive(Debug)]
pub struct Upstream {
    servers: watch::Receiver<Vec<SocketAddr>>,
    /// This server's own address. It is never queried, even if it is listed as an upstream.
    local_addr: SocketAddr,
    limiter: FairLimiter,
}

impl Upstream {
    pub fn new(servers: watch::Receiver<Vec<SocketAddr>>, local_addr: SocketAddr) -> Self {
        Self {
            servers,
            local_addr,
            limiter: FairLimiter::new(PENDING_LIMITS),
        }
    }

    /// Takes a permit for a pending query. This may evict another pending query.
    pub fn admit(&self, client: IpAddr) -> FairPermit {
        self.limiter.acquire(client)
    }

    /// Returns the servers of a route, in order.
    pub fn targets(&self, route: Route<'_>) -> Vec<Target> {
        let node_servers = self.servers.borrow();
        let servers = match route {
            Route::NodeServers => node_servers.as_slice(),
            Route::ServiceServers(servers) => servers,
            Route::Container(resolver) => return vec![Target::Container(resolver.clone())],
        };
        let others = servers.iter().filter(|server| **server != self.local_addr);
        others.copied().map(Target::Host).collect()
    }

    /// Returns the client's [`Fallback`], if its route needs one. Each server is queried from the namespace
    /// that Docker's resolver would use, so the container's VPN and egress rules still apply.
    pub fn fallback(&self, client: &Client, route: Route<'_>) -> Option<Fallback> {
        let Route::Container(resolver) = route else {
            return None;
        };
        let bypass = client.bypass.clone()?;
        let inside = |address: SocketAddr| {
            let namespace = resolver.namespace.clone();
            Target::Container(ContainerResolver { namespace, address })
        };
        let own = bypass.name_servers.as_slice();
        let node_servers = self.servers.borrow();
        let servers = if own.is_empty() {
            node_servers.as_slice()
        } else {
            own
        };
        let target = |server: SocketAddr| {
            if server == self.local_addr || server == resolver.address {
                None
            } else if own.is_empty() && is_node_only(server) {
                (!client.internal_only).then_some(Target::Host(server))
            } else {
                Some(inside(server))
            }
        };
        let targets = servers.iter().copied().filter_map(target).collect();
        Some(Fallback { bypass, targets })
    }
}

/// The servers behind Docker's resolver. See [`Bypass`].
#[derive(Debug)]
pub struct Fallback {
    bypass: Arc<Bypass>,
    targets: Vec<Target>,
}

impl Fallback {
    /// Like [`forward`] to `docker`, but skips Docker's names on isolated networks. `reverse` is the address
    /// of a reverse lookup.
    ///
    /// # Errors
    /// Returns the last server's error if none responded.
    pub async fn forward(
        &self,
        docker: &[Target],
        query: &RawQuery,
        reverse: Option<IpAddr>,
        transport: Transport,
    ) -> Result<Vec<u8>, UpstreamError> {
        if reverse.is_none_or(|address| !self.bypass.covers(address)) {
            let response = forward(docker, query, transport).await?;
            // Docker's resolver responds like this to MX and AAAA queries for a container's name. Only the
            // name's IPv4 address shows which network the container is on.
            let is_covered = if is_bare_no_data(&response) {
                let probe = forward(docker, &query.for_ipv4(), transport).await;
                probe.is_ok_and(|probe| self.bypass.covers_response(&probe))
            } else {
                self.bypass.covers_response(&response)
            };
            if !is_covered {
                return Ok(response);
            }
        }
        forward(&self.targets, query, transport).await
    }
}

/// Queries the servers in order, and returns the response with the id of `query`. A SERVFAIL or REFUSED is
/// returned only if no other server gives a better response.
///
/// # Errors
/// Returns the last server's error if none responded.
pub async fn forward(
    targets: &[Target],
    query: &RawQuery,
    transport: Transport,
) -> Result<Vec<u8>, UpstreamError> {
    let mut exchanges = Vec::with_capacity(targets.len());
    for target in targets {
        exchanges.push((target.address(), exchange(target, query, transport)));
    }
    best_response(exchanges).await
}

/// Runs one exchange after the other, until a server gives a final response.
async fn best_response<F>(exchanges: Vec<(SocketAddr, F)>) -> Result<Vec<u8>, UpstreamError>
where
    F: Future<Output = io::Result<Vec<u8>>>,
{
    let mut best = Err(UpstreamError::NoServer);
    let mut remaining = exchanges.len();
    for (server, exchange) in exchanges {
        remaining -= 1;
        let limit = if remaining == 0 && best.is_err() {
            LAST_SERVER_TIMEOUT
        } else {
            SERVER_TIMEOUT
        };
        best = match timeout(limit, exchange).await {
            Ok(Ok(response)) if is_server_failure(&response) => Ok(response),
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(source)) => best.or(Err(UpstreamError::Exchange { server, source })),
            Err(_) => best.or(Err(UpstreamError::Timeout { server })),
        };
    }
    best
}

async fn exchange(target: &Target, query: &RawQuery, transport: Transport) -> io::Result<Vec<u8>> {
    let sent = query.with_id(rand::random());
    let mut response = match transport {
        Transport::Udp => exchange_udp(target, &sent).await?,
        Transport::Tcp => exchange_tcp(target, &sent).await?,
    };
    query.restore_id(&mut response);
    Ok(response)
}

async fn exchange_udp(target: &Target, query: &RawQuery) -> io::Result<Vec<u8>> {
    let socket = target.udp().await?;
    socket.send(query.bytes()).await?;
    // Docker's resolver would forward each repetition as a new query.
    let should_resend = matches!(target, Target::Host(_));
    tokio::select! {
        response = receive_response(&socket, query) => response,
        Err(error) = resend(|| socket.send(query.bytes())), if should_resend => Err(error),
    }
}

/// Calls `send` at growing intervals, until it fails.
async fn resend<F>(send: impl Fn() -> F) -> io::Result<!>
where
    F: Future<Output = io::Result<usize>>,
{
    let mut delay = RESEND_DELAY;
    loop {
        sleep(delay).await;
        send().await?;
        delay *= 2;
    }
}

/// Waits for the response to `query`, and ignores other datagrams. Accepts any size, because some servers
/// exceed the size that the query allows.
async fn receive_response(socket: &UdpSocket, query: &RawQuery) -> io::Result<Vec<u8>> {
    loop {
        // The buffer exists only during the call, so that a pending query needs little memory.
        let receive = || {
            let mut buffer = [0; u16::MAX as usize];
            let length = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
            Ok(buffer[..length].to_vec())
        };
        let interest = Interest::READABLE | Interest::ERROR;
        let datagram = socket.async_io(interest, receive).await?;
        if query.is_answered_by(&datagram) {
            return Ok(datagram);
        }
    }
}

async fn exchange_tcp(target: &Target, query: &RawQuery) -> io::Result<Vec<u8>> {
    let response = round_trip_tcp(target.tcp().await?, query.bytes()).await?;
    if !query.is_answered_by(&response) {
        let reason = "the response over TCP does not match the query";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(response)
}
