//! Secures a connection between the two nodes of a volume move or replication. Both nodes present their
//! certificates. Each accepts only the node and the keys that the swarm's state names. A manager that relays
//! such a connection sees only TLS records.

use std::io;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, ServerName};
use skep_model::{MovePeer, NodeId};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::byte_stream::ByteStream;
use super::tls;
use crate::ca::Identity;

/// Performs the source node's side of the handshake. The caller must apply a timeout.
///
/// # Errors
/// The handshake failed, or the other end is not `peer`.
pub async fn connect_peer(
    transport: ByteStream,
    identity: &Identity,
    peer: &MovePeer,
) -> io::Result<ByteStream> {
    let mut config = tls::member_config(identity).map_err(io::Error::other)?;
    config.alpn_protocols.clear();
    let name = ServerName::try_from(peer.node_id.to_string()).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config))
        .connect(name, transport)
        .await?;
    verify_peer(
        stream.get_ref().1.peer_certificates(),
        identity,
        std::slice::from_ref(peer),
    )?;
    Ok(Box::new(stream))
}

/// Performs the target node's side of the handshake, and also returns the peer's node id. The caller must
/// apply a timeout.
///
/// # Errors
/// The handshake failed, or the other end is none of `peers`.
pub async fn accept_peer(
    transport: ByteStream,
    identity: &Identity,
    peers: &[MovePeer],
) -> io::Result<(ByteStream, NodeId)> {
    let config = tls::server_config(identity).map_err(io::Error::other)?;
    let stream = TlsAcceptor::from(Arc::new(config)).accept(transport).await?;
    let node_id = verify_peer(stream.get_ref().1.peer_certificates(), identity, peers)?;
    Ok((Box::new(stream), node_id))
}

fn verify_peer(
    certificates: Option<&[CertificateDer<'_>]>,
    identity: &Identity,
    peers: &[MovePeer],
) -> io::Result<NodeId> {
    let claims =
        tls::peer_claims(certificates).filter(|claims| claims.subject.cluster_id == identity.cluster_id);
    let found = claims.and_then(|claims| {
        peers
            .iter()
            .find(|peer| claims.subject.node_id == peer.node_id && peer.keys.contains(&claims.key))
    });
    found.map(|peer| peer.node_id.clone()).ok_or_else(|| {
        let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
        io::Error::other(format!("the other end is not node {}", names.join(" or ")))
    })
}

#[cfg(test)]
mod tests {
    use skep_model::{LogPosition, Subject};

    use super::*;
    use crate::ca::authority::{Authority, DEFAULT_NODE_CERT_LIFETIME, SigningRequest, generate_csr};

    /// A worker's identity, and how the swarm's state describes the worker.
    fn worker(authority: &Authority, node_id: &str) -> (Identity, MovePeer) {
        let (key_pem, csr_pem) = generate_csr().unwrap();
        let request = SigningRequest::from_pem(&csr_pem).unwrap();
        let subject = Subject {
            node_id: node_id.into(),
            cluster_id: "swarm".into(),
            raft_id: 0,
            since: LogPosition::default(),
        };
        let cert_pem = authority
            .sign(&request, &subject, 1_800_000_000, DEFAULT_NODE_CERT_LIFETIME)
            .unwrap();
        let peer = MovePeer {
            node_id: node_id.into(),
            keys: vec![request.key_digest()],
            ..MovePeer::default()
        };
        (
            Identity::from_pem(cert_pem, key_pem, authority.root_pem.clone()).unwrap(),
            peer,
        )
    }

    #[tokio::test]
    async fn handshake_requires_expected_nodes_and_keys() {
        let authority = Authority::generate().unwrap();
        let foreign = Authority::generate().unwrap();
        let ((source, as_source), (target, as_target)) =
            (worker(&authority, "one"), worker(&authority, "two"));
        let handshake = async |source: &Identity, target: &Identity| {
            let (near, far) = tokio::io::duplex(1 << 16);
            let (connected, accepted) = tokio::join!(
                connect_peer(Box::new(near), source, &as_target),
                accept_peer(Box::new(far), target, std::slice::from_ref(&as_source))
            );
            (connected.is_ok(), accepted.is_ok())
        };
        assert_eq!(handshake(&source, &target).await, (true, true));
        // Another node, the same node with a key that was replaced, and a node of another swarm.
        for (signer, name) in [(&authority, "three"), (&authority, "one"), (&foreign, "one")] {
            assert!(!handshake(&worker(signer, name).0, &target).await.1, "{name}");
        }
        for (signer, name) in [(&authority, "three"), (&authority, "two"), (&foreign, "two")] {
            assert!(!handshake(&source, &worker(signer, name).0).await.0, "{name}");
        }
        let (near, far) = tokio::io::duplex(1 << 16);
        let anonymous = TlsConnector::from(Arc::new(tls::pinned_config(&authority.root_pem).unwrap()));
        let connecting = anonymous.connect(ServerName::try_from("two").unwrap(), near);
        assert!(
            tokio::join!(
                connecting,
                accept_peer(Box::new(far), &target, std::slice::from_ref(&as_source))
            )
            .1
            .is_err()
        );
    }
}
