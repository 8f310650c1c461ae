//! Relays the connection of a node that reaches this manager but not the leader. `rpc/client.rs` decides when
//! a node asks for that, and `rpc/client/node_client.rs` does so for calls outside the session.
//!
//! ```text
//! node ── TLS, RELAY_ALPN ──► manager ── TLS, RELAYED_ALPN ──► leader
//!   └─────────────────────── TLS, HTTP/2 ──────────────────────┘
//! ```
//!
//! The manager only copies bytes, and only to the leader. It first sends the node's IP address as 16 bytes,
//! because the leader detects cloned nodes by their addresses. The leader accepts that only from a manager.

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use skep_model::CertClaims;
use skep_orchestrator::authorization::Access;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};

use super::ServerState;
use super::node_limits::Class;
use crate::rpc::byte_stream::Duplex;

/// Copies bytes between a node and the leader until the connection ends. It counts as one of the node's
/// sessions.
///
/// # Errors
/// Fails if the caller is not a node of the swarm or has too many sessions, if no other manager leads, or if
/// a connection breaks.
pub async fn to_leader(
    server: &ServerState,
    mut node: impl Duplex,
    claims: &CertClaims,
    source: IpAddr,
) -> io::Result<()> {
    let authorizer = &server.authorizer;
    authorizer.admit(claims, Access::Node).map_err(io::Error::other)?;
    let session = authorizer.budget(&claims.subject.node_id).open(Class::Session);
    let _session = session.map_err(io::Error::other)?;
    let permit = server.relay_dials.acquire().await;
    let leader = server.group.other_leader();
    let leader = leader.ok_or_else(|| io::Error::other("no other manager leads"))?;
    let dialing = server
        .group
        .peers()
        .dialer()
        .dial_relayed(&leader.address, &leader.node_id);
    let dialed = dialing.await;
    server.group.record_relay(&leader, dialed.is_ok());
    let mut leader = dialed.map_err(io::Error::other)?;
    drop(permit);
    let source = match source {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    leader.write_u128(source.to_bits()).await?;
    leader.flush().await?;
    copy_bidirectional(&mut node, &mut leader).await.map(drop)
}

/// Reads the node's address from a relayed connection. The node's TLS handshake follows on the stream.
///
/// # Errors
/// Fails unless `relay` is the certificate of a manager.
pub async fn read_source(
    server: &ServerState,
    stream: &mut impl Duplex,
    relay: &CertClaims,
) -> io::Result<IpAddr> {
    server
        .authorizer
        .admit(relay, Access::Manager)
        .map_err(io::Error::other)?;
    Ok(Ipv6Addr::from_bits(stream.read_u128().await?).to_canonical())
}
