//! Relays the connection of a node that reaches this manager, but not the one that it needs: the leader, or the
//! manager that has requested a log or a tunnel. `rpc/client.rs` decides when a node asks for that, and
//! `rpc/client/node_client.rs` does so for calls outside the session.
//!
//! ```text
//! node ── TLS, RELAY_ALPN ──► manager ── TLS, RELAYED_ALPN ──► target
//!   └─────────────────────── TLS, HTTP/2 ──────────────────────┘
//! ```
//!
//! The node sends a length byte and the target: a node id, the leader's `host:port`, or [`ANY_MANAGER`] for
//! any leader. The manager responds with one byte when it has connected. It then only copies bytes, and only to
//! a manager. It first sends the node's IP address as 16 bytes, because the leader detects cloned nodes by
//! their addresses. The target accepts that only from a manager.

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use skep_model::CertClaims;
use skep_orchestrator::authorization::Access;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::time::timeout;

use super::ServerState;
use super::node_limits::Class;
use crate::raft::group::Leader;
use crate::rpc::byte_stream::Duplex;
use crate::rpc::channel::{ANY_MANAGER, SESSION_TIMEOUT};

/// Copies bytes between a node and its target until the connection ends. It counts as one of the node's
/// sessions, or as a transfer if the target is a node id.
///
/// # Errors
/// Fails if the caller is not a node of the swarm or has too many connections, if the target is no
/// manager, or if a connection breaks.
pub async fn run(
    server: &ServerState,
    mut node: impl Duplex,
    claims: &CertClaims,
    source: IpAddr,
) -> io::Result<()> {
    let authorizer = &server.authorizer;
    authorizer.admit(claims, Access::Node).map_err(io::Error::other)?;
    let name = timeout(SESSION_TIMEOUT, read_target(&mut node)).await??;
    let class = if name == ANY_MANAGER || name.contains(':') {
        Class::Session
    } else {
        Class::Transfer
    };
    let call = authorizer.budget(&claims.subject.node_id).open(class);
    let _call = call.map_err(io::Error::other)?;
    let mut target = dial(server, &name).await?;
    let source = match source {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    };
    target.write_u128(source.to_bits()).await?;
    target.flush().await?;
    node.write_u8(0).await?;
    node.flush().await?;
    copy_bidirectional(&mut node, &mut target).await.map(drop)
}

async fn read_target(node: &mut impl Duplex) -> io::Result<String> {
    let mut name = vec![0; node.read_u8().await?.into()];
    node.read_exact(&mut name).await?;
    String::from_utf8(name).map_err(io::Error::other)
}

async fn dial(server: &ServerState, name: &str) -> io::Result<impl Duplex + use<>> {
    let _permit = server.relay_dials.acquire().await;
    let group = &server.group;
    let is_target = |leader: &Leader| name == ANY_MANAGER || name == server.address_of(leader);
    let leader = group.other_leader().filter(is_target);
    let target = leader.as_ref().map(Leader::member).or_else(|| {
        let membership = group.membership();
        let mut members = membership.nodes().map(|(_, member)| member);
        members.find(|member| member.node_id.as_str() == name).cloned()
    });
    let target = target.ok_or_else(|| io::Error::other("the relay's target is not known"))?;
    let dialer = group.peers().dialer();
    let dialed = dialer.dial_relayed(&target.address, &target.node_id).await;
    // A log that fails is no reason for an election.
    if let Some(leader) = leader {
        group.record_relay(&leader, dialed.is_ok());
    }
    dialed.map_err(io::Error::other)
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
