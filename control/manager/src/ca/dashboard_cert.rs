//! Creates the TLS certificate with which managers serve the dashboard.
//!
//! The certificate is self-signed. If the swarm's root signed it, users would configure browsers to trust
//! that root, and then every manager could pose as any site. The certificate does not expire, because
//! browsers warn about it anyway. Once the user has accepted the certificate, the browser remembers it.

use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};

/// Returns the certificate and key as PEM. `names` are DNS names and IP addresses; invalid ones are skipped.
pub fn certificate(names: impl IntoIterator<Item = String>) -> Result<String, rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::default();
    for name in names {
        let read = CertificateParams::new(vec![name]).map(|parsed| parsed.subject_alt_names);
        params.subject_alt_names.extend(read.unwrap_or_default());
    }
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, "Skep (dashboard)");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let certificate = params.self_signed(&key)?;
    Ok(format!("{}{}", certificate.pem(), key.serialize_pem()))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn certificate_lists_valid_manager_names() {
        let names = ["localhost", "192.0.2.1", "not a name \u{fc}"].map(String::from);
        let pem = certificate(names).unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        let alternative = parsed.subject_alternative_name().unwrap().unwrap();
        assert_eq!(alternative.value.general_names.len(), 2);
        assert!(!parsed.is_ca() && pem.contains("PRIVATE KEY"));
    }
}
