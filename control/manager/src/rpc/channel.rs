//! Connects to managers. Sets the connect timeout, and how soon a dead connection is noticed. Returns the
//! errors "did not respond in time" and "is not a manager of this swarm". `server/listener.rs` accepts the
//! connections.
//!
//! Channels connect on demand, present this node's certificate, and accept only the expected manager.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select, select_ok};
use hyper_util::rt::TokioIo;
use rand::seq::SliceRandom;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use skep_model::{CertClaims, Managers, Roster};
use skep_orchestrator::authorization::{Denied, check_manager};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Uri};

use super::address_overrides::AddressOverrides;
use super::byte_stream::{ByteStream, Duplex};
use super::connection_gate::{Closable, Gate, LastRead, Peer};
use super::rate_limited;
use super::tls::{self, TlsError};
use crate::ca::Identity;
use crate::clock::Clock;

/// Timeout for the TCP and TLS handshakes together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// With [`Route::Any`], the relays are tried after the manager's host has not responded for this long.
const FALLBACK_DELAY: Duration = Duration::from_secs(1);
/// The interval between HTTP/2 pings. A peer that disappears silently is detected after this interval plus
/// [`KEEPALIVE_TIMEOUT`].
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A channel for calls sends no pings while it is idle, because they would wake both managers. The kernels
/// then check the connection, and end it after 10 s without a response.
const IDLE_KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(2))
    .with_interval(Duration::from_secs(1))
    .with_retries(8);
/// How long each end of a session waits for a peer that is slow or paused. Such a peer does not respond, but
/// its kernel still acknowledges packets. A node detects a paused leader sooner by asking the other managers
/// (`client/leader_check.rs`).
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(20);

/// DNS name in every manager's certificate.
pub const ANY_MANAGER: &str = "swarm-manager";

#[derive(Debug, thiserror::Error)]
#[error("{address} is not host:port")]
pub struct ChannelError {
    address: String,
    source: tonic::transport::Error,
}

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("connect to {address}")]
    Connect { address: String, source: std::io::Error },
    #[error("TLS handshake with {address}")]
    Handshake { address: String, source: std::io::Error },
    #[error("{name} is not a server name")]
    Name {
        name: String,
        source: rustls::pki_types::InvalidDnsNameError,
    },
    #[error("{address} did not respond in time")]
    Timeout { address: String },
    #[error("{address} is not a manager of this swarm, as far as this node knows")]
    Manager { address: String, source: Denied },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

/// A swarm member's own identity, and the managers that it trusts.
#[derive(Clone)]
pub struct Credentials {
    /// The node's certificate and key. They are read on every dial, so that a renewed certificate takes
    /// effect.
    pub identity: watch::Receiver<Identity>,
    /// The advertised and the local `host:port` of this node's manager, if it is behind NAT. Many routers do
    /// not let a host connect to its own public address.
    pub local_manager: Option<(String, String)>,
    pub managers: watch::Receiver<Managers>,
    pub clock: Clock,
}

impl Credentials {
    /// Returns the managers' addresses in random order, so that the nodes spread their calls.
    pub(super) fn shuffled_managers(&self) -> Vec<String> {
        let mut addresses = self.managers.borrow().addresses.clone();
        addresses.shuffle(&mut rand::rng());
        addresses
    }
}

/// How a caller verifies the manager that it dials.
#[derive(Clone)]
pub enum Trust {
    Member(Credentials),
    /// A joining node that already has the root certificate.
    Pinned(Arc<ClientConfig>, Clock),
    /// A joining node that has no root certificate yet: see [`tls::unverified_config`].
    Unverified(Arc<ClientConfig>),
}

impl Trust {
    /// Returns the address to dial for the manager that advertises `address`.
    fn dial_address<'a>(&'a self, address: &'a str) -> &'a str {
        match self {
            Trust::Member(Credentials {
                local_manager: Some((advertised, local)),
                ..
            }) if advertised == address => local,
            _ => address,
        }
    }

