//! Stores certificates, orders and related data as secrets and configs of the swarm, with the labels of `core/stock.rs`.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::json;
use skep_manager::{ControlError, Manager};
use skep_model::id::object_id;
use skep_model::*;
use skep_orchestrator::gateway::{ACCOUNT, CERTIFICATE, CHALLENGE, ORDER};
use skep_orchestrator::state::ClusterState;

use crate::core::names::{Names, stored_as, title};
use crate::core::progress::Progress;
use crate::core::settings::Server;
use crate::core::stand::Proof;
use crate::core::stock::{ACME, Order, PROGRESS};

pub struct Shelf {
    manager: Arc<Manager>,
}

type Done = Result<(), ControlError>;

impl Shelf {
    pub fn new(manager: Arc<Manager>) -> Shelf {
        Shelf { manager }
    }

    async fn create<const N: usize>(
        &self,
        kind: PayloadKind,
        name: String,
        data: impl Into<Bytes>,
        labels: [(&str, &str); N],
    ) -> Done {
        let labels = labels.map(|(name, value)| (name.to_string(), value.to_string()));
        let change = CreatePayload {
            kind: kind.into(),
            id: object_id(rand::random()),
            spec: PayloadSpec {
                name,
                labels: labels.into(),
                data: data.into(),
                templating: None,
            },
        };
        match self
            .manager
            .propose_as_leader(Change::CreatePayload(change))
            .await
        {
            // The name is derived from the content, so the same object is already stored: by another leader, or by an attempt whose response was lost.
            Err(ControlError::Refused(refused)) if refused.code() == Code::AlreadyExists => Ok(()),
            done => done.map(drop),
        }
    }

    pub async fn remove(&self, state: &ClusterState, kind: PayloadKind, id: &str, reason: &str) -> Done {
        let name = state
            .payloads(kind)
            .get(id)
            .map(|payload| payload.spec.name.as_str());
        tracing::info!(name, reason, "remove a {}", kind.word());
        let change = RemovePayload {
            kind: kind.into(),
            id: id.to_string(),
        };
        self.manager
            .propose_as_leader(Change::RemovePayload(change))
            .await
            .map(drop)
    }

    /// Stores an order that is to be placed. The same names never have two orders.
    pub async fn begin(&self, names: &Names, key: String, progress: &Progress) -> Done {
        let title = title(names);
        let name = stored_as("gateway-order", &title, title.as_bytes());
        let labels = [
            (ORDER, title.as_str()),
            (ACME, &progress.server),
            (PROGRESS, &text(progress)),
        ];
        self.create(PayloadKind::Secret, name, key, labels).await
    }

    /// Stores an order's progress. Refused if another leader has changed the order meanwhile.
    pub async fn note(&self, order: &Order, progress: &Progress) -> Done {
        let mut spec = order.spec.clone();
        // The data cannot change, and need not be written to the log again.
        spec.data = Bytes::new();
        spec.labels.insert(PROGRESS.to_string(), text(progress));
        let change = UpdatePayload {
            kind: PayloadKind::Secret.into(),
            id: order.id.clone(),
            version: order.version,
            spec,
        };
        self.manager
            .propose_as_leader(Change::UpdatePayload(change))
            .await
            .map(drop)
    }

    pub async fn answer(&self, server: &str, proof: &Proof) -> Done {
        let name = stored_as("gateway-answer", &proof.domain, proof.authorization.as_bytes());
        let labels = [(CHALLENGE, proof.domain.as_str()), (ACME, server)];
        self.create(PayloadKind::Config, name, proof.authorization.clone(), labels)
            .await
    }

    pub async fn certificate(&self, names: &Names, pem: String, server: &str) -> Done {
        let title = title(names);
        let name = stored_as("gateway", &title, pem.as_bytes());
        let labels = [(CERTIFICATE, title.as_str()), (ACME, server)];
        self.create(PayloadKind::Secret, name, pem, labels).await
    }

    pub fn account(&self, state: &ClusterState, server: &Server) -> Option<Bytes> {
        account(state, &server.url).map(|secret| secret.spec.data.clone())
    }

    pub async fn register(&self, server: &Server, account: String) -> Done {
        let host = server.url.split('/').nth(2).unwrap_or_default();
        let name = stored_as("gateway-account", host, account.as_bytes());
        let labels = [(ACCOUNT, server.url.as_str()), (ACME, &server.url)];
        self.create(PayloadKind::Secret, name, account, labels).await
    }

    pub async fn forget_account(&self, state: &ClusterState, server: &str) -> Done {
        match account(state, server) {
            Some(secret) => {
                self.remove(
                    state,
                    PayloadKind::Secret,
                    &secret.id,
                    "the server does not know this account",
                )
                .await
            }
            None => Ok(()),
        }
    }
}

fn account<'a>(state: &'a ClusterState, server: &str) -> Option<&'a Payload> {
    let is_meant = |secret: &&Arc<Payload>| secret.spec.labels.get(ACCOUNT).is_some_and(|url| url == server);
    state.secrets.values().find(is_meant).map(|secret| &**secret)
}

fn text(progress: &Progress) -> String {
    json!(progress).to_string()
}
