//! Sends alerts about health issues in the swarm to the user's webhook (`skep alert set`). `swarm/src/core/faults.rs` defines the issues, `alerts/core/memory.rs` decides when to send an alert, and `alerts/core/message.rs` builds the message.
//!
//! Only the leader sends alerts. It records the sent alerts in the swarm (`alerts/core/webhook.rs`), so the next leader does not
//! repeat them. An alert is sent twice only if the leader dies after sending it and before recording it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::json;
use skep_api::{ApiError, measured_by};
use skep_host::causes::chain;
use skep_manager::leading::leading;
use skep_manager::{ControlError, Manager};
use skep_model::api::alerts::AlertTest;
use skep_model::{Change, PayloadKind, UpdatePayload};
use skep_orchestrator::faults::{Disks, Facts, Fault, find};
use skep_orchestrator::state::{ClusterState, node_name};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::core::memory::Memory;
use self::core::message::{message, test};
use self::core::shown::{Shown, shown};
use self::core::webhook::{SENT, Stored, host, stored};
use crate::context::HostContext;
use crate::faults;
use crate::measure::disks;

pub mod core;
mod io;

/// The poll interval is the alert delay divided by this, clamped to the limits below.
const LOOKS: u32 = 24;
const SHORTEST: Duration = Duration::from_millis(200);
const LONGEST: Duration = Duration::from_secs(5);
/// The interval for polling all nodes' disks is the alert delay divided by this, up to the limit below.
const DISK_LOOKS: u32 = 2;
const LONGEST_OF_DISKS: Duration = Duration::from_secs(60);
/// Max nodes queried concurrently.
const AT_ONCE: usize = 16;

/// Sends alerts whenever this node is the leader. Never returns.
pub async fn run(host_context: HostContext, node_id: String, manager: watch::Receiver<Option<Arc<Manager>>>) {
    leading(&node_id, manager, |manager| {
        work(&host_context, &node_id, manager)
    })
    .await;
}

/// Runs until the manager stops. While alerts are off, it only waits for them to be turned on.
async fn work(host_context: &HostContext, node_id: &str, manager: Arc<Manager>) {
    let mut states = manager.state();
    loop {
        let is_on = |state: &Arc<ClusterState>| stored(state).is_some();
        let Ok(on) = states.wait_for(is_on).await.map(|state| stored(&state)) else {
            return;
        };
        if let Some(stored) = on {
            let watch = Watch {
                host_context,
                node_id,
                manager: &manager,
                secret: stored.secret.id.clone(),
                memory: stored.memory.clone(),
                cache: faults::Cache::default(),
                disks: BTreeMap::new(),
                disks_at: None,
            };
            watch.run().await;
        }
    }
}

/// Watches the swarm for one webhook.
struct Watch<'a> {
    host_context: &'a HostContext,
    node_id: &'a str,
    manager: &'a Manager,
    /// Id of the secret that holds the webhook.
    secret: String,
    memory: Memory,
    cache: faults::Cache,
    /// By node id.
    disks: BTreeMap<String, Disks>,
    disks_at: Option<Instant>,
}