    fn config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        match self {
            Trust::Member(credentials) => tls::member_config(&credentials.identity.borrow()).map(Arc::new),
            Trust::Pinned(config, _) | Trust::Unverified(config) => Ok(config.clone()),
        }
    }

    /// Checks that the peer is still a manager. Its certificate alone does not prove that: an address that
    /// this node learned earlier may belong to a former manager, whose certificate is still valid.
    fn verify_manager(&self, claims: Option<&CertClaims>) -> Result<(), Denied> {
        let (roster, clock) = match self {
            Trust::Member(credentials) => (credentials.managers.borrow().roster.clone(), &credentials.clock),
            Trust::Pinned(_, clock) => (Roster::default(), clock),
            Trust::Unverified(_) => return Ok(()),
        };
        check_manager(&roster, claims.ok_or(Denied::NotManager)?, clock.now_s())
    }
}

/// What a channel carries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Calls,
    /// Messages of any size. HTTP/2 pings are off, because they would queue behind the data. The caller must
    /// detect a dead peer by other means.
    Bulk,
    /// Heartbeats and votes between managers, which the Raft thread serves ([`crate::raft::thread`]). Like
    /// a session, the channel waits for a slow manager. That manager would need long for a new connection,
    /// and would start an election meanwhile.
    Heartbeats,
    /// A node's session. It detects a dead host as quickly as other channels, but waits longer for a slow
    /// manager.
    Session,
}

/// How a connection reaches its manager. `server/relay.rs` describes relays.
#[derive(Clone)]
enum Route {
    Direct,
    Relay(Relay),
    /// Directly, or else through one of the managers at these addresses.
    Any(Vec<String>),
}

/// A route through one manager to its leader.
#[derive(Clone)]
pub struct Relay {
    /// The address of the manager that relays.
    pub through: String,
    /// The address of the only leader that the connection may reach, or [`ANY_MANAGER`].
    pub leader: String,
}

/// Creates gRPC channels to managers.
#[derive(Clone)]
pub struct Dialer {
    trust: Trust,
    gate: Arc<Gate>,
    kind: Kind,
    overrides: Arc<AddressOverrides>,
    last_read: Option<LastRead>,
    route: Route,
}

impl Dialer {
    pub fn new(trust: Trust, gate: Arc<Gate>) -> Dialer {
        Dialer {
            trust,
            gate,
            kind: Kind::Calls,
            overrides: Arc::default(),
            last_read: None,
            route: Route::Direct,
        }
    }

    /// Configures the dialer for use by a manager whose own address is `address`.
    pub fn with_own_address(self, address: &str) -> Dialer {
        Dialer {
            overrides: Arc::new(AddressOverrides::new(address)),
            ..self
        }
    }

    /// Returns the address overrides, which all clones share.
    pub fn overrides(&self) -> &AddressOverrides {
        &self.overrides
    }

    pub fn with_kind(&self, kind: Kind) -> Dialer {
        Dialer { kind, ..self.clone() }
    }

    /// Returns a dialer for a node's session. Its connections record the time of each read in `last_read`.
    pub fn for_session(&self, last_read: &LastRead, relay: Option<Relay>) -> Dialer {
        Dialer {
            kind: Kind::Session,
            last_read: Some(last_read.clone()),
            ..self.with_relay(relay)
        }
    }

    pub fn with_relay(&self, relay: Option<Relay>) -> Dialer {
        Dialer {
            route: relay.map_or(Route::Direct, Route::Relay),
            ..self.clone()
        }
    }

    /// Returns a dialer that connects through one of `relays` if it cannot reach a manager's port.
    pub fn with_fallback(&self, relays: Vec<String>) -> Dialer {
        Dialer {
            route: Route::Any(relays),
            ..self.clone()
        }
    }

