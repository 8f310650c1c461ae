//! The certificates of the dashboard, and TLS settings.

use std::fmt;
use std::sync::Arc;

use ring::digest;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use skep_common::chain;
use skep_common::crypto_provider;

/// Returns the certificate chain and key in PEM form for a host name, or `None` if there are none.
pub type CertificateLookup = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum CertificateError {
    #[error("the certificate of the dashboard is not PEM")]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("the certificate of the dashboard cannot be used")]
    Invalid(#[from] rustls::Error),
}

/// Selects the certificate by the browser's server name (SNI).
struct CertResolver {
    lookup: CertificateLookup,
    fallback: Arc<CertifiedKey>,
}

impl fmt::Debug for CertResolver {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("CertResolver").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default();
        let matched = (self.lookup)(name).and_then(|pem| {
            let parsed = parse_pem(&pem);
            parsed.inspect_err(
                |error| tracing::warn!(error = %chain(error), name, "cannot load a certificate for the dashboard"),
            )
            .ok()
        });
        Some(matched.map_or_else(|| Arc::clone(&self.fallback), Arc::new))
    }
}

/// Builds the TLS config. `pem` contains the default certificate chain, followed by its key. The default is
/// used for names that `lookup` has no certificate for. HTTP/2 is offered because browsers open only a few
/// HTTP/1 connections per host, and streaming responses would use them all.
pub fn config(pem: &str, lookup: CertificateLookup) -> Result<Arc<ServerConfig>, CertificateError> {
    let fallback = Arc::new(parse_pem(pem)?);
    let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()));
    let builder = builder.with_protocol_versions(&[&TLS13, &TLS12])?;
    let resolver = Arc::new(CertResolver { lookup, fallback });
    let mut config = builder.with_no_client_auth().with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn parse_pem(pem: &str) -> Result<CertifiedKey, CertificateError> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())?;
    Ok(CertifiedKey::from_der(chain?, key, &crypto_provider())?)
}

/// SHA-256 of the certificate, as browsers show it.
pub fn fingerprint(pem: &str) -> Result<String, CertificateError> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes())?;
    let digest = digest::digest(&digest::SHA256, &der);
    let bytes = digest.as_ref().iter().map(|byte| format!("{byte:02X}"));
    Ok(bytes.collect::<Vec<_>>().join(":"))
}
