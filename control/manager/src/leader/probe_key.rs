//! Rotates the probe key whenever a node leaves or is removed. The nodes sign their liveness probes with this
//! key. Warns about nodes that take too long to adopt the new key. The steps of a key rotation are in
//! `control/orchestrator/src/network/probe_key.rs`.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_model::*;
use skep_orchestrator::network::probe_key::{lagging_nodes, next_step};
use tokio::time::{Instant, sleep};

use super::dispatcher::Dispatcher;
use super::log_access::Log;

/// How often the leader checks which nodes have applied the current step of the key rotation. This is also
/// the minimum time between two steps.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a step of the key rotation may take before the lagging nodes are logged.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// Advances the rotation of the probe key. Runs while this manager leads.
pub async fn rotate(log: Arc<impl Log>, dispatcher: Arc<Dispatcher>) {
    let mut state = log.state();
    let mut warn_at = Instant::now() + WARN_INTERVAL;
    loop {
        let current = state.borrow_and_update().clone();
        let cluster = current.cluster.as_ref();
        let rotation = cluster.and_then(|cluster| cluster.probe_key_rotation.as_ref());
        if rotation.is_none() && !cluster.is_some_and(|cluster| cluster.is_probe_key_exposed) {
            if state.changed().await.is_err() {
                return;
            }
            continue;
        }
        let applied_indexes = dispatcher.applied_indexes();
        if let Some(done) = next_step(&current, &applied_indexes) {
            propose_step(&*log, done).await;
            warn_at = Instant::now() + WARN_INTERVAL;
        } else if Instant::now() >= warn_at {
            warn_at = Instant::now() + WARN_INTERVAL;
            let since = rotation.map_or(0, |rotation| rotation.since);
            let nodes: Vec<&NodeId> = lagging_nodes(&current, &applied_indexes, since).collect();
            tracing::warn!(
                ?nodes,
                "the old probe key is still valid: these nodes are not down and have not taken the new one"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn propose_step(log: &impl Log, done: u64) {
    let step = RotateProbeKey {
        finished_step: done,
        key: rand::random::<[u8; 32]>().to_vec(),
    };
    match log.propose(Change::RotateProbeKey(step)).await {
        Ok(_) => tracing::debug!(done, "a step towards a new probe key"),
        // The next poll retries if needed.
        Err(error) => tracing::warn!(error = %chain(&error), "replace the probe key"),
    }
}
