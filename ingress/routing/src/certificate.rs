//! Reads the names and the validity period of a PEM certificate, and checks whether a private key matches it.
//! Decides which host names a certificate covers. The error messages are written for users.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use skep_common::crypto_provider;
use skep_common::pem_text::separate_blocks;
use x509_parser::extensions::{GeneralName, ParsedExtension};

/// The host names of a certificate.
pub type Names = BTreeSet<String>;

/// The relevant fields of a chain's leaf certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The certificate's names, in lower case. `*.example.com` is a wildcard.
    pub names: Names,
    /// The start of the validity period, in Unix seconds.
    pub not_before: i64,
    /// The end of the validity period, in Unix seconds.
    pub not_after: i64,
    /// The id by which an ACME server knows the certificate (RFC 9773, 4.1). Empty if the certificate has no
    /// such id.
    pub id: String,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("there is no certificate in PEM")]
    NoCertificate,
    #[error("there is no private key in PEM; one with a password cannot be used")]
    NoKey,
    #[error("the certificate cannot be read: {0}")]
    Unreadable(String),
    #[error("the first certificate has no name in its subjectAltName")]
    NoName,
    #[error("the key does not fit the certificate, which has to be the first one of its file")]
    KeyMismatch,
    #[error("keys of this kind cannot be used: {0}")]
    UnsupportedKey(String),
}

/// Parses the leaf certificate of a PEM chain.
///
/// # Errors
/// The text contains no certificate that browsers could use.
pub fn read(pem: &[u8]) -> Result<Certificate, CertificateError> {
    let der = CertificateDer::from_pem_slice(pem).map_err(|_| CertificateError::NoCertificate)?;
    let unreadable = |error: &dyn std::fmt::Display| CertificateError::Unreadable(error.to_string());
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).map_err(|error| unreadable(&error))?;
    let alternative = parsed
        .subject_alternative_name()
        .map_err(|error| unreadable(&error))?;
    let general = alternative
        .iter()
        .flat_map(|extension| &extension.value.general_names);
    let names: Names = general
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        })
        .collect();
    if names.is_empty() {
        return Err(CertificateError::NoName);
    }
    let issuer_key = parsed
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(key) => key.key_identifier.as_ref().map(|id| id.0),
            _ => None,
        });
    let text = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    Ok(Certificate {
        names,
        not_before: parsed.validity().not_before.timestamp(),
        not_after: parsed.validity().not_after.timestamp(),
        id: issuer_key.map_or(String::new(), |key| {
            format!("{}.{}", text(key), text(parsed.raw_serial()))
        }),
    })
}

/// Returns the PEM bundle that a gateway receives: each certificate once, and then the key. `chain` and `key`
/// may be the same text.
///
/// # Errors
/// If chain and key cannot be used together.
pub fn bundle(chain: &str, key: &str) -> Result<(String, Certificate), CertificateError> {
    // `>>` in Windows PowerShell appends UTF-16, in which the parser finds no block.
    if chain.contains('\0') {
        let reason = "the file has binary data, or text in UTF-16: save all of it as PEM in UTF-8";
        return Err(CertificateError::Unreadable(reason.to_string()));
    }
    let (chain, key) = (separate_blocks(chain), separate_blocks(key));
    let certificate = read(chain.as_bytes())?;
    let ders = distinct_certificates(&format!("{chain}{key}"))?;
    let secret = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| CertificateError::NoKey)?;
    let key_label = match secret {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let blocks = ders.iter().map(|der| Pem::new("CERTIFICATE", der.to_vec()));
    let blocks = blocks.chain([Pem::new(key_label, secret.secret_der())]);
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    let text: String = blocks.map(|block| pem::encode_config(&block, config)).collect();
    CertifiedKey::from_der(ders, secret, &crypto_provider()).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => CertificateError::KeyMismatch,
        other => CertificateError::UnsupportedKey(other.to_string()),
    })?;
    Ok((text, certificate))
}

/// Returns the certificates in their order, without repetitions. Fails if one of them would be skipped.
fn distinct_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let ders: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let mut ders = ders.map_err(|error| CertificateError::Unreadable(error.to_string()))?;
    if text.matches("CERTIFICATE-----").count() != 2 * ders.len() {
        let reason = "a block lacks its line BEGIN CERTIFICATE or END CERTIFICATE";
        return Err(CertificateError::Unreadable(reason.to_string()));
    }
    let mut seen = BTreeSet::new();
    ders.retain(|der| seen.insert(der.to_vec()));
    Ok(ders)
}

