//! Sends alerts about health issues in the swarm to the user's webhook (`skep alert on`).
//! `control/orchestrator/src/conditions.rs` finds the issues, `alerts/core/tracker.rs` decides when to send
//! an alert, and `alerts/core/message.rs` builds the message.
//!
//! Only the leader sends alerts. It records the sent alerts in the swarm (`alerts/core/webhook.rs`), so the
//! next leader does not repeat them. An alert is sent twice only if the leader dies after sending it and
//! before recording it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use skep_api::ApiError;
use skep_host::error_format::chain;
use skep_manager::run_while_leader;
use skep_manager::{ControlError, Manager};
use skep_model::api::alerts::{AlertStatus, AlertTest};
use skep_model::{Change, NodeId, SecretOrConfigId, SecretOrConfigKind, UpdateSecretOrConfig};
use skep_orchestrator::conditions::{Evidence, HealthIssue, assess, silences};
use skep_orchestrator::state::ClusterState;
use tokio::time::sleep;

use self::core::message::{first_message, message, test_message};
use self::core::status::alert_status;
use self::core::tracker::AlertTracker;
use self::core::webhook::{SENT_LABEL, StoredAlerts, host, stored_alerts};
use crate::data_sources::{HostContext, NodeContext};
use crate::health;

pub mod core;
mod io;

/// The poll interval is `alert delay / POLL_INTERVAL_DIVISOR`, clamped to the limits below. The alert delay
/// is how long an issue must last before an alert is sent.
const POLL_INTERVAL_DIVISOR: u32 = 24;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Sends alerts whenever this node is the leader. Never returns.
pub async fn run(host_context: HostContext, context: NodeContext) {
    run_while_leader(context.manager.clone(), |manager| {
        run_as_leader(&host_context, &context, manager)
    })
    .await;
}

/// Sends alerts until the manager stops. While alerts are off, only waits for them to be turned on.
async fn run_as_leader(host_context: &HostContext, context: &NodeContext, manager: Arc<Manager>) {
    let mut states = manager.state();
    loop {
        let is_on = |state: &Arc<ClusterState>| stored_alerts(state).is_some();
        let Ok(on) = states.wait_for(is_on).await.map(|state| stored_alerts(&state)) else {
            return;
        };
        if let Some(stored) = on {
            let alerter = Alerter {
                host_context,
                context,
                manager: &manager,
                secret_id: stored.secret.id.clone(),
                tracker: stored.tracker.clone(),
                cache: health::Cache::default(),
            };
            alerter.run().await;
        }
    }
}

/// Watches the swarm for one webhook.
struct Alerter<'a> {
    host_context: &'a HostContext,
    context: &'a NodeContext,
    manager: &'a Manager,
    /// Id of the secret that holds the webhook.
    secret_id: SecretOrConfigId,
    tracker: AlertTracker,
    cache: health::Cache,
}

impl Alerter<'_> {
    /// Runs until the webhook is replaced or removed.
    async fn run(mut self) {
        loop {
            let state = self.manager.state().borrow().clone();
            let Some(stored) = stored_alerts(&state).filter(|stored| stored.secret.id == self.secret_id)
            else {
                return;
            };
            self.evaluate(&state, &stored).await;
            sleep((alert_delay(&stored) / POLL_INTERVAL_DIVISOR).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
                .await;
        }
    }

    async fn evaluate(&mut self, state: &Arc<ClusterState>, stored: &StoredAlerts) {
        let delay = stored.webhook.after;
        let now = self.host_context.clock.now_s();
        let evidence = health::gather_evidence(self.context, self.manager, state, &mut self.cache, now);
        // Stale evidence would hide all issues, and their alerts would be resolved by mistake.
        if evidence.is_stale {
            return;
        }
        self.tracker.forget(silences::active(state, evidence.time()));
        self.tracker
            .observe(alertable_issues(state, &evidence), now, delay);
        let due = self.tracker.due(now, delay);
        if due.is_some() || self.tracker.needs_first_message(now) {
            let swarm = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
            let body = due
                .as_ref()
                .map_or_else(|| first_message(swarm), |due| message(due, swarm));
            match io::post(&stored.webhook, &body).await {
                Ok(_) => self.tracker.record_sent(due.unwrap_or_default(), now),
                Err(error) => {
                    let error = chain(&error);
                    tracing::warn!(error, "cannot deliver an alert");
                    self.tracker.record_failure(&error, now);
                }
            }
        }
        let persistent = self.tracker.persistent_state(now, delay);
        if persistent != stored.tracker
            && let Err(error) = store_alert_state(self.manager, stored, &persistent).await
        {
            // The next poll retries.
            tracing::debug!(error = %chain(&error), "cannot store the alert state yet");
        }
    }
}

/// How long an issue must last before an alert is sent.
fn alert_delay(stored: &StoredAlerts) -> Duration {
    Duration::from_secs(stored.webhook.after.unsigned_abs())
}

fn alertable_issues(state: &ClusterState, evidence: &Evidence) -> Vec<HealthIssue> {
    let found = assess(state, evidence).issues.into_iter();
    found.filter(|issue| !issue.is_minor).collect()
}

async fn store_alert_state(
    manager: &Manager,
    stored: &StoredAlerts,
    tracker: &AlertTracker,
) -> Result<(), ControlError> {
    let mut spec = stored.secret.spec.clone();
    // Omit the secret's data. It is immutable, so it need not be written to the Raft log again.
    spec.data = Bytes::new();
    spec.labels
        .insert(SENT_LABEL.to_string(), json!(tracker).to_string());
    let change = UpdateSecretOrConfig {
        kind: SecretOrConfigKind::Secret.into(),
        id: stored.secret.id.clone(),
        version: stored.secret.meta.version,
        spec,
    };
    manager
        .propose_as_leader(Change::UpdateSecretOrConfig(change))
        .await
        .map(drop)
}

/// Returns the status for `skep alert ls`.
pub async fn list(context: &NodeContext, manager: &Manager, now: i64) -> Result<AlertStatus, ControlError> {
    manager.barrier().await?;
    let state = manager.state().borrow().clone();
    let evidence = health::gather_evidence(context, manager, &state, &mut health::Cache::default(), now);
    Ok(alert_status(&state, alertable_issues(&state, &evidence)))
}

/// Sends a test message from this node, and returns the server's response.
///
/// # Errors
/// Alerts are off, or the server did not accept the message.
pub async fn send_test(manager: &Manager, node_id: &NodeId) -> Result<AlertTest, ApiError> {
    let refused = |status, message| ApiError { status, message };
    let state = manager.state().borrow().clone();
    let off = || refused(409, "alerts are off: skep alert on URL".to_string());
    let webhook = stored_alerts(&state).ok_or_else(off)?.webhook;
    let swarm = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
    let node = state.name_of_node(node_id);
    let server = host(&webhook.url).unwrap_or_default();
    match io::post(&webhook, &test_message(swarm, node)).await {
        Ok(response) => Ok(AlertTest { server, response }),
        Err(error) => Err(refused(502, format!("{server}: {}", chain(&error)))),
    }
}
