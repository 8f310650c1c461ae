//! Waits until a task's connections have ended, stops its container, and removes it. Sets the default
//! `--stop-grace-period`.

use std::time::Duration;

use skep_model::TaskId;
use skep_model::desired_state::DesiredState;

use super::{Outcome, Worker, retry, uses_host_network};
use crate::core::plan::Millis;
use crate::io::container_sockets;

/// Swarm's default of `--stop-grace-period`.
const DEFAULT_STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(40);

impl Worker {
    /// Waits until the task has no connections, for at most `remaining`.
    ///
    /// This reads the container's own sockets, which show every connection: through a published port, a VIP
    /// or the task's own address. The flow tables are not enough, because a flow to a VIP is stored only on
    /// the client's node. The first check is delayed by one poll interval, so that connections that are still
    /// in flight can arrive.
    pub(super) async fn drain(&self, task_id: &TaskId, pid: i64, remaining: Millis) -> Outcome {
        let should_skip_drain = || {
            let desired = self.channels.desired.borrow();
            let task = desired.task(task_id);
            task.is_none_or(|t| t.drain == 0 || uses_host_network(t))
        };
        let drained = async {
            loop {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
                match container_sockets::read_for_process(pid).await {
                    Ok(sockets) if sockets.open_connections > 0 && !should_skip_drain() => {}
                    // If the process is gone, there is nothing to wait for.
                    Ok(_) | Err(_) => return,
                }
            }
        };
        if tokio::time::timeout(Duration::from_millis(remaining), drained)
            .await
            .is_err()
        {
            tracing::info!(task = %task_id, "stops with connections left");
        }
        Outcome::Drained
    }

    pub(super) async fn stop(
        &self,
        task_id: &TaskId,
        container_id: String,
        desired: &DesiredState,
    ) -> Outcome {
        let grace = desired
            .task(task_id)
            .and_then(|t| t.spec.container.stop_grace_period);
        let grace = grace
            .and_then(|n| u64::try_from(n).ok())
            .map_or(DEFAULT_STOP_GRACE_PERIOD, Duration::from_nanos);
        match self.engine.stop(&container_id, grace).await {
            Ok(()) => Outcome::Inspect(container_id),
            Err(error) => retry(&error),
        }
    }

    pub(super) async fn remove(&self, container_id: String) -> Outcome {
        match self.engine.remove(&container_id).await {
            Ok(()) => {
                self.remove_builtin_images().await;
                Outcome::Inspect(container_id)
            }
            Err(error) => retry(&error),
        }
    }
}