    /// Returns a channel to `host:port` that connects on first use and reconnects after a failure. `name`
    /// must appear in the peer's certificate: a node id or [`ANY_MANAGER`]. Nothing is dialed yet, so this
    /// fails only if the address is malformed.
    pub fn channel(&self, address: &str, name: &str) -> Result<Channel, ChannelError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|source| ChannelError {
            address: address.to_string(),
            source,
        })?;
        let ping_timeout = match self.kind {
            Kind::Heartbeats | Kind::Session => SESSION_TIMEOUT,
            Kind::Calls | Kind::Bulk => KEEPALIVE_TIMEOUT,
        };
        let endpoint = match self.kind {
            Kind::Bulk => endpoint,
            Kind::Calls | Kind::Heartbeats | Kind::Session => endpoint
                .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
                .keep_alive_timeout(ping_timeout)
                .keep_alive_while_idle(self.kind != Kind::Calls),
        };
        let dialer = self.clone();
        let address = address.to_string();
        let name = name.to_string();
        let alpn = (self.kind == Kind::Heartbeats).then_some(tls::HEARTBEAT_ALPN);
        let connector = tower::service_fn(move |_: Uri| {
            let dialer = dialer.clone();
            let address = address.clone();
            let name = name.clone();
            async move { dialer.dial(&address, &name, alpn).await.map(TokioIo::new) }
        });
        Ok(endpoint.connect_with_connector_lazy(connector))
    }

    /// How long to wait for a new connection, including the peer's part of the TLS handshake.
    fn dial_timeout(&self) -> Duration {
        match (self.kind, &self.route) {
            (Kind::Session, _) => SESSION_TIMEOUT,
            (_, Route::Any(_)) => FALLBACK_DELAY + CONNECT_TIMEOUT,
            _ => CONNECT_TIMEOUT,
        }
    }

    /// Opens a connection to another manager, on which this manager relays a node's connection.
    pub async fn dial_relayed(&self, address: &str, name: &str) -> Result<impl Duplex + use<>, DialError> {
        let dialer = self.with_kind(Kind::Session);
        dialer.dial(address, name, Some(tls::RELAYED_ALPN)).await
    }

    async fn dial(
        &self,
        address: &str,
        name: &str,
        alpn: Option<&[u8]>,
    ) -> Result<Closable<ByteStream>, DialError> {
        let token = self.gate.token();
        let address = self.overrides.resolve(name, address);
        let address = self.trust.dial_address(&address);
        let connecting = async {
            let stream: ByteStream = match &self.route {
                Route::Relay(relay) => self.connect_relay(&relay.through, &relay.leader).await?,
                Route::Any(relays) if !relays.is_empty() => self.connect_any(address, relays, name).await?,
                Route::Any(_) | Route::Direct => Box::new(self.connect(address).await?),
            };
            self.handshake(stream, address, name, alpn).await
        };
        let connecting = run_until_cancelled(token.clone(), address, connecting);
        let stream = tokio::time::timeout(self.dial_timeout(), connecting).await;
        let stream = stream.map_err(|_| timed_out(address))??;
        Ok(Closable::new(stream, token, Peer::default()).with_last_read(self.last_read.clone()))
    }

    /// Returns the error of the direct connection if the relays fail too. `relays` must not be empty.
    async fn connect_any(
        &self,
        address: &str,
        relays: &[String],
        name: &str,
    ) -> Result<ByteStream, DialError> {
        let mut relayed = pin!(async {
            tokio::time::sleep(FALLBACK_DELAY).await;
            let attempts = Vec::from_iter(
                relays
                    .iter()
                    .map(|relay| Box::pin(self.connect_relay(relay, name))),
            );
            select_ok(attempts).await.map(|(stream, _)| stream)
        });
        match select(pin!(self.connect(address)), &mut relayed).await {
            Either::Left((Ok(stream), _)) => Ok(Box::new(stream)),
            Either::Left((Err(error), relayed)) => relayed.await.or(Err(error)),
            Either::Right((Ok(stream), _)) => Ok(stream),
            Either::Right((Err(_), direct)) => Ok(Box::new(direct.await?)),
        }
    }

    /// Asks the manager at `relay` for a connection to the target `name`. Returns when that is open.
    async fn connect_relay(&self, relay: &str, name: &str) -> Result<ByteStream, DialError> {
        let relay = self.trust.dial_address(relay);
        let stream = Box::new(self.connect(relay).await?);
        let mut stream = self
            .handshake(stream, relay, ANY_MANAGER, Some(tls::RELAY_ALPN))
            .await?;
        let request = async {
            stream
                .write_u8(name.len().try_into().map_err(std::io::Error::other)?)
                .await?;
            stream.write_all(name.as_bytes()).await?;
            stream.flush().await?;
            stream.read_u8().await
        };
        request.await.map_err(|source| DialError::Connect {
            address: format!("{name} through {relay}"),
            source,
        })?;
        Ok(stream)
    }

    async fn connect(&self, address: &str) -> Result<TcpStream, DialError> {
        let failed = |source| DialError::Connect {
            address: address.to_string(),
            source,
        };
        let connecting = async {
            match (&self.trust, address.parse()) {
                (Trust::Member(_), Ok(address)) => rate_limited::connect(address).await,
                // A user who opens the port and repeats `docker swarm join` must not wait.
                _ => TcpStream::connect(address).await,
            }
        };
        let stream = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await;
        let stream = stream.map_err(|_| timed_out(address))?.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let configured = match self.kind {
            Kind::Calls => SockRef::from(&stream).set_tcp_keepalive(&IDLE_KEEPALIVE),
            Kind::Session => set_user_timeout(&stream, KEEPALIVE_TIMEOUT),
            Kind::Heartbeats => set_user_timeout(&stream, KEEPALIVE_INTERVAL + KEEPALIVE_TIMEOUT),
            Kind::Bulk => Ok(()),
        };
        configured.map_err(failed)?;
        Ok(stream)
    }

    /// Starts TLS with the manager `name`. Without `alpn`, the protocol is HTTP/2.
    async fn handshake(
        &self,
        stream: ByteStream,
        address: &str,
        name: &str,
        alpn: Option<&[u8]>,
    ) -> Result<ByteStream, DialError> {
        let server_name = ServerName::try_from(name.to_string()).map_err(|source| DialError::Name {
            name: name.to_string(),
            source,
        })?;
        let mut config = self.trust.config()?;
        if let Some(alpn) = alpn {
            Arc::make_mut(&mut config).alpn_protocols = vec![alpn.to_vec()];
        }
        let stream = TlsConnector::from(config).connect(server_name, stream).await;
        let stream = stream.map_err(|source| DialError::Handshake {
            address: address.to_string(),
            source,
        })?;
        if name == ANY_MANAGER {
            let claims = tls::peer_claims(stream.get_ref().1.peer_certificates());
            self.trust
                .verify_manager(claims.as_ref())
                .map_err(|source| DialError::Manager {
                    address: address.to_string(),
                    source,
                })?;
        }
        Ok(Box::new(stream))
    }
}

