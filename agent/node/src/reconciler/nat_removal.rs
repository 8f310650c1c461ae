//! Removes the NAT rules of Docker's resolver from the tasks that need no connection tracking. Docker writes
//! these rules when a container starts, and again when Docker restarts. See
//! `agent/network/src/firewall/core/docker_dns.rs`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use skep_docker::core::container::{Container, Phase};
use skep_docker::engine::Engine;
use skep_host::error_format::chain;
use skep_model::TaskId;
use skep_model::desired_state::DesiredState;
use skep_network::firewall::io::docker_dns;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

/// Limits the concurrent firewall commands. After a restart, all containers need them at the same time.
const MAX_CONCURRENT: usize = 2;

/// The removals during one connection to the Engine. Dropping this value cancels them, so that they do not
/// interfere with an Engine that is starting.
pub struct NatRemoval {
    engine: Engine,
    permits: Arc<Semaphore>,
    /// The running and finished removals, by container id.
    started: BTreeMap<String, AbortOnDropHandle<()>>,
}

impl NatRemoval {
    pub fn new(engine: Engine) -> Self {
        Self {
            engine,
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT)),
            started: BTreeMap::new(),
        }
    }

    /// Starts one removal in the background for each running container. `containers` is keyed by id.
    pub fn sync(&mut self, containers: &BTreeMap<String, Container>, desired: &DesiredState) {
        let is_running = |container: &Container| matches!(container.phase, Phase::Running { .. });
        self.started
            .retain(|id, _| containers.get(id).is_some_and(is_running));
        for (id, container) in containers {
            if !is_running(container) || self.started.contains_key(id) {
                continue;
            }
            let task = desired.task(&container.task_id);
            if task.is_some_and(|task| task.can_skip_conntrack() && !task.should_stop()) {
                let (engine, permits) = (self.engine.clone(), self.permits.clone());
                let removal = tokio::spawn(remove(engine, permits, id.clone(), container.task_id.clone()));
                self.started.insert(id.clone(), AbortOnDropHandle::new(removal));
            }
        }
    }
}

/// A failure only costs performance, so it is logged and not retried.
async fn remove(engine: Engine, permits: Arc<Semaphore>, container_id: String, task_id: TaskId) {
    let failed = match engine.sandbox(&container_id).await {
        Ok(Some(sandbox)) => {
            let _permit = permits.acquire().await;
            let replaced = docker_dns::replace_nat_rules(Path::new(&sandbox)).await;
            replaced.err().map(|error| chain(&error))
        }
        // The container has already exited.
        Ok(None) => None,
        Err(error) => Some(chain(&error)),
    };
    if let Some(error) = failed {
        tracing::info!(task = %task_id, error, "cannot turn off connection tracking");
    }
}
