//! Reads certificates and keys from PEM, and creates self-signed certificates.

use std::sync::Arc;

use rcgen::{CertificateParams, CustomExtension, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::SignatureAlgorithm;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem};
use rustls::sign::CertifiedKey;
use skep_common::crypto_provider;
use skep_routing::feed::Challenge;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is not valid PEM: {0}")]
    Pem(#[from] pem::Error),
    #[error("it has no certificate")]
    Empty,
    #[error("its certificate cannot be read")]
    Unreadable,
    #[error("its certificate is for no name")]
    NoDnsNames,
    #[error("its key cannot be used: {0}")]
    Key(#[from] rustls::Error),
    #[error("creating a certificate failed: {0}")]
    Generate(#[from] rcgen::Error),
}

/// A parsed certificate with its key.
#[derive(Debug)]
pub struct LoadedCertificate {
    /// The certificate's names, in lower case.
    pub names: Vec<String>,
    /// When the certificate expires, in Unix seconds.
    pub not_after: i64,
    pub key: Arc<CertifiedKey>,
}

/// Reads a chain and its key from PEM, in any order.
pub fn certificate(pem: &str) -> Result<LoadedCertificate, Error> {
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
    let key = PrivateKeyDer::from_pem_slice(pem.as_bytes())?;
    let first = chain.first().ok_or(Error::Empty)?;
    let (_, parsed) = X509Certificate::from_der(first).map_err(|_| Error::Unreadable)?;
    let alternatives = parsed.subject_alternative_name().map_err(|_| Error::Unreadable)?;
    let names = alternatives.iter().flat_map(|names| &names.value.general_names);
    let names = names.filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    let names: Vec<String> = names.collect();
    if names.is_empty() {
        return Err(Error::NoDnsNames);
    }
    let not_after = parsed.validity().not_after.timestamp();
    let key = Arc::new(CertifiedKey::from_der(chain, key, &crypto_provider())?);
    Ok(LoadedCertificate {
        names,
        not_after,
        key,
    })
}

/// Creates the tls-alpn-01 certificate, which proves to an ACME server that the swarm controls the domain
/// (RFC 8737, 3).
pub fn challenge_certificate(challenge: &Challenge) -> Result<Arc<CertifiedKey>, Error> {
    let mut certificate = CertificateParams::new(vec![challenge.domain.clone()])?;
    let digest = digest(&SHA256, challenge.authorization.as_bytes());
    certificate.custom_extensions = vec![CustomExtension::new_acme_identifier(digest.as_ref())];
    sign(certificate)
}

/// Creates the fallback certificate for names that have no other.
pub fn self_signed() -> Result<Arc<CertifiedKey>, Error> {
    sign(CertificateParams::new(vec![
        "no-certificate-yet.invalid".to_owned(),
    ])?)
}

/// Ranks keys by the cost of signing: an ECDSA signature takes a tenth of the time of an RSA signature.
pub fn signing_cost(key: &CertifiedKey) -> u8 {
    match key.key.algorithm() {
        SignatureAlgorithm::ECDSA => 0,
        SignatureAlgorithm::ED25519 => 1,
        _ => 2,
    }
}

fn sign(certificate: CertificateParams) -> Result<Arc<CertifiedKey>, Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate = certificate.self_signed(&key)?;
    let key = PrivateKeyDer::try_from(key.serialize_der()).map_err(|_| Error::Unreadable)?;
    // `CertifiedKey::from_der` would reject the ACME extension as unknown.
    let key = crypto_provider().key_provider.load_private_key(key)?;
    Ok(Arc::new(CertifiedKey::new(vec![certificate.der().clone()], key)))
}

/// Creates a placeholder CA certificate as PEM. It is never used to sign anything.
pub fn placeholder_ca() -> Result<String, Error> {
    let certificate = CertificateParams::new(Vec::new())?
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?;
    Ok(certificate.pem())
}
