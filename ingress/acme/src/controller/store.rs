//! Stores certificates, orders and related data as secrets and configs of the swarm, with the labels of
//! `core/inventory.rs`.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use skep_manager::{ControlError, Manager};
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::gateway::{ACCOUNT_LABEL, CERTIFICATE_LABEL, CHALLENGE_LABEL, ORDER_LABEL};
use skep_orchestrator::state::ClusterState;
use skep_routing::certificate::Names;

use crate::core::dns_record::{DNS_RECORD_LABEL, DnsRecord, StoredRecord};
use crate::core::inventory::{ACME_LABEL, Order, PROGRESS_LABEL};
use crate::core::names::{object_name, title};
use crate::core::order_action::PendingChallenge;
use crate::core::order_progress::Progress;
use crate::core::settings::Server;

pub struct CertificateStore {
    manager: Arc<Manager>,
}

type StoreResult = Result<(), ControlError>;

impl CertificateStore {
    pub fn new(manager: Arc<Manager>) -> CertificateStore {
        CertificateStore { manager }
    }

    async fn propose(&self, change: Change) -> StoreResult {
        self.manager.propose_as_leader(change).await.map(drop)
    }

    async fn create<const N: usize>(
        &self,
        kind: SecretOrConfigKind,
        name: String,
        data: impl Into<Bytes>,
        labels: [(&str, &str); N],
    ) -> StoreResult {
        let labels = labels.map(|(name, value)| (name.to_string(), value.to_string()));
        let change = CreateSecretOrConfig {
            kind: kind.into(),
            id: object_id(rand::random()).into(),
            spec: SecretOrConfigSpec {
                name,
                labels: labels.into(),
                data: data.into(),
                templating: None,
            },
        };
        match self.propose(Change::CreateSecretOrConfig(change)).await {
            // The name is derived from the content, so the same object is already stored: by another leader,
            // or by an attempt whose response was lost.
            Err(ControlError::Refused(refused)) if refused.code() == Code::AlreadyExists => Ok(()),
            result => result,
        }
    }

    pub async fn remove(
        &self,
        state: &ClusterState,
        kind: SecretOrConfigKind,
        id: &SecretOrConfigId,
        reason: &str,
    ) -> StoreResult {
        let name = state
            .secrets_or_configs(kind)
            .get(id)
            .map(|payload| payload.spec.name.as_str());
        tracing::info!(name, reason, "remove a {}", kind.as_str());
        let change = RemoveSecretOrConfig {
            kind: kind.into(),
            id: id.clone(),
        };
        self.propose(Change::RemoveSecretOrConfig(change)).await
    }

    /// Stores an order before it is sent to the ACME server. There is at most one order per set of names.
    pub async fn create_order(&self, names: &Names, key: String, progress: &Progress) -> StoreResult {
        let title = title(names);
        let name = object_name("gateway-order", &title, title.as_bytes());
        let labels = [
            (ORDER_LABEL, title.as_str()),
            (ACME_LABEL, &progress.server),
            (PROGRESS_LABEL, &json!(progress).to_string()),
        ];
        self.create(SecretOrConfigKind::Secret, name, key, labels).await
    }

    /// Stores an order's progress if it has changed. Fails if another leader has changed the order meanwhile.
    pub async fn save_progress(&self, order: &Order, progress: &Progress) -> StoreResult {
        if *progress == order.progress {
            return Ok(());
        }
        let mut spec = order.spec.clone();
        // Leave out the secret's data. It cannot change, and need not be written to the Raft log again.
        spec.data = Bytes::new();
        spec.labels
            .insert(PROGRESS_LABEL.to_string(), json!(progress).to_string());
        let change = UpdateSecretOrConfig {
            kind: SecretOrConfigKind::Secret.into(),
            id: order.id.clone(),
            version: order.version,
            spec,
        };
        self.propose(Change::UpdateSecretOrConfig(change)).await
    }

    pub async fn publish_challenge(&self, server: &str, challenge: &PendingChallenge) -> StoreResult {
        let name = object_name(
            "gateway-challenge",
            &challenge.domain,
            challenge.authorization.as_bytes(),
        );
        let labels = [(CHALLENGE_LABEL, challenge.domain.as_str()), (ACME_LABEL, server)];
        self.create(
            SecretOrConfigKind::Config,
            name,
            challenge.authorization.clone(),
            labels,
        )
        .await
    }

    /// Stores a TXT record in the swarm. Call this before sending the record to the DNS provider.
    pub async fn create_record(&self, record: &DnsRecord) -> StoreResult {
        let name = object_name("gateway-record", &record.domain, record.value.as_bytes());
        let json = json!(record).to_string();
        let labels = [(DNS_RECORD_LABEL, json.as_str())];
        self.create(SecretOrConfigKind::Config, name, record.value.clone(), labels)
            .await
    }

    /// Updates a TXT record. Fails if another leader has changed it meanwhile.
    pub async fn save_record(&self, stored: &StoredRecord, record: &DnsRecord) -> StoreResult {
        let mut spec = stored.spec.clone();
        spec.labels
            .insert(DNS_RECORD_LABEL.to_string(), json!(record).to_string());
        let change = UpdateSecretOrConfig {
            kind: SecretOrConfigKind::Config.into(),
            id: stored.id.clone(),
            version: stored.version,
            spec,
        };
        self.propose(Change::UpdateSecretOrConfig(change)).await
    }

    pub async fn save_certificate(&self, names: &Names, pem: String, server: &str) -> StoreResult {
        let title = title(names);
        let name = object_name("gateway", &title, pem.as_bytes());
        let labels = [(CERTIFICATE_LABEL, title.as_str()), (ACME_LABEL, server)];
        self.create(SecretOrConfigKind::Secret, name, pem, labels).await
    }

    pub async fn save_account(&self, server: &Server, account: String) -> StoreResult {
        let host = server.url.split('/').nth(2).unwrap_or_default();
        let name = object_name("gateway-account", host, account.as_bytes());
        let labels = [(ACCOUNT_LABEL, server.url.as_str()), (ACME_LABEL, &server.url)];
        self.create(SecretOrConfigKind::Secret, name, account, labels)
            .await
    }

    pub async fn remove_account(&self, state: &ClusterState, server: &str) -> StoreResult {
        let Some(secret) = account(state, server) else {
            return Ok(());
        };
        let reason = "the server does not know this account";
        self.remove(state, SecretOrConfigKind::Secret, &secret.id, reason)
            .await
    }
}

/// Returns the secret that holds the credentials for the ACME server with this URL.
pub fn account<'a>(state: &'a ClusterState, server: &str) -> Option<&'a SecretOrConfig> {
    let mut secrets = state.secrets.values().map(|secret| &**secret);
    secrets.find(|secret| secret.spec.labels.get(ACCOUNT_LABEL).map(String::as_str) == Some(server))
}
