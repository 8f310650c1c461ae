//! Carries out one step of a task. Each kind of step has a file in `worker/`. This file holds what the steps
//! share, and decides which errors of the Engine end the task and which are retried.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_common::blocking::in_place;
use skep_docker::engine::shared_pulls::Pulls;
use skep_docker::engine::{Engine, EngineError};
use skep_docker::gateway_files::GatewayFiles;
use skep_docker::task_files::TaskFiles;
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::docker_socket::Sockets;
use skep_model::{ErrorReason, NetworkId, TaskAssignment, TaskId, TaskState, predefined_name};
use skep_network::Network;
use skep_volume::VolumeError;
use skep_volume::identity::prepare::Preparer;
use skep_volume::nested::NestedVolumes;
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::call_limiter::CallLimiter;
use super::channels::Channels;
use crate::core::plan::Action;
use crate::image_fetcher::ImageFetcher;

mod connect_networks;
mod create_container;
mod drain;
mod pull_image;
pub(super) mod start_container;
mod stop_container;

/// How long a step waits for the data plane to apply the task's assignments. After this time the step
/// continues, and the eBPF tables follow later. The exception is a task with an allow list: its start is
/// retried.
const DATA_PLANE_TIMEOUT: Duration = Duration::from_secs(3);

/// The result of an action.
#[derive(Debug)]
pub enum Outcome {
    /// The action is done or no longer needed. The container with this id or name must be inspected.
    Inspect(String),
    /// The container exists. The task shows the warning while it runs.
    Created {
        container_id: String,
        warning: Option<String>,
    },
    /// The task has ended with this status.
    Ended {
        state: TaskState,
        message: &'static str,
        reason: ErrorReason,
        err: String,
    },
    /// The task is listening, or the wait for its port has timed out.
    Listening,
    /// The task has no connections left, or its drain time is over.
    Drained,
    /// The gateway's container is on these networks.
    Connected(BTreeSet<NetworkId>),
    /// The Engine or the network did not respond. The action is retried after a backoff.
    Retry { reason: String },
}

pub struct Worker {
    pub engine: Engine,
    pub files: TaskFiles,
    pub sockets: Sockets,
    pub channels: Channels,
    pub limiter: CallLimiter,
    pub pulls: Pulls,
    pub images: ImageFetcher,
    pub volumes: Preparer,
    pub nested: NestedVolumes,
    /// Whether the Engine may have built-in images: those of `skep test` and of the gateway.
    pub may_have_builtin_images: Mutex<bool>,
    pub gateway: GatewayFiles,
    /// The create and start calls in flight. A node that leaves its swarm waits for them, so that its cleanup
    /// misses no container.
    pub calls: TaskTracker,
    /// The tasks whose container the Engine has been creating for a long time.
    pub slow_creates: parking_lot::Mutex<BTreeSet<TaskId>>,
}

impl Worker {
    /// This node's network, once it is up.
    pub fn network(&self) -> Option<Arc<Network>> {
        self.channels.network.borrow().clone()
    }

    /// Whether the task still ran when Docker was stopped.
    pub fn has_docker_stop(&self, task_id: &TaskId) -> bool {
        in_place(|| self.files.has_docker_stop(task_id))
    }

    pub async fn perform(&self, action: Action, desired: &DesiredState) -> Outcome {
        match action {
            Action::Report { task_id, .. } => Outcome::Inspect(task_id.into()),
            Action::Create { task_id } => match self.create(&task_id, desired).await {
                Ok(outcome) | Err(outcome) => outcome,
            },
            Action::Start {
                task_id,
                container_id,
            } => self.start(&task_id, container_id).await,
            Action::Connect {
                task_id,
                container_id,
            } => self.connect(&task_id, &container_id, desired).await,
            Action::AwaitListening { task_id, pid } => self.await_listening(&task_id, pid).await,
            Action::Drain {
                task_id,
                pid,
                remaining,
                transfer_remaining,
            } => self.drain(&task_id, pid, remaining, transfer_remaining).await,
            Action::Stop {
                task_id,
                container_id,
            } => self.stop(&task_id, container_id, desired).await,
            Action::Remove { container_id, .. } => self.remove(container_id).await,
        }
    }

    /// Returns a token to hold while the Engine creates or starts a container. Fails once the shutdown has
    /// begun.
    fn track_call(&self) -> Result<TaskTrackerToken, Outcome> {
        let call = self.calls.token();
        if self.channels.shutdown.is_cancelled() {
            let reason = "the agent stops, or its node leaves the swarm".into();
            return Err(Outcome::Retry { reason });
        }
        Ok(call)
    }

    /// Waits until the task should stop or is gone.
    async fn wait_until_cancelled(&self, task_id: &TaskId) {
        let leaving = |task: Option<&TaskAssignment>| task.is_none_or(|t| t.should_stop());
        let mut desired = self.channels.desired.clone();
        if desired.wait_for(|d| leaving(d.task(task_id))).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// The span of all work for a task. A search of the log for the task's id then also finds the messages of
/// pulls, volumes and networks.
pub fn task_span(task_id: &TaskId, desired: &DesiredState) -> tracing::Span {
    tracing::info_span!("task", id = %task_id, name = desired.task(task_id).map(|t| t.name(&desired.node_id)))
}

/// Whether the task is on the host network, where its sockets cannot be distinguished from the host's.
fn uses_host_network(task: &TaskAssignment) -> bool {
    let mut networks = task.networks.iter();
    networks.any(|n| predefined_name(&n.network_id) == Some("host"))
}

fn rejected(err: String) -> Outcome {
    rejected_for(ErrorReason::Other, err)
}

fn rejected_for(reason: ErrorReason, err: String) -> Outcome {
    Outcome::Ended {
        state: TaskState::Rejected,
        message: "preparing",
        reason,
        err,
    }
}

/// Lets the task wait after a transient error, and rejects it after any other.
fn wait_or_reject(error: VolumeError) -> Outcome {
    match error.is_transient {
        true => Outcome::Retry { reason: error.text },
        false => rejected(error.text),
    }
}

fn retry(error: &EngineError) -> Outcome {
    Outcome::Retry { reason: chain(error) }
}

/// Rejects the task if the Engine refused the request. Other errors are retried.
fn reject_or_retry(error: impl Borrow<EngineError>) -> Outcome {
    match error.borrow() {
        EngineError::Refused { message, .. } => rejected(message.clone()),
        error => retry(error),
    }
}