fn timed_out(address: &str) -> DialError {
    DialError::Timeout {
        address: address.to_string(),
    }
}

/// Makes the kernel end the connection if sent bytes are not acknowledged within `limit` (`TCP_USER_TIMEOUT`
/// in tcp(7)). A kernel sends ACKs no matter how busy its processes are, so this detects a dead host or
/// network. It also detects a peer whose receive buffer stays full for that long.
pub fn set_user_timeout(stream: &TcpStream, limit: Duration) -> std::io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(limit))
}

async fn run_until_cancelled<T>(
    token: CancellationToken,
    address: &str,
    work: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    match token.run_until_cancelled(work).await {
        Some(result) => result,
        None => Err(DialError::Connect {
            address: address.to_string(),
            source: std::io::ErrorKind::ConnectionAborted.into(),
        }),
    }
}

/// Builds a request with a gRPC timeout, which is also sent to the server.
pub fn request_with_timeout<T>(message: T, deadline: Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(deadline);
    request
}

/// Makes a call with a gRPC timeout. Also enforces the timeout locally, in case the server ignores it.
pub async fn call_with_timeout<Q, A, F: Future<Output = Result<tonic::Response<A>, tonic::Status>>>(
    deadline: Duration,
    request: Q,
    call: impl FnOnce(tonic::Request<Q>) -> F,
) -> Result<A, tonic::Status> {
    match tokio::time::timeout(deadline, call(request_with_timeout(request, deadline))).await {
        Ok(response) => response.map(tonic::Response::into_inner),
        Err(_) => Err(tonic::Status::deadline_exceeded("the call timed out")),
    }
}

/// Describes why a call failed. Uses the innermost cause, because tonic describes a failed connection only as
/// "transport error" and "tcp connect error".
pub fn describe_status(status: &tonic::Status) -> String {
    const UNTRUSTED: &str = "invalid peer certificate";
    let mut text = status.message().to_string();
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause
        && !text.contains(UNTRUSTED)
    {
        text = error.to_string();
        cause = error.source();
    }
    if text.contains(UNTRUSTED) {
        text.push_str(
            ". If the swarm's root certificate was replaced while this node was away, run `docker swarm leave --force` here and join again",
        );
    }
    text
}