/// Returns the wildcard that covers a name, such as `*.example.com` for `shop.example.com`. A wildcard stands
/// for one label (RFC 9525, 6.3).
pub fn wildcard(name: &str) -> Option<String> {
    name.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

pub fn covers(names: &Names, name: &str) -> bool {
    names.contains(name) || wildcard(name).is_some_and(|wildcard| names.contains(&wildcard))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, Issuer, KeyIdMethod, KeyPair, SerialNumber};

    use super::*;

    fn self_signed(names: &[&str]) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let certificate = CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    #[test]
    fn wildcard_matches_one_label() {
        let names = Names::from(["example.com", "*.example.com", "a.b.example.com"].map(String::from));
        for name in [
            "example.com",
            "www.example.com",
            "a.b.example.com",
            "*.example.com",
        ] {
            assert!(covers(&names, name), "{name}");
        }
        for name in ["c.b.example.com", "example.org", "com", "ample.com"] {
            assert!(!covers(&names, name), "{name}");
        }
    }

    #[test]
    fn reads_names_from_certificate() {
        let (chain, key) = self_signed(&["Shop.example.com", "*.example.org"]);
        let (pem, certificate) = bundle(&chain, &key).unwrap();
        let names: Vec<&str> = certificate.names.iter().map(String::as_str).collect();
        assert_eq!(names, ["*.example.org", "shop.example.com"]);
        assert_eq!(read(pem.as_bytes()).unwrap(), certificate);
        assert!(PrivateKeyDer::from_pem_slice(pem.as_bytes()).is_ok());
    }

    /// The values of RFC 9773, 4.1.
    #[test]
    fn renewal_id_consists_of_issuer_and_serial() {
        let issuer_key = [
            0x69, 0x88, 0x5b, 0x6b, 0x87, 0x46, 0x40, 0x41, 0xe1, 0xb3, 0x7b, 0x84, 0x7b, 0xa0, 0xae, 0x2c,
            0xde, 0x01, 0xc8, 0xd4,
        ];
        let mut issuer = CertificateParams::default();
        issuer.key_identifier_method = KeyIdMethod::PreSpecified(issuer_key.to_vec());
        let issuer = Issuer::new(issuer, KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(["a.example.com".to_string()]).unwrap();
        params.serial_number = Some(SerialNumber::from_slice(&[0x87, 0x65, 0x43, 0x21]));
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        let id = read(certificate.pem().as_bytes()).unwrap().id;
        assert_eq!(id, "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE");
    }

    #[test]
    fn invalid_certificate_or_key_is_rejected() {
        let ((chain, key), (_, other)) = (self_signed(&["a.example.com"]), self_signed(&["a.example.com"]));
        assert_eq!(bundle(&chain, &other).unwrap_err(), CertificateError::KeyMismatch);
        assert_eq!(bundle(&key, &key).unwrap_err(), CertificateError::NoCertificate);
        assert_eq!(bundle(&chain, &chain).unwrap_err(), CertificateError::NoKey);
        assert_eq!(
            bundle(&self_signed(&[]).0, &key).unwrap_err(),
            CertificateError::NoName
        );
    }

    #[test]
    fn each_certificate_of_a_file_is_served_once() {
        let ((leaf, key), (issuer, _)) = (self_signed(&["a.example.com"]), self_signed(&["ca"]));
        let chain = format!("{leaf}{issuer}");
        let clean = format!("{chain}{key}");
        let indented = clean.replace('\n', " \n  ");
        for (chain, key) in [
            (&chain, &key),
            (&format!("{}{issuer}", leaf.trim_end()), &key),
            (&format!("{leaf}\u{feff}{issuer}"), &key),
            (&format!("subject=a\n{leaf}\n# CA\n{issuer}{leaf}"), &key),
            (&chain.replace('\n', "\r\n"), &key.replace('\n', "\r\n")),
            (&indented, &indented),
            (&clean, &clean),
            (&leaf, &format!("{}{chain}", key.trim_end())),
        ] {
            assert_eq!(bundle(chain, key).unwrap().0, clean, "{chain}");
        }
        for damaged in [
            issuer.replace("-----BEGIN", "----BEGIN"),
            issuer.replace("CERTIFICATE", "TRUSTED CERTIFICATE"),
            issuer[..100].to_string(),
            issuer.chars().flat_map(|char| [char, '\0']).collect(),
        ] {
            let error = bundle(&format!("{leaf}{damaged}"), &key).unwrap_err();
            assert!(
                matches!(error, CertificateError::Unreadable(_)),
                "{damaged}: {error}"
            );
        }
    }
}
