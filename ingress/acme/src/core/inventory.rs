//! The swarm stores certificates and related data as secrets and configs. This file reads them by their
//! labels:
//!
//! | label | on | meaning |
//! |---|---|---|
//! | `skep.gateway.certificate` | secret | a certificate with its key; the value names the certificate |
//! | `skep.gateway.order` | secret | the key of a certificate that is being ordered; the value lists the certificate's host names |
//! | `skep.gateway.progress` | the order's secret | the order's progress ([`Progress`]) |
//! | `skep.gateway.challenge` | config | the response to an ACME challenge; the value is the domain |
//! | `skep.gateway.account` | secret | the account with an ACME server; the value is the server |
//! | `skep.gateway.dns-challenge` | secret | a DNS provider, which the user has set; the value is the domain |
//! | `skep.gateway.dns-record` | config | the value is the TXT record of a DNS challenge |
//! | `skep.gateway.acme` | a certificate, order, challenge response or account | Skep created the object and will remove it; the value is the server, or `imported` |

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_model::{SecretOrConfig, SecretOrConfigId, SecretOrConfigSpec};
use skep_orchestrator::gateway::{CERTIFICATE_LABEL, CHALLENGE_LABEL, ORDER_LABEL};
use skep_orchestrator::state::ClusterState;
use skep_routing::certificate::{Certificate, CertificateError, Names, covers, read, wildcard};

use super::dns_challenge::DnsChallenges;
use super::dns_record::{DNS_RECORD_LABEL, StoredRecord};
use super::names::from_title;
use super::order_progress::Progress;

pub const ACME_LABEL: &str = "skep.gateway.acme";
pub const PROGRESS_LABEL: &str = "skep.gateway.progress";
/// The value of [`ACME_LABEL`] for a certificate that was imported from another ACME client.
pub const IMPORTED: &str = "imported";

#[derive(Clone, Debug, Default)]
pub struct Inventory {
    pub certificates: Vec<StoredCertificate>,
    pub orders: Vec<Order>,
    pub challenge_responses: Vec<ChallengeResponse>,
    pub dns_challenges: DnsChallenges,
    pub dns_records: Vec<StoredRecord>,
}

impl Inventory {
    /// Returns the certificates that can be parsed. Omits a certificate if another certificate covers its
    /// names and expires later.
    pub fn newest(&self) -> impl Iterator<Item = (&StoredCertificate, &Certificate)> {
        let by_name = self.by_name();
        self.readable().filter(move |(_, old)| {
            let first = old.names.first().map_or("", String::as_str);
            let mut longer = by_name
                .covering(first)
                .filter(|(_, other)| other.not_after > old.not_after);
            !longer.any(|(_, other)| old.names.iter().all(|name| covers(&other.names, name)))
        })
    }

    pub fn by_name(&self) -> NameIndex<'_> {
        let mut all: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for (stored, certificate) in self.readable() {
            for name in &certificate.names {
                all.entry(name).or_default().push((stored, certificate));
            }
        }
        NameIndex(all)
    }

    /// Returns the certificates that can be parsed.
    pub(crate) fn readable(&self) -> impl Iterator<Item = (&StoredCertificate, &Certificate)> {
        let stored = self.certificates.iter();
        stored.filter_map(|stored| Some((stored, stored.parsed.as_deref().ok()?)))
    }
}

/// An index of the parsed certificates by host name. A wildcard counts as a name.
#[derive(Debug)]
pub struct NameIndex<'a>(BTreeMap<&'a str, Vec<(&'a StoredCertificate, &'a Certificate)>>);

impl<'a> NameIndex<'a> {
    /// Returns the certificates that cover a name, including those that are not currently valid.
    pub fn covering(
        &self,
        name: &str,
    ) -> impl Iterator<Item = (&'a StoredCertificate, &'a Certificate)> + use<'a> {
        let exact = self.0.get(name).cloned().unwrap_or_default();
        let wildcard = wildcard(name).filter(|wildcard| wildcard != name);
        let wildcard = wildcard.and_then(|wildcard| self.0.get(wildcard.as_str()).cloned());
        exact.into_iter().chain(wildcard.unwrap_or_default())
    }
}

