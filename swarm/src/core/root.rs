//! Which root certificates nodes trust, and which root signs, including during a rotation (`docker swarm ca --rotate`).

use ring::digest::{SHA256, digest as sha};

use crate::model::Cluster;

/// SHA-256 of the PEM text of one or more roots.
pub fn digest(pem: &str) -> Vec<u8> {
    sha(&SHA256, pem.as_bytes()).as_ref().to_vec()
}

/// The PEM of the roots that nodes trust. During a rotation both roots are trusted, so that two nodes never refuse each other.
pub fn trusted(cluster: &Cluster) -> String {
    match &cluster.root_rotation {
        Some(rotation) => format!("{}{}", cluster.root_ca_cert, rotation.ca_cert),
        None => cluster.root_ca_cert.clone(),
    }
}

/// PEM of the root whose key signs certificates now.
pub fn signing(cluster: &Cluster) -> &str {
    match &cluster.root_rotation {
        Some(rotation) => &rotation.ca_cert,
        None => &cluster.root_ca_cert,
    }
}
