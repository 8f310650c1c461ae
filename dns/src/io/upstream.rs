//! Forwards queries to other name servers, with timeouts and retries. Limits the pending queries in total and
//! per container. `core/upstream_cache.rs` decides how long answers are cached.
//!
//! Each query has its own connected socket, so the kernel drops responses from other senders. A random port,
//! a random id and a random mix of upper and lower case in the name make a response hard to forge (RFC 5452;
//! draft-vixie-dnsext-dns0x20).
//!
//! If a container is configured with its own DNS servers, its queries are forwarded to those servers. Those
//! answers are not cached, because other containers may get other answers.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, ResponseCode};
use parking_lot::{Mutex, MutexGuard};
use skep_common::limiter::{FairLimiter, FairPermit, Limits};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::core::message::Request;
use crate::core::upstream_cache::Cache;
use crate::io::tcp_framing::round_trip_tcp;
use crate::io::upstream_socket::Target;
use crate::table::ContainerResolver;

/// Timeout for all attempts of one query together. It is below the 5 s after which glibc retries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout per server, for each round of attempts. A round queries every server once.
const ROUND_TIMEOUTS: [Duration; 2] = [Duration::from_millis(1000), Duration::from_millis(2000)];
/// Timeout for a query to a [`ContainerResolver`]. That server may first have to wait for one of its
/// upstreams to time out (4 s for Docker's resolver).
const CONTAINER_RESOLVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limits for pending upstream queries. When a limit is reached, a query may be evicted if it has already
/// waited longer than the first of the [`ROUND_TIMEOUTS`]. Such a query will probably never get a response.
pub const PENDING_LIMITS: Limits = Limits {
    max_total: 512,
    max_per_client: 64,
    grace: ROUND_TIMEOUTS[0],
};
const CACHE_ENTRIES: usize = 1024;

#[derive(Debug, thiserror::Error)]
pub enum UpstreamError {
    #[error("no upstream server is known")]
    NoServer,
    #[error("encode the query for upstream {server}: {source}")]
    Encode {
        server: SocketAddr,
        source: hickory_proto::ProtoError,
    },
    #[error("exchange with upstream {server} over {transport}: {source}")]
    Exchange {
        server: SocketAddr,
        transport: &'static str,
        source: io::Error,
    },
    #[error("upstream {server} sent a response over TCP that does not match the query")]
    Mismatch { server: SocketAddr },
    #[error("upstream {server} did not respond in time")]
    Timeout { server: SocketAddr },
}

#[derive(Debug)]
pub struct Upstream {
    servers: watch::Receiver<Vec<SocketAddr>>,
    /// This server's own address. It is never queried, even if it is listed as an upstream.
    local_addr: SocketAddr,
    cache: Mutex<ServerCache>,
    started: Instant,
    limiter: FairLimiter,
}

/// The cached answers, and the list of servers that they came from.
#[derive(Debug)]
struct ServerCache {
    servers: Vec<SocketAddr>,
    cache: Cache,
}

impl ServerCache {
    fn new(servers: Vec<SocketAddr>) -> Self {
        Self {
            servers,
            cache: Cache::new(CACHE_ENTRIES),
        }
    }
}

/// The outcome of an exchange over UDP.
enum UdpOutcome {
    Response(Message),
    /// The response was truncated, or did not preserve the name's case. Retry over TCP, where responses
    /// cannot be spoofed.
    RetryOverTcp,
}

impl Upstream {
    pub fn new(servers: watch::Receiver<Vec<SocketAddr>>, local_addr: SocketAddr) -> Self {
        Self {
            servers,
            local_addr,
            cache: Mutex::new(ServerCache::new(Vec::new())),
            started: Instant::now(),
            limiter: FairLimiter::new(PENDING_LIMITS),
        }
    }

    pub fn cached(&self, request: &Request) -> Option<Message> {
        self.lock_cache()
            .cache
            .get(request.query(), self.started.elapsed())
    }

