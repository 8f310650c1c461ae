//! Creates root certificates and signs node certificates. Decides which keys are accepted, and sets the
//! default of `--cert-expiry` (also in `control/model/src/cluster_spec.rs`). `server/ca.rs` decides who gets
//! a certificate.
//!
//! Every certificate is valid from 1970 on, so even a node with a wrong clock never sees a start date in the
//! future. A root certificate does not expire; a new one replaces it (`docker swarm ca --rotate`).

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData,
};
use skep_model::{Cluster, ClusterSpec, LogPosition, Node, NodeId, Subject};
use time::{Duration, OffsetDateTime};

use super::subject::{SERIAL_NUMBER, key_digest, role_name, serial_number};

/// The default lifetime of a node certificate: 90 days, like swarmkit's `DefaultNodeCertExpiration`.
pub const DEFAULT_NODE_CERT_LIFETIME: Duration = Duration::days(90);

/// How long the swarm's node certificates are valid.
pub fn node_cert_lifetime(spec: &ClusterSpec) -> Duration {
    match spec.ca.node_cert_expiry {
        0 => DEFAULT_NODE_CERT_LIFETIME,
        nanos => Duration::nanoseconds(nanos),
    }
}

/// The expiry date that means "no expiry": 9999-12-31T23:59:59Z in Unix seconds (RFC 5280, 4.1.2.5).
const NO_EXPIRY: i64 = 253_402_300_799;

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("create the root certificate")]
    MakeRoot(#[source] rcgen::Error),
    #[error("load the root key")]
    LoadRoot(#[source] rcgen::Error),
    #[error("read the certificate signing request")]
    Request(#[source] rcgen::Error),
    #[error("the certificate signing request's key is not ECDSA P-256")]
    KeyType,
    #[error("create a key and a certificate signing request")]
    MakeRequest(#[source] rcgen::Error),
    #[error("sign the certificate of node {node_id}")]
    Sign {
        node_id: NodeId,
        #[source]
        source: rcgen::Error,
    },
}

/// Root certificate and key.
pub struct Authority {
    pub root_pem: String,
    pub root_key_pem: String,
}

/// A certificate signing request. Only its key is used; its subject, names and CA flag are ignored.
pub struct SigningRequest(CertificateSigningRequestParams);

impl SigningRequest {
    /// Parses a PEM request and verifies its self-signature. Fails for keys other than ECDSA P-256.
    pub fn from_pem(csr_pem: &str) -> Result<SigningRequest, AuthorityError> {
        let request = CertificateSigningRequestParams::from_pem(csr_pem).map_err(AuthorityError::Request)?;
        if request.public_key.algorithm() != &PKCS_ECDSA_P256_SHA256 {
            return Err(AuthorityError::KeyType);
        }
        Ok(SigningRequest(request))
    }

    /// The SHA-256 of the public key, as in [`skep_model::CertClaims::key`].
    pub fn key_digest(&self) -> Vec<u8> {
        key_digest(&self.0.public_key.subject_public_key_info())
    }
}

impl Authority {
    /// Generates a self-signed root with an ECDSA P-256 key.
    pub fn generate() -> Result<Authority, AuthorityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(AuthorityError::MakeRoot)?;
        let certificate = root_params()
            .self_signed(&key)
            .map_err(AuthorityError::MakeRoot)?;
        Ok(Authority {
            root_pem: certificate.pem(),
            root_key_pem: key.serialize_pem(),
        })
    }

    /// Uses this root CA to sign the public key of the root CA `other`, and returns the cross-signed
    /// certificate as PEM. With it, a node that trusts only this root can verify the certificates that
    /// `other` issues.
    pub fn cross_sign(&self, other: &Authority) -> Result<String, AuthorityError> {
        let other_key = KeyPair::from_pem(&other.root_key_pem).map_err(AuthorityError::LoadRoot)?;
        let certificate = root_params().signed_by(&other_key, &self.issuer()?);
        Ok(certificate.map_err(AuthorityError::MakeRoot)?.pem())
    }

    /// Issues a PEM certificate for the request's key and the given subject. `now` is in Unix seconds.
    pub fn sign(
        &self,
        request: &SigningRequest,
        subject: &Subject,
        now: i64,
        lifetime: Duration,
    ) -> Result<String, AuthorityError> {
        let sign_error = |source| AuthorityError::Sign {
            node_id: subject.node_id.clone(),
            source,
        };
        let role = role_name(subject.role());
        let names = vec![role.to_string(), subject.node_id.to_string()];
        let mut params = CertificateParams::new(names).map_err(sign_error)?;
        params.not_before = date(0);
        params.not_after = date(now.saturating_add(lifetime.whole_seconds()));
        params.distinguished_name = DistinguishedName::new();
        let name = &mut params.distinguished_name;
        name.push(DnType::CommonName, subject.node_id.as_str());
        name.push(DnType::OrganizationalUnitName, role);
        name.push(DnType::OrganizationName, subject.cluster_id.as_str());
        name.push(
            DnType::CustomDnType(SERIAL_NUMBER.to_vec()),
            serial_number(subject, now.max(0)),
        );
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let certificate = params
            .signed_by(&request.0.public_key, &self.issuer()?)
            .map_err(sign_error)?;
        Ok(certificate.pem())
    }

    fn issuer(&self) -> Result<Issuer<'_, KeyPair>, AuthorityError> {
        let key = KeyPair::from_pem(&self.root_key_pem).map_err(AuthorityError::LoadRoot)?;
        Issuer::from_ca_cert_pem(&self.root_pem, key).map_err(AuthorityError::LoadRoot)
    }
}

/// Issues a PEM certificate for a node, signed by the swarm's root. During a root rotation, the new root
/// signs instead, and its cross-signed certificate is appended. `since` is the log position of the state from
/// which `node` was read. `now` is in Unix seconds.
pub fn issue_node_certificate(
    cluster: &Cluster,
    node: &Node,
    since: LogPosition,
    request: &SigningRequest,
    now: i64,
) -> Result<String, AuthorityError> {
    let (root_pem, key, chain) = match &cluster.root_rotation {
        Some(rotation) => (
            &rotation.ca_cert,
            &rotation.ca_key,
            rotation.cross_signed.as_str(),
        ),
        None => (&cluster.root_ca_cert, &cluster.root_ca_key, ""),
    };
    let authority = Authority {
        root_pem: root_pem.clone(),
        root_key_pem: key.clone(),
    };
    let subject = Subject {
        node_id: node.id.clone(),
        cluster_id: cluster.id.clone(),
        // Use the node's actual role, not the desired role in its spec. A node remains a manager until it has
        // left Raft.
        raft_id: node.raft_id,
        since,
    };
    let leaf = authority.sign(request, &subject, now, node_cert_lifetime(&cluster.spec))?;
    Ok(format!("{leaf}{chain}"))
}

/// Converts Unix seconds to a date, clamped to the range of a certificate.
fn date(unix_s: i64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(unix_s.clamp(0, NO_EXPIRY)).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

fn root_params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.not_before = date(0);
    params.not_after = date(NO_EXPIRY);
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "swarm-ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params
}

/// Generates a key and a signing request for it: `(key PEM, request PEM)`.
pub fn generate_csr() -> Result<(String, String), AuthorityError> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(AuthorityError::MakeRequest)?;
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let request = params
        .serialize_request(&key)
        .map_err(AuthorityError::MakeRequest)?;
    let request_pem = request.pem().map_err(AuthorityError::MakeRequest)?;
    Ok((key.serialize_pem(), request_pem))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;
    use skep_model::Role;

    use super::*;
    use crate::ca::subject::parse_claims;

    fn subject(raft_id: u64) -> Subject {
        Subject {
            node_id: "node1".into(),
            cluster_id: "cluster1".into(),
            raft_id,
            since: LogPosition {
                generation: 1,
                index: 7,
            },
        }
    }

    #[test]
    fn certificate_contains_issued_claims() {
        let now = 1_800_000_000;
        let authority = Authority::generate().unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let mut forged = CertificateParams::new(vec!["swarm-manager".to_string()]).unwrap();
        forged
            .distinguished_name
            .push(DnType::OrganizationalUnitName, "swarm-manager");
        forged.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let csr = forged.serialize_request(&key).unwrap().pem().unwrap();
        let request = SigningRequest::from_pem(&csr).unwrap();
        let pem = authority
            .sign(&request, &subject(0), now, DEFAULT_NODE_CERT_LIFETIME)
            .unwrap();
        let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let read = parse_claims(&der).unwrap();
        assert_eq!((&read.subject, read.subject.role()), (&subject(0), Role::Worker));
        assert_eq!((read.issued, read.not_after), (now, now + 90 * 86400));
        assert_eq!(read.key, request.key_digest());
        let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
        assert!(!parsed.is_ca());
        assert_eq!(parsed.validity().not_before.timestamp(), 0);
        let alternative = parsed.subject_alternative_name().unwrap().unwrap();
        assert_eq!(alternative.value.general_names.len(), 2);
    }

    #[test]
    fn certificate_parses_for_any_clock_value() {
        let authority = Authority::generate().unwrap();
        let request = SigningRequest::from_pem(&generate_csr().unwrap().1).unwrap();
        for now in [i64::MIN, -1, 0, NO_EXPIRY, i64::MAX] {
            let pem = authority
                .sign(&request, &subject(3), now, DEFAULT_NODE_CERT_LIFETIME)
                .unwrap();
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
            assert_eq!(parse_claims(&der).unwrap().subject, subject(3), "{now}");
        }
    }

    #[test]
    fn rejects_wrong_key_type_and_malformed_csr() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let csr = CertificateParams::default()
            .serialize_request(&key)
            .unwrap()
            .pem()
            .unwrap();
        assert!(matches!(
            SigningRequest::from_pem(&csr),
            Err(AuthorityError::KeyType)
        ));
        assert!(matches!(
            SigningRequest::from_pem("nonsense"),
            Err(AuthorityError::Request(_))
        ));
    }
}
