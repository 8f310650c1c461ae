//! The TXT records of DNS challenges: how long an order waits for one, and when one is removed. A record is
//! stored in the swarm before it is sent to the DNS provider, so that any later leader can remove it.

use serde::{Deserialize, Serialize};
use skep_model::{SecretOrConfigId, SecretOrConfigSpec};

use super::dns_challenge::DnsChallenges;

/// The label of a record's config. Its value is a [`DnsRecord`] in JSON.
pub const DNS_RECORD_LABEL: &str = "skep.gateway.dns-record";
/// The TTL of a record, in seconds. It is the lowest that Cloudflare allows.
pub const TTL_S: u32 = 60;
/// Seconds after which users are shown why an order still waits for its record.
const REPORT_DELAY: i64 = 10;
/// Seconds after which an order fails if a name server still lacks its record.
const PROPAGATION_TIMEOUT: i64 = 300;
/// Seconds between two attempts to remove a record.
const REMOVAL_RETRY_DELAY: i64 = 600;
/// The age in seconds after which a record that cannot be removed is forgotten.
const REMOVAL_TIMEOUT: i64 = 24 * 3600;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsRecord {
    /// The name or wildcard that the record validates.
    pub domain: String,
    /// The record's own name, without a final dot.
    pub name: String,
    pub value: String,
    /// When the provider accepted the record, in Unix seconds.
    pub added_at: Option<i64>,
    /// Why the last attempt to remove the record failed.
    pub removal_error: Option<String>,
    /// The earliest time for the next attempt to remove the record, in Unix seconds.
    pub remove_at: i64,
    /// The provider's [`DnsChallenges::version`] at the time of the failed removal.
    pub provider_version: Option<u64>,
}

#[derive(Clone, Debug, Default)]
pub struct StoredRecord {
    /// The config's id.
    pub id: SecretOrConfigId,
    /// Raft index of the last change.
    pub version: u64,
    /// When the config was created, in Unix seconds.
    pub created_at: i64,
    pub spec: SecretOrConfigSpec,
    pub record: DnsRecord,
}

/// A request to a DNS provider. It affects a single TXT value, because one name can have several values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Add,
    Remove,
}

/// What an order does while a record is not visible.
#[derive(Debug, PartialEq, Eq)]
pub enum Delay {
    Wait,
    /// Wait, and show the reason to users.
    Report(String),
    Fail(String),
}

/// The name of the TXT record for a name or wildcard. A domain and its wildcard share it.
pub fn record_name(domain: &str) -> String {
    format!("_acme-challenge.{}", domain.strip_prefix("*.").unwrap_or(domain))
}

/// Decides what to do about a record that is still not visible `age_s` seconds after it was added.
pub fn delay(age_s: i64, reason: &str) -> Delay {
    match age_s {
        ..REPORT_DELAY => Delay::Wait,
        REPORT_DELAY..PROPAGATION_TIMEOUT => Delay::Report(format!("waiting for DNS: {reason}")),
        _ => Delay::Fail(format!(
            "{reason}, after {} minutes. If the managers cannot query the public zone, set --resolver or --wait",
            PROPAGATION_TIMEOUT / 60
        )),
    }
}

impl StoredRecord {
    /// Whether it is time to remove a TXT record that no order needs. After a failed removal, the next
    /// attempt waits until `remove_at`, or until the user changes the DNS provider's settings.
    pub fn is_removal_due(&self, challenges: &DnsChallenges, now: i64) -> bool {
        now >= self.record.remove_at
            || challenges.version([&self.record.domain]) != self.record.provider_version
    }

    /// The record after a failed removal, or `None` if it is time to give up.
    pub fn removal_failed(&self, challenges: &DnsChallenges, error: String, now: i64) -> Option<DnsRecord> {
        (now - self.created_at < REMOVAL_TIMEOUT).then(|| DnsRecord {
            // The provider may have removed the record despite the error. Mark the record as not added, so
            // that an order that needs the same TXT value adds it again.
            added_at: None,
            removal_error: Some(error),
            remove_at: now + REMOVAL_RETRY_DELAY,
            provider_version: challenges.version([&self.record.domain]),
            ..self.record.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_record_is_reported_and_then_fails_the_order() {
        assert_eq!(delay(-5, "no"), Delay::Wait);
        assert_eq!(delay(299, "no"), Delay::Report("waiting for DNS: no".into()));
        assert!(matches!(delay(300, "no"), Delay::Fail(text) if text.starts_with("no, after 5 minutes")));
    }

    #[test]
    fn a_removal_is_retried_for_a_day() {
        let mut stored = StoredRecord::default();
        stored.record.domain = "*.example.com".into();
        stored.record.added_at = Some(1);
        let old = DnsChallenges::for_tests(&[("example.com", 4)]);
        assert!(stored.is_removal_due(&old, 10));
        stored.record = stored.removal_failed(&old, "refused".into(), 10).unwrap();
        assert_eq!(stored.record.added_at, None);
        assert!(!stored.is_removal_due(&old, 609));
        assert!(stored.is_removal_due(&old, 610));
        assert_eq!(stored.removal_failed(&old, "refused".into(), 24 * 3600), None);
    }

    #[test]
    fn new_provider_resets_removal_backoff() {
        let old = DnsChallenges::for_tests(&[("example.com", 4)]);
        let new = DnsChallenges::for_tests(&[("example.com", 6)]);
        let mut stored = StoredRecord::default();
        stored.record.domain = "example.com".into();
        stored.record = stored.removal_failed(&old, "refused".into(), 10).unwrap();
        stored.version = 7;
        assert!(stored.is_removal_due(&new, 11));
    }
}