    /// Locks the cache. Clears it first if the servers have changed, because other servers may know other
    /// names.
    fn lock_cache(&self) -> MutexGuard<'_, ServerCache> {
        let mut cache = self.cache.lock();
        let servers = self.servers.borrow();
        if cache.servers != *servers {
            *cache = ServerCache::new(servers.clone());
        }
        drop(servers);
        cache
    }

    /// Takes a permit for a pending query. This may evict another pending query.
    pub fn admit(&self, client: IpAddr) -> FairPermit {
        self.limiter.acquire(client)
    }

    /// Queries the servers in order, for up to two rounds, and caches the answer briefly.
    ///
    /// # Errors
    /// Returns the last server's error if none answered within [`QUERY_TIMEOUT`]. A REFUSED or SERVFAIL
    /// response is returned only if no other server gives a better one.
    pub async fn resolve(&self, request: &Request) -> Result<Message, UpstreamError> {
        let end = Instant::now() + QUERY_TIMEOUT;
        let mut last = Err(UpstreamError::NoServer);
        let servers = self.lock_cache().servers.clone();
        for server_timeout in ROUND_TIMEOUTS {
            for &server in servers.iter().filter(|server| **server != self.local_addr) {
                let until = end.min(Instant::now() + server_timeout);
                let response = timeout_at(until, exchange(Target::Host(server), request)).await;
                match response.unwrap_or(Err(UpstreamError::Timeout { server })) {
                    Ok(message) if is_final(&message) => {
                        self.store(&servers, request, &message);
                        return Ok(message);
                    }
                    Ok(message) => last = Ok(message),
                    Err(error) if last.is_err() => last = Err(error),
                    Err(_) => {}
                }
                if Instant::now() >= end {
                    return last;
                }
            }
            // Another round helps against packet loss, but not against a server that responded with an error.
            if last.is_ok() {
                break;
            }
        }
        last
    }

    /// Caches an answer, unless the list of servers has changed meanwhile.
    fn store(&self, servers: &[SocketAddr], request: &Request, message: &Message) {
        let mut cache = self.lock_cache();
        if cache.servers == servers {
            cache.cache.put(request.query(), message, self.started.elapsed());
        }
    }
}

/// Queries a name server from inside a container's network namespace. That server has its own upstreams, and
/// retries them itself.
///
/// # Errors
/// Fails if the server does not respond within [`CONTAINER_RESOLVER_TIMEOUT`].
pub async fn query_container_resolver(
    server: &ContainerResolver,
    request: &Request,
) -> Result<Message, UpstreamError> {
    let response = exchange(Target::Container(server), request);
    let result = timeout(CONTAINER_RESOLVER_TIMEOUT, response).await;
    let server = server.address;
    result.unwrap_or(Err(UpstreamError::Timeout { server }))
}

fn is_final(message: &Message) -> bool {
    matches!(
        message.metadata.response_code,
        ResponseCode::NoError | ResponseCode::NXDomain
    )
}

async fn exchange(target: Target<'_>, request: &Request) -> Result<Message, UpstreamError> {
    let server = target.address();
    let mut name = request.query().name().clone();
    // Do not randomize the name's case for a query inside a container. A response cannot be spoofed there,
    // and Docker's resolver has been known to match names case-sensitively.
    if matches!(target, Target::Host(_)) {
        name.randomize_label_case();
    }
    let query = request.for_upstream(rand::random(), name);
    let bytes = query
        .to_vec()
        .map_err(|source| UpstreamError::Encode { server, source })?;
    match exchange_udp(target, &query, &bytes).await {
        Ok(UdpOutcome::Response(message)) => Ok(message),
        Ok(UdpOutcome::RetryOverTcp) => exchange_tcp(target, &query, &bytes).await,
        Err(source) => Err(UpstreamError::Exchange {
            server,
            transport: "UDP",
            source,
        }),
    }
}

async fn exchange_udp(target: Target<'_>, query: &Message, bytes: &[u8]) -> io::Result<UdpOutcome> {
    let socket = target.udp().await?;
    socket.send(bytes).await?;
    let mut buffer = vec![0; usize::from(u16::MAX)];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let Ok(message) = Message::from_vec(&buffer[..length]) else {
            continue;
        };
        if !is_response_to(query, &message) {
            continue;
        }
        let same_case = message.queries[0].name().eq_case(query.queries[0].name());
        if message.metadata.truncation || !same_case {
            return Ok(UdpOutcome::RetryOverTcp);
        }
        return Ok(UdpOutcome::Response(message));
    }
}

async fn exchange_tcp(target: Target<'_>, query: &Message, bytes: &[u8]) -> Result<Message, UpstreamError> {
    let server = target.address();
    let round_trip = async { round_trip_tcp(target.tcp().await?, bytes).await };
    let response = round_trip.await.map_err(|source| UpstreamError::Exchange {
        server,
        transport: "TCP",
        source,
    })?;
    match Message::from_vec(&response) {
        Ok(message) if is_response_to(query, &message) => Ok(message),
        _ => Err(UpstreamError::Mismatch { server }),
    }
}

/// Whether `message` is the response to this query. Names are compared case-insensitively.
fn is_response_to(query: &Message, message: &Message) -> bool {
    message.metadata.message_type == MessageType::Response
        && message.metadata.id == query.metadata.id
        && message.queries == query.queries
}