#[derive(Clone, Debug)]
pub struct StoredCertificate {
    /// The secret's id.
    pub id: SecretOrConfigId,
    /// The secret's name.
    pub name: String,
    pub title: String,
    /// Raft index of the last change.
    pub version: u64,
    /// When the secret was created, in Unix seconds.
    pub created_at: i64,
    /// The ACME server that issued the certificate, or [`IMPORTED`]. `None` for a user's own certificate,
    /// which Skep never renews or removes.
    pub acme: Option<String>,
    pub parsed: Result<Arc<Certificate>, CertificateError>,
}

#[derive(Clone, Debug)]
pub struct Order {
    /// The secret's id.
    pub id: SecretOrConfigId,
    /// Raft index of the last change.
    pub version: u64,
    /// The order's secret, whose data is the certificate's key in PEM.
    pub spec: SecretOrConfigSpec,
    pub names: Names,
    pub progress: Progress,
}

/// A stored response to an ACME challenge.
#[derive(Clone, Debug)]
pub struct ChallengeResponse {
    /// The config's id.
    pub id: SecretOrConfigId,
    /// Raft index of the last change.
    pub version: u64,
    pub domain: String,
    pub authorization: String,
}

/// Certificates that were already parsed, by the id of their secret. A secret's data never changes.
pub type ParseCache = BTreeMap<SecretOrConfigId, Result<Arc<Certificate>, CertificateError>>;

pub fn read_inventory(state: &ClusterState, cache: &mut ParseCache) -> Inventory {
    let records = state.configs.values().filter_map(|config| stored_record(config));
    let mut inventory = Inventory {
        dns_challenges: DnsChallenges::read(state),
        dns_records: records.collect(),
        ..Inventory::default()
    };
    cache.retain(|id, _| state.secrets.contains_key(id));
    for secret in state.secrets.values() {
        let labels = &secret.spec.labels;
        if let Some(title) = labels.get(CERTIFICATE_LABEL) {
            let parsed = cache
                .entry(secret.id.clone())
                .or_insert_with(|| read(&secret.spec.data).map(Arc::new));
            inventory.certificates.push(StoredCertificate {
                id: secret.id.clone(),
                name: secret.spec.name.clone(),
                title: title.clone(),
                version: secret.meta.version,
                created_at: created_at_s(secret),
                acme: labels.get(ACME_LABEL).cloned(),
                parsed: parsed.clone(),
            });
        } else if let Some(title) = labels.get(ORDER_LABEL) {
            let progress = labels.get(PROGRESS_LABEL).map(String::as_str).unwrap_or_default();
            inventory.orders.push(Order {
                id: secret.id.clone(),
                version: secret.meta.version,
                spec: secret.spec.clone(),
                names: from_title(title),
                progress: serde_json::from_str(progress).unwrap_or_default(),
            });
        }
    }
    for config in state.configs.values() {
        // Collect only the challenge responses that Skep created. Users manage their own configs.
        if config.spec.labels.contains_key(ACME_LABEL)
            && let Some(domain) = config.spec.labels.get(CHALLENGE_LABEL)
        {
            inventory.challenge_responses.push(ChallengeResponse {
                id: config.id.clone(),
                version: config.meta.version,
                domain: domain.clone(),
                authorization: String::from_utf8_lossy(&config.spec.data).into_owned(),
            });
        }
    }
    inventory
}

fn stored_record(config: &SecretOrConfig) -> Option<StoredRecord> {
    Some(StoredRecord {
        record: serde_json::from_str(config.spec.labels.get(DNS_RECORD_LABEL)?).ok()?,
        id: config.id.clone(),
        version: config.meta.version,
        created_at: created_at_s(config),
        spec: config.spec.clone(),
    })
}

fn created_at_s(payload: &SecretOrConfig) -> i64 {
    payload.meta.created_at.div_euclid(1_000_000_000)
}
