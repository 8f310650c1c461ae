//! Selects the root certificates that nodes trust, and the root that signs new certificates. Takes a rotation
//! in progress (`docker swarm ca --rotate`) into account.

use ring::digest::{SHA256, digest as sha};
use skep_model::Cluster;

/// The SHA-256 digest of one or more root certificates in PEM form.
pub fn digest(pem: &str) -> Vec<u8> {
    sha(&SHA256, pem.as_bytes()).as_ref().to_vec()
}

/// The root certificates that nodes trust, as PEM. A rotation keeps both roots trusted, so that nodes never
/// refuse each other.
pub fn trusted(cluster: &Cluster) -> String {
    match &cluster.root_rotation {
        Some(rotation) => format!("{}{}", cluster.root_ca_cert, rotation.ca_cert),
        None => cluster.root_ca_cert.clone(),
    }
}

/// The root certificate whose key signs new certificates, as PEM.
pub fn signing(cluster: &Cluster) -> &str {
    match &cluster.root_rotation {
        Some(rotation) => &rotation.ca_cert,
        None => &cluster.root_ca_cert,
    }
}
