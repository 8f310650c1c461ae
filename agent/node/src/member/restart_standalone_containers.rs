//! Starts standalone containers (`docker run --restart=always`) that Docker could not restart because this
//! node's network was down. That happens after a boot, while the manager is locked, and while the agent is
//! not running. Sets how often containers are checked. `agent/docker/src/core/autostart.rs` selects the
//! containers.
//!
//! Swarm also starts such containers when the node is back in its swarm (moby daemon/daemon.go,
//! RestartSwarmContainers).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_common::backoff::Backoff;
use skep_docker::core::autostart::should_start;
use skep_docker::engine::{Engine, EngineError};
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_network::Network;
use tokio::sync::watch;

/// Interval between checks. The first check after the network is up finds nearly all containers. Later checks
/// retry starts that failed on an overloaded node.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

pub async fn run(
    engine: Engine,
    mut network: watch::Receiver<Option<Arc<Network>>>,
    desired: watch::Receiver<DesiredState>,
) {
    if network.wait_for(Option::is_some).await.is_err() {
        return;
    }
    let mut backoff = Backoff::new(Duration::from_secs(1), POLL_INTERVAL);
    loop {
        let assignments = desired.borrow().assignments.clone();
        let attached = assignments
            .attachments
            .values()
            .map(|attachment| attachment.container_id.as_str());
        let delay = match start_due(&engine, &attached.collect()).await {
            Ok(()) => {
                backoff.reset();
                POLL_INTERVAL
            }
            Err(error) => {
                tracing::info!(error = %chain(&error), "containers on overlay networks may still wait for their restart");
                backoff.next(rand::random())
            }
        };
        tokio::time::sleep(delay).await;
    }
}

/// Starts all containers that are due to start, even if some fail. Returns the first error.
async fn start_due(engine: &Engine, attached: &BTreeSet<&str>) -> Result<(), EngineError> {
    if attached.is_empty() {
        return Ok(());
    }
    let exited = engine.exited_ids().await?;
    let mut result = Ok(());
    for id in exited.iter().filter(|id| attached.contains(id.as_str())) {
        result = result.and(start_if_due(engine, id).await);
    }
    result
}

async fn start_if_due(engine: &Engine, id: &str) -> Result<(), EngineError> {
    if engine.exited(id).await?.as_ref().is_some_and(should_start) {
        engine.start(id).await?;
        tracing::info!(
            container = id,
            "started a container that had waited for the network"
        );
    }
    Ok(())
}
