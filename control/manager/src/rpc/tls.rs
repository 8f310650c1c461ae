//! Configures TLS between nodes: the trusted root certificates, and which callers need a certificate. The
//! expiry of certificates is ignored here; `control/orchestrator/src/authorization.rs` decides when it
//! matters.
//!
//! A handshake between members proves only that the other end has the key of a certificate signed by the
//! swarm's root. If TLS checked the expiry, a node with a wrong clock would be disconnected. Also, a swarm
//! whose certificates expired while it was off could never restart.
//! `control/orchestrator/src/authorization.rs` explains the trade-off.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};
use skep_model::CertClaims;

use crate::ca::Identity;
use crate::ca::subject::parse_claims;

/// The ALPN protocol of heartbeat connections. They use HTTP/2 like all others, but are served on a dedicated
/// thread.
pub const HEARTBEAT_ALPN: &[u8] = b"skep-heartbeats";
/// The ALPN protocol with which a node asks a manager to relay a connection to another manager.
pub const RELAY_ALPN: &[u8] = b"skep-relay";
/// The ALPN protocol with which that manager connects to the other one (`server/relay.rs`).
pub const RELAYED_ALPN: &[u8] = b"skep-relayed";

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("read the PEM of {what}")]
    Pem {
        what: &'static str,
        source: rustls::pki_types::pem::Error,
    },
    #[error("configure TLS")]
    Configure(#[source] rustls::Error),
    #[error("verify clients by the root certificate")]
    Verifier(#[source] rustls::server::VerifierBuilderError),
}

/// A clock for TLS that always reports a time at which all of a swarm's certificates are valid. This disables
/// the expiry check.
#[derive(Debug)]
struct FixedTime;

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(1)))
    }
}

/// Returns the claims of the peer's certificate. Returns `None` if there is no certificate, or if it is not a
/// node certificate.
pub fn peer_claims(certificates: Option<&[CertificateDer<'_>]>) -> Option<CertClaims> {
    parse_claims(certificates?.first()?)
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(skep_common::crypto_provider())
}

fn roots(root_pem: &str) -> Result<RootCertStore, TlsError> {
    let mut store = RootCertStore::empty();
    for der in certificates(root_pem, "the root certificates")? {
        store.add(der).map_err(TlsError::Configure)?;
    }
    Ok(store)
}

/// Parses all certificates in a PEM text. There are two during a root rotation, or if a certificate comes
/// with its intermediate.
fn certificates(pem: &str, what: &'static str) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    CertificateDer::pem_slice_iter(pem.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .map_err(|source| TlsError::Pem { what, source })
}

fn key(identity: &Identity) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).map_err(|source| TlsError::Pem {
        what: "the node's key",
        source,
    })
}

/// Returns the TLS config for a manager's port. The client certificate is optional, because a joining node
/// has none. Each method authorizes its caller by the certificate.
pub fn server_config(identity: &Identity) -> Result<ServerConfig, TlsError> {
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots(&identity.root_pem)?), provider())
            .allow_unauthenticated()
            .build()
            .map_err(TlsError::Verifier)?;
    let mut config = ServerConfig::builder_with_details(provider(), Arc::new(FixedTime))
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Configure)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(
            certificates(&identity.cert_pem, "the node's certificate")?,
            key(identity)?,
        )
        .map_err(TlsError::Configure)?;
    config.alpn_protocols = [b"h2", HEARTBEAT_ALPN, RELAY_ALPN, RELAYED_ALPN]
        .map(<[u8]>::to_vec)
        .to_vec();
    Ok(config)
}

/// Returns the TLS config with which a swarm member calls a manager.
pub fn member_config(identity: &Identity) -> Result<ClientConfig, TlsError> {
    let mut config = builder()?
        .with_root_certificates(roots(&identity.root_pem)?)
        .with_client_auth_cert(
            certificates(&identity.cert_pem, "the node's certificate")?,
            key(identity)?,
        )
        .map_err(TlsError::Configure)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Returns the TLS config for a joining node that already has the root certificate.
pub fn pinned_config(root_pem: &str) -> Result<ClientConfig, TlsError> {
    let mut config = builder()?
        .with_root_certificates(roots(root_pem)?)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Returns the TLS config with which a joining node fetches the root certificate. It accepts any server. That
/// is safe, because the root's digest is checked against the token before anything else is sent.
pub fn unverified_config() -> Result<ClientConfig, TlsError> {
    let mut config = builder()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCert(provider())))
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

fn builder() -> Result<rustls::ConfigBuilder<ClientConfig, rustls::WantsVerifier>, TlsError> {
    ClientConfig::builder_with_details(provider(), Arc::new(FixedTime))
        .with_safe_default_protocol_versions()
        .map_err(TlsError::Configure)
}

#[derive(Debug)]
struct AcceptAnyCert(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCert {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
