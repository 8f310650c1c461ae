//! Rotates the probe key whenever a node leaves or is removed. The nodes sign their liveness probes with this key. Warns about nodes
//! that take too long to adopt the new key. The steps are in `swarm/src/core/probe_key.rs`.

use std::sync::Arc;
use std::time::Duration;

use skep_common::chain;
use skep_model::*;
use skep_orchestrator::network::probe_key::{late, next};
use tokio::time::{Instant, sleep};

use super::dispatcher::Dispatcher;
use super::log::Log;

/// How often acknowledgements are checked. Also the minimum time between two steps.
const LOOK: Duration = Duration::from_millis(200);
/// How long a step may take before the lagging nodes are logged.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs while this manager leads.
pub async fn renew(log: Arc<impl Log>, dispatcher: Arc<Dispatcher>) {
    let mut state = log.state();
    let mut named_at = Instant::now() + PATIENCE;
    loop {
        let now = state.borrow_and_update().clone();
        let change = now.cluster.as_ref().and_then(|c| c.probe_key_change.as_ref());
        if change.is_none() && !now.cluster.as_ref().is_some_and(|c| c.is_probe_key_exposed) {
            if state.changed().await.is_err() {
                return;
            }
            continue;
        }
        let tables = dispatcher.tables();
        if let Some(done) = next(&now, &tables) {
            turn(&*log, done).await;
            named_at = Instant::now() + PATIENCE;
        } else if Instant::now() >= named_at {
            named_at = Instant::now() + PATIENCE;
            let nodes: Vec<&str> = late(&now, &tables, change.map_or(0, |c| c.since)).collect();
            tracing::warn!(
                ?nodes,
                "the old probe key is still valid: these nodes are not down and have not taken the new one"
            );
        }
        sleep(LOOK).await;
    }
}

async fn turn(log: &impl Log, done: u64) {
    let turn = TurnProbeKey {
        done,
        key: rand::random::<[u8; 32]>().to_vec(),
    };
    match log.propose(Change::TurnProbeKey(turn)).await {
        Ok(_) => tracing::debug!(done, "a step towards a new probe key"),
        // The next poll retries if needed.
        Err(error) => tracing::warn!(error = %chain(&error), "replace the probe key"),
    }
}
