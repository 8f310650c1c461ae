//! Publishes the TXT records of an order's DNS challenges, waits until they are visible, and removes them
//! when the order has ended. All progress is stored, so another leader can continue at any step.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_manager::{Clock, ControlError};
use skep_model::SecretOrConfigKind;
use skep_orchestrator::state::ClusterState;
use tokio::time::Instant;

use super::store::CertificateStore;
use crate::core::dns_challenge::{DnsChallenge, InvalidSecret};
use crate::core::dns_record::{Delay, DnsRecord, Operation, StoredRecord, delay, record_name};
use crate::core::inventory::Inventory;
use crate::core::order_action::PendingChallenge;
use crate::error_format::chain;
use crate::io::dns_client::{DnsClient, DnsError};
use crate::io::dns_provider::{self, ProviderError};

/// The time budget for removing records in one reconcile pass. Once it is used up, no further removal starts,
/// so that a hanging provider cannot stall other orders.
const CLEANUP_BUDGET: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error("the domain of {0} has no DNS provider any more")]
    NoProvider(String),
    #[error(transparent)]
    InvalidSecret(#[from] InvalidSecret),
    #[error("follow the CNAME of {0}")]
    Cname(String, #[source] DnsError),
    #[error(transparent)]
    Provider(#[from] ProviderError),
}

pub enum Readiness<'a> {
    /// All records are visible, or the order needs none.
    Ready,
    /// The stored records have changed. The next pass continues with them.
    Changed,
    /// The record for this domain is not visible.
    Delayed(&'a str, Delay),
}

pub struct DnsSolver<'a> {
    pub store: &'a CertificateStore,
    pub inventory: &'a Inventory,
    pub clock: &'a Clock,
}

impl DnsSolver<'_> {
    /// Runs the next step in publishing the TXT records for an order's challenges.
    pub async fn prepare<'c>(
        &self,
        challenges: &'c [PendingChallenge],
    ) -> Result<Readiness<'c>, ControlError> {
        let mut added = Vec::new();
        let mut has_changed = false;
        for challenge in challenges {
            let Some(value) = &challenge.dns_value else {
                continue;
            };
            let mut records = self.inventory.dns_records.iter();
            let result = match records.find(|stored| stored.record.value == *value) {
                None => self.store_record(&challenge.domain, value).await,
                Some(stored) if stored.record.added_at.is_none() => self.add(stored).await,
                Some(stored) => {
                    added.push((challenge.domain.as_str(), &stored.record));
                    continue;
                }
            };
            match result {
                Ok(()) => has_changed = true,
                Err(RecordError::Control(error)) => return Err(error),
                Err(error) => return Ok(Readiness::Delayed(&challenge.domain, Delay::Fail(chain(&error)))),
            }
        }
        if has_changed {
            return Ok(Readiness::Changed);
        }
        for (domain, record) in added {
            if let Some(delay) = self.check(record).await {
                return Ok(Readiness::Delayed(domain, delay));
            }
        }
        Ok(Readiness::Ready)
    }

    fn config(&self, domain: &str) -> Result<&DnsChallenge, RecordError> {
        let stored = self.inventory.dns_challenges.find(domain);
        let stored = stored.ok_or_else(|| RecordError::NoProvider(domain.to_string()))?;
        stored.parsed.as_ref().map_err(|error| (*error).into())
    }

    async fn store_record(&self, domain: &str, value: &str) -> Result<(), RecordError> {
        let config = self.config(domain)?;
        let mut name = record_name(domain);
        if config.follow_cname {
            let target = async {
                let resolver = DnsClient::resolver(config.resolver).await?;
                resolver.follow_cname(&name).await
            };
            name = target
                .await
                .map_err(|error| RecordError::Cname(record_name(domain), error))?;
        }
        let record = DnsRecord {
            domain: domain.to_string(),
            name,
            value: value.to_string(),
            ..DnsRecord::default()
        };
        Ok(self.store.create_record(&record).await?)
    }

    async fn apply(&self, operation: Operation, record: &DnsRecord) -> Result<(), RecordError> {
        let provider = &self.config(&record.domain)?.provider;
        Ok(dns_provider::apply(provider, operation, record, self.clock.now_s()).await?)
    }

    async fn add(&self, stored: &StoredRecord) -> Result<(), RecordError> {
        self.apply(Operation::Add, &stored.record).await?;
        let record = DnsRecord {
            added_at: Some(self.clock.now_s()),
            removal_error: None,
            remove_at: 0,
            ..stored.record.clone()
        };
        Ok(self.store.save_record(stored, &record).await?)
    }

    /// Returns `None` if the ACME server can see the record.
    async fn check(&self, record: &DnsRecord) -> Option<Delay> {
        let config = match self.config(&record.domain) {
            Ok(config) => config,
            Err(error) => return Some(Delay::Fail(chain(&error))),
        };
        let age_s = self.clock.now_s() - record.added_at.unwrap_or_default();
        if let Some(wait_s) = config.wait_s {
            // Use `<=`, because both timestamps are rounded down to seconds. The real age may be almost a
            // second less than `age_s`.
            return (age_s <= wait_s).then_some(Delay::Wait);
        }
        let checked = async {
            let resolver = DnsClient::resolver(config.resolver).await?;
            resolver.check_txt(&record.name, &record.value).await
        };
        checked.await.err().map(|error| delay(age_s, &chain(&error)))
    }

    /// Removes the records that no in-flight order needs. If ordering is off or blocked, all records count as
    /// unneeded.
    pub async fn clean_up(&self, state: &ClusterState, is_ordering: bool) {
        let orders = self.inventory.orders.iter();
        let in_flight = orders.filter(|order| is_ordering && order.progress.is_in_flight());
        let needed: BTreeSet<&String> = in_flight.flat_map(|order| &order.names).collect();
        let started = Instant::now();
        for stored in &self.inventory.dns_records {
            if started.elapsed() > CLEANUP_BUDGET {
                break;
            }
            if !needed.contains(&stored.record.domain)
                && stored.is_removal_due(&self.inventory.dns_challenges, self.clock.now_s())
                && let Err(error) = self.remove(state, stored).await
            {
                tracing::warn!(error = %chain(&error), "store the removal of a TXT record");
            }
        }
    }

    async fn remove(&self, state: &ClusterState, stored: &StoredRecord) -> Result<(), ControlError> {
        let mut reason = "its order has ended";
        if let Err(error) = self.apply(Operation::Remove, &stored.record).await {
            let error = chain(&error);
            tracing::warn!(name = stored.record.name, error, "remove a TXT record");
            if let Some(record) =
                stored.removal_failed(&self.inventory.dns_challenges, error, self.clock.now_s())
            {
                return self.store.save_record(stored, &record).await;
            }
            reason = "its TXT record could not be removed for a day";
        }
        self.store
            .remove(state, SecretOrConfigKind::Config, &stored.id, reason)
            .await
    }
}
