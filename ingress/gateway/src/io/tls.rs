//! Handles TLS handshakes with clients. A client gets the certificate for the requested name (SNI), or a
//! self-signed one if that name has no certificate yet. An ACME server gets the response to its challenge
//! (tls-alpn-01, RFC 8737).

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use skep_common::crypto_provider;

use super::certificates::{Error, self_signed};
use super::worker_state::State;

const ACME_ALPN: &[u8] = b"acme-tls/1";

/// Chooses the certificate for each handshake.
#[derive(Debug)]
struct CertificateResolver {
    state: Arc<ArcSwap<State>>,
    self_signed: Arc<CertifiedKey>,
}

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let state = self.state.load();
        // rustls returns the name in lower case.
        let name = hello.server_name();
        if hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == ACME_ALPN))
        {
            // The handshake must fail if there is no challenge certificate (RFC 8737, 3).
            return state.certificates.challenge_certificate(name?);
        }
        let can_verify = |key: &CertifiedKey| key.key.choose_scheme(hello.signature_schemes()).is_some();
        let found = name.and_then(|name| state.certificates.find(name, can_verify));
        Some(found.unwrap_or_else(|| self.self_signed.clone()))
    }
}

/// Builds the TLS configuration for all connections. Certificates are read from `state` at each handshake.
///
/// # Errors
///
/// The system's random number generator fails.
pub fn config(state: Arc<ArcSwap<State>>) -> Result<Arc<ServerConfig>, Error> {
    let self_signed = self_signed()?;
    let versions = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = versions.with_protocol_versions(&[&TLS13, &TLS12])?;
    let resolver = CertificateResolver { state, self_signed };
    let mut config = builder
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), ACME_ALPN.to_vec()];
    // Sessions are resumed by tickets, because a session cache would need a lock that all handshakes share.
    config.ticketer = Ticketer::new()?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

/// Whether the handshake was an ACME challenge. No request follows such a handshake.
pub fn is_acme_challenge(protocol: Option<&[u8]>) -> bool {
    protocol == Some(ACME_ALPN)
}
