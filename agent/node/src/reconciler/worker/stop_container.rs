//! Stops a task's container, and removes it. Sets the default `--stop-grace-period`.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use skep_docker::core::container::Container;
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::{Nanos, TaskAssignment, TaskId};
use tokio::time::sleep;

use super::{Outcome, Worker, retry};
use crate::core::plan::WITHDRAW_DEADLINE_MS;
use crate::io::container_process::{Process, stop_signal};

/// Swarm's default of `--stop-grace-period`.
const DEFAULT_STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);

fn grace_period(task: Option<&TaskAssignment>) -> Duration {
    let nanos = task.and_then(|task| task.spec.container.stop_grace_period);
    let nanos = nanos.and_then(|nanos| u64::try_from(nanos).ok());
    nanos.map_or(DEFAULT_STOP_GRACE_PERIOD, Duration::from_nanos)
}

impl Worker {
    pub(super) async fn stop(
        &self,
        task_id: &TaskId,
        container_id: String,
        desired: &DesiredState,
    ) -> Outcome {
        let grace = grace_period(desired.task(task_id));
        match self.engine.stop(&container_id, grace).await {
            Ok(()) => Outcome::Inspect(container_id),
            Err(error) => retry(&error),
        }
    }

    /// Stops a container without the Engine, in the usual steps: waits until no node sends it new connections,
    /// drains it, sends its stop signal, and kills it after the grace period.
    pub async fn stop_process(self: Arc<Self>, container: Container, process: Process) {
        let task_id = &container.task_id;
        let task = self.channels.desired.borrow().task(task_id).cloned();
        if let Some(task) = &task {
            sleep(Duration::from_millis(WITHDRAW_DEADLINE_MS)).await;
            let millis = |nanos: Nanos| u64::try_from(nanos).unwrap_or(0) / 1_000_000;
            let (open, transfer) = (millis(task.drain), millis(task.transfer_drain));
            if open.max(transfer) > 0 && !(task.networks.is_empty() && task.ports.is_empty()) {
                self.drain(task_id, process.pid(), open, transfer).await;
            }
        }
        tracing::info!("stopping a task without the Docker Engine");
        let send = |signal| {
            if let Err(error) = process.signal(signal) {
                tracing::warn!(%signal, error = %chain(&error), "cannot signal the process of a task");
            }
        };
        send(stop_signal(&container.stop_signal));
        sleep(grace_period(task.as_ref())).await;
        send(Signal::SIGKILL);
    }

    pub(super) async fn remove(&self, container_id: String) -> Outcome {
        if let Err(error) = self.nested.adopt_before_removal(&container_id).await {
            return Outcome::Retry { reason: error.text };
        }
        match self.engine.remove(&container_id).await {
            Ok(()) => {
                self.remove_builtin_images().await;
                Outcome::Inspect(container_id)
            }
            Err(error) => retry(&error),
        }
    }
}