impl Watch<'_> {
    /// Runs until the webhook is replaced or removed.
    async fn run(mut self) {
        loop {
            let state = self.manager.state().borrow().clone();
            let Some(stored) = stored(&state).filter(|stored| stored.secret.id == self.secret) else {
                return;
            };
            self.look(&state, &stored).await;
            sleep((waiting(&stored) / LOOKS).clamp(SHORTEST, LONGEST)).await;
        }
    }

    async fn look(&mut self, state: &Arc<ClusterState>, stored: &Stored) {
        let (after, now) = (stored.webhook.after, self.host_context.clock.now_s());
        let pause = (waiting(stored) / DISK_LOOKS).min(LONGEST_OF_DISKS);
        if self.disks_at.is_none_or(|at| at.elapsed() >= pause) {
            self.disks = all_disks(self.host_context, self.node_id, self.manager, state).await;
            self.disks_at = Some(Instant::now());
        }
        let mut facts = faults::facts(self.manager, state, &mut self.cache, now);
        facts.disks.clone_from(&self.disks);
        self.memory.observe(worth_an_alert(state, &facts), now, after);
        if let Some(due) = self.memory.due(now, after) {
            let swarm = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
            match io::post(&stored.webhook, &message(&due, swarm)).await {
                Ok(_) => self.memory.sent(due, now),
                Err(error) => {
                    let error = chain(&error);
                    tracing::warn!(error, "cannot deliver an alert");
                    self.memory.failed(&error, now);
                }
            }
        }
        let kept = self.memory.kept(now, after);
        if kept != stored.memory
            && let Err(error) = note(self.manager, stored, &kept).await
        {
            // The next poll retries.
            tracing::debug!(error = %chain(&error), "cannot store the alert state yet");
        }
    }
}

/// How long an issue must last before an alert is sent.
fn waiting(stored: &Stored) -> Duration {
    Duration::from_secs(stored.webhook.after.unsigned_abs())
}

fn worth_an_alert(state: &ClusterState, facts: &Facts) -> Vec<Fault> {
    let found = find(state, facts).into_iter();
    found.filter(|fault| !fault.is_minor).collect()
}

async fn all_disks(
    host_context: &HostContext,
    own_id: &str,
    manager: &Manager,
    state: &ClusterState,
) -> BTreeMap<String, Disks> {
    let ready = state.ready_nodes();
    let asked: Vec<_> = ready
        .map(|node| async {
            let disks = match node.id == own_id {
                true => disks(host_context).await,
                false => measured_by(manager, &node.id).await?.host.disks,
            };
            Some((node.id.clone(), disks))
        })
        .collect();
    let found = stream::iter(asked).buffer_unordered(AT_ONCE);
    found.filter_map(|one| async { one }).collect().await
}

async fn note(manager: &Manager, stored: &Stored, memory: &Memory) -> Result<(), ControlError> {
    let mut spec = stored.secret.spec.clone();
    // The secret's data is immutable, so it need not be written to the log again.
    spec.data = Bytes::new();
    spec.labels.insert(SENT.to_string(), json!(memory).to_string());
    let change = UpdatePayload {
        kind: PayloadKind::Secret.into(),
        id: stored.secret.id.clone(),
        version: stored.secret.meta.version,
        spec,
    };
    manager
        .propose_as_leader(Change::UpdatePayload(change))
        .await
        .map(drop)
}

/// For `skep alert ls`.
pub async fn list(manager: &Manager, now: i64) -> Result<Shown, ControlError> {
    manager.barrier().await?;
    let state = manager.state().borrow().clone();
    let facts = faults::facts(manager, &state, &mut faults::Cache::default(), now);
    Ok(shown(&state, worth_an_alert(&state, &facts)))
}

/// Sends a test message from this node, and returns the server's response.
///
/// # Errors
/// Alerts are off, or the server did not accept the message.
pub async fn send_test(manager: &Manager, node_id: &str) -> Result<AlertTest, ApiError> {
    let refused = |status, message| ApiError { status, message };
    let state = manager.state().borrow().clone();
    let off = || refused(409, "alerts are off: skep alert set URL".to_string());
    let webhook = stored(&state).ok_or_else(off)?.webhook;
    let swarm = state.cluster.as_ref().map_or("", |cluster| &cluster.id);
    let node = state.nodes.get(node_id).map_or(node_id, |node| node_name(node));
    let server = host(&webhook.url).unwrap_or_default();
    match io::post(&webhook, &test(swarm, node)).await {
        Ok(answer) => Ok(AlertTest { server, answer }),
        Err(error) => Err(refused(502, format!("{server}: {}", chain(&error)))),
    }
}
