//! Secures a connection between the two nodes of a move of volumes. Both nodes show their certificates. Each accepts only the node
//! and the keys that the swarm's state names. A manager that relays such a connection sees only TLS records.

use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use skep_swarm::model::MovePeer;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::line::Line;
use super::tls;
use crate::ca::Identity;

/// The source's side of the handshake. The caller limits the time.
///
/// # Errors
/// The handshake failed, or the other end is not `peer`.
pub async fn connect_peer(line: Line, identity: &Identity, peer: &MovePeer) -> io::Result<Line> {
    let mut config = tls::member(identity).map_err(io::Error::other)?;
    config.alpn_protocols.clear();
    let name = ServerName::try_from(peer.node_id.clone()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, line).await?;
    check(stream.get_ref().1.peer_certificates(), identity, peer)?;
    Ok(Box::new(stream))
}

/// The target's side of the handshake. The caller limits the time.
///
/// # Errors
/// The handshake failed, or the other end is not `peer`.
pub async fn accept_peer(line: Line, identity: &Identity, peer: &MovePeer) -> io::Result<Line> {
    let config = tls::server(identity).map_err(io::Error::other)?;
    let stream = TlsAcceptor::from(Arc::new(config)).accept(line).await?;
    check(stream.get_ref().1.peer_certificates(), identity, peer)?;
    Ok(Box::new(stream))
}

fn check(
    certificates: Option<&[CertificateDer<'_>]>,
    identity: &Identity,
    peer: &MovePeer,
) -> io::Result<()> {
    let is_peer = tls::names_of(certificates).is_some_and(|names| {
        names.subject.node_id == peer.node_id
            && names.subject.cluster_id == identity.cluster_id
            && peer.keys.contains(&names.key)
    });
    match is_peer {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "the other end is not node {}",
            peer.name
        ))),
    }
}
