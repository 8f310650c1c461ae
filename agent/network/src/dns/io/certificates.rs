//! Chooses the certificate for DNS over TLS. A gateway certificate is used if it covers the name that the
//! client requests. If the client sends no name, the zones' names are tried instead. If no gateway
//! certificate matches, the node uses its own certificate. A client can check that certificate against the
//! swarm's authority (`docker swarm ca`).

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use skep_common::crypto_provider;
use skep_dns::zones::SERVER;
use skep_model::{Assignments, CertificateAssignment};
use skep_routing::certificate::{self, Names, covers};

use crate::inputs::TlsIdentity;

/// The ALPN protocol name that DNS-over-TLS clients may send (RFC 7858, 3.1).
const ALPN_PROTOCOL: &[u8] = b"dot";

#[derive(Debug, Default)]
pub struct Certificates(RwLock<CertificateCache>);

#[derive(Debug, Default)]
struct CertificateCache {
    /// The node's own certificate, and the PEM text that it was read from.
    node_certificate: Option<(String, Arc<CertifiedKey>)>,
    assignments: Vec<CertificateAssignment>,
    gateway: Vec<(Names, Arc<CertifiedKey>)>,
    /// If the client sends no server name (SNI), the certificate is looked up under these names.
    default_names: Vec<String>,
}

impl Certificates {
    /// Reads the certificates that have changed. Returns an error text if the node's own certificate cannot
    /// be used.
    pub fn sync(&self, identity: &TlsIdentity, assignments: &Assignments) -> Option<String> {
        let mut cache = self.0.write();
        let cache = &mut *cache;
        let zones = assignments.zones.keys();
        cache.default_names = zones
            .flat_map(|zone| [format!("{SERVER}.{zone}"), zone.clone()])
            .collect();
        if !cache.assignments.iter().eq(assignments.certificates.values()) {
            cache.assignments = assignments.certificates.values().cloned().collect();
            let read = cache.assignments.iter().filter_map(|assignment| {
                let names = certificate::read(&assignment.pem).ok()?.names;
                // Invalid certificates are skipped silently, because the gateway reports them.
                Some((names, certified_key(&assignment.pem, &assignment.pem).ok()?))
            });
            cache.gateway = read.collect();
        }
        if cache
            .node_certificate
            .as_ref()
            .is_some_and(|(pem, _)| *pem == identity.cert_pem)
        {
            return None;
        }
        match certified_key(identity.cert_pem.as_bytes(), identity.key_pem.as_bytes()) {
            Ok(key) => {
                cache.node_certificate = Some((identity.cert_pem.clone(), key));
                None
            }
            Err(error) => Some(format!(
                "DNS over TLS cannot use this node's certificate: {error}"
            )),
        }
    }

    /// Builds the TLS configuration that all connections share. The certificate is chosen again for each
    /// handshake.
    pub fn config(self: &Arc<Self>) -> anyhow::Result<Arc<ServerConfig>> {
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()?
            .with_no_client_auth();
        let mut config = builder.with_cert_resolver(Arc::clone(self) as Arc<dyn ResolvesServerCert>);
        config.alpn_protocols = vec![ALPN_PROTOCOL.to_vec()];
        Ok(Arc::new(config))
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let cache = self.0.read();
        cache.choose(hello.server_name())
    }
}

impl CertificateCache {
    fn choose(&self, server_name: Option<&str>) -> Option<Arc<CertifiedKey>> {
        let for_name = |name: &str| self.gateway.iter().find(|(names, _)| covers(names, name));
        let found = match server_name {
            Some(name) => for_name(name),
            None => self.default_names.iter().find_map(|name| for_name(name)),
        };
        let node_certificate = || self.node_certificate.as_ref().map(|(_, key)| key);
        found.map(|(_, key)| key).or_else(node_certificate).cloned()
    }
}

fn certified_key(chain: &[u8], key: &[u8]) -> anyhow::Result<Arc<CertifiedKey>> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
    let key = PrivateKeyDer::from_pem_slice(key)?;
    Ok(Arc::new(CertifiedKey::from_der(chain?, key, &crypto_provider())?))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};
    use skep_model::ZoneAssignment;

    use super::*;

    fn self_signed(name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_string()]).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[test]
    fn prefers_matching_gateway_certificate() {
        let (own, own_key) = self_signed("n1");
        let identity = TlsIdentity {
            cert_pem: own.clone(),
            key_pem: own_key,
        };
        let (wild, wild_key) = self_signed("*.swarm.lan");
        let mut items = Assignments::single(ZoneAssignment {
            name: "swarm.lan".to_string(),
        });
        let certificates = Certificates::default();
        let chosen = |items: &Assignments, server_name| {
            assert_eq!(certificates.sync(&identity, items), None);
            let known = certificates.0.read();
            known.choose(server_name).unwrap().cert[0].clone()
        };
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        assert_eq!(chosen(&items, None), der(&own));
        items.put(CertificateAssignment {
            id: "c".into(),
            name: "wild".to_string(),
            pem: format!("{wild}{wild_key}").into(),
        });
        assert_eq!(chosen(&items, None), der(&wild));
        assert_eq!(chosen(&items, Some("dns.swarm.lan")), der(&wild));
        assert_eq!(chosen(&items, Some("elsewhere.lan")), der(&own));
    }
}
