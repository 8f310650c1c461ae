//! Writes and reads the fields of a node certificate ([`CertClaims`]). CN, OU and O are the same as in
//! swarmkit. Skep adds the attribute `serialNumber`, which holds the swarm's generation and Raft index, the
//! node's Raft id, and the time of issue. `authority.rs` sets the certificate's lifetime.

use ring::digest::{SHA256, digest};
use skep_model::{CertClaims, LogPosition, Role, Subject};
use x509_parser::x509::AttributeTypeAndValue;

/// The OID of the subject attribute `serialNumber` (X.520).
pub(super) const SERIAL_NUMBER: [u64; 4] = [2, 5, 4, 5];

/// Formats the value of the attribute `serialNumber`. `issued` is in Unix seconds.
pub(super) fn serial_number(subject: &Subject, issued: i64) -> String {
    let LogPosition { generation, index } = subject.since;
    format!("{generation}.{index}.{}.{issued}", subject.raft_id)
}

/// The organizational unit (OU) for certificates with this role.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Manager => "swarm-manager",
        Role::Worker => "swarm-worker",
    }
}

/// SHA-256 of a public key (`SubjectPublicKeyInfo`).
pub(super) fn key_digest(public_key: &[u8]) -> Vec<u8> {
    digest(&SHA256, public_key).as_ref().to_vec()
}

/// Parses a DER certificate. Returns `None` if it is not a node certificate. Does not verify the signature,
/// because the certificate was either verified by TLS or read from this node's own file.
pub fn parse_claims(der: &[u8]) -> Option<CertClaims> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let name = certificate.subject();
    let serial = x509_parser::oid_registry::OID_X509_SERIALNUMBER;
    let (since, raft_id, issued) = parse_serial_number(&single_value(name.iter_by_oid(&serial))?)?;
    let subject = Subject {
        node_id: single_value(name.iter_common_name())?.into(),
        cluster_id: single_value(name.iter_organization())?.into(),
        raft_id,
        since,
    };
    let role_matches = single_value(name.iter_organizational_unit())? == role_name(subject.role());
    role_matches.then(|| CertClaims {
        subject,
        issued,
        not_after: certificate.validity().not_after.timestamp(),
        key: key_digest(certificate.public_key().raw),
    })
}

/// The value of an attribute that occurs exactly once.
fn single_value<'a>(mut values: impl Iterator<Item = &'a AttributeTypeAndValue<'a>>) -> Option<String> {
    let value = values.next()?.as_str().ok()?.to_string();
    values.next().is_none().then_some(value)
}

fn parse_serial_number(text: &str) -> Option<(LogPosition, u64, i64)> {
    let mut parts = text.split('.');
    let mut number = || parts.next()?.parse::<u64>().ok();
    let generation = number()?;
    let index = number()?;
    let raft_id = number()?;
    let issued = number()?;
    let is_exhausted = parts.next().is_none();
    let since = LogPosition { generation, index };
    is_exhausted.then_some((since, raft_id, i64::try_from(issued).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serial_number_round_trips() {
        let subject = Subject {
            node_id: "n".into(),
            cluster_id: "c".into(),
            raft_id: 4,
            since: LogPosition {
                generation: 2,
                index: 120,
            },
        };
        let text = serial_number(&subject, 1_800_000_000);
        assert_eq!(text, "2.120.4.1800000000");
        assert_eq!(
            parse_serial_number(&text),
            Some((subject.since, 4, 1_800_000_000))
        );
        for bad in ["", "1", "2.120.4", "2.120.4.1.5", "2.120.-4.1", "a.b.c.d"] {
            assert_eq!(parse_serial_number(bad), None, "{bad}");
        }
    }

    #[test]
    fn non_certificate_has_no_claims() {
        assert!(parse_claims(b"no certificate").is_none());
    }
}
