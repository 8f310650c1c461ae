//! Starts a task's container once its ports' rules and its volumes are ready, and waits until the task
//! listens on its ports. Decides which start errors fail the task.

use std::time::Duration;

use skep_common::blocking::in_place;
use skep_docker::core::autostart::{NOT_APPLIED, NOT_UP, TIMED_OUT};
use skep_docker::engine::EngineError;
use skep_host::error_format::chain;
use skep_model::{ErrorReason, Protocol, TaskAssignment, TaskId, TaskState, feature_level};
use skep_network::access::core::allow_lists::has_restricted_host_ports;
use skep_orchestrator::network::dynamic_ports::is_dynamic;
use skep_orchestrator::volume_data::directory_pins::written_path;
use skep_volume::identity::prepare::blocking_restore;

use super::{DATA_PLANE_TIMEOUT, Outcome, Worker, rejected, retry, uses_host_network, wait_or_reject};
use crate::core::plan::{LISTEN_DEADLINE_MS, is_gateway};
use crate::io::container_sockets;
use crate::reconciler::etc_files::{self, HostsError};

/// Docker's error if another container on the node already has the IP address (moby
/// daemon/libnetwork/ipamapi). The managers reuse a task's address as soon as the task has ended, while the
/// Engine may still be tearing down its network. (The error for a port in use is lower case:
/// `address already in use`.)
pub const ADDRESS_IN_USE: &str = "Address already in use";

/// The minimum pause between two reads of a container's sockets.
const LISTEN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Whether a start that the Engine has refused with this message may succeed later. The Engine passes on the
/// network driver's errors only as text.
fn is_transient(message: &str) -> bool {
    let cause = message.split_once(NOT_APPLIED);
    message.ends_with(ADDRESS_IN_USE) || cause.is_some_and(|(_, cause)| cause.contains(TIMED_OUT))
}

fn docker_stops() -> Outcome {
    let reason = "Docker is stopping on this node".into();
    Outcome::Retry { reason }
}

impl Worker {
    fn is_docker_stopped(&self) -> bool {
        self.channels.reporter.subscribe().borrow().is_docker_stopped
    }

    pub(super) async fn start(&self, task_id: &TaskId, container_id: String) -> Outcome {
        if let Err(outcome) = self.await_port_rules(task_id).await {
            return outcome;
        }
        // Check the volumes again before the start. A new volume did not exist before the container was
        // created, and an existing one may have changed since.
        if let Err(outcome) = self.prepare_volumes(task_id).await {
            return outcome;
        }
        let assignments = self.channels.desired.borrow().assignments.clone();
        let Some(task) = assignments.tasks.get(task_id) else {
            return Outcome::Retry {
                reason: "the task is gone".into(),
            };
        };
        let mounts_dir = self.files.mounts_directory(task_id);
        let mut mounts = task.spec.container.mounts.iter();
        if mounts.any(|mount| written_path(mount, feature_level::LATEST).is_some())
            && let Err(error) = self
                .nested
                .prepare(&assignments, task, &container_id, &mounts_dir)
                .await
        {
            return wait_or_reject(error);
        }
        let permit = self.limiter.acquire_for_start().await;
        let restore = blocking_restore(&self.channels.desired.borrow().assignments, task_id);
        if let Some(reason) = restore {
            return Outcome::Retry { reason };
        }
        let call = match self.track_call() {
            Ok(call) => call,
            Err(outcome) => return outcome,
        };
        if let Err(outcome) = self.check_networks(task_id, &container_id).await {
            return outcome;
        }
        if let Err(outcome) = self.finish_etc_files(task_id, &container_id).await {
            return outcome;
        }
        if self.is_docker_stopped() {
            return docker_stops();
        }
        // An earlier attempt may have left a record, although it started nothing.
        if let Err(error) = in_place(|| self.files.forget_docker_stop(task_id)) {
            return Outcome::Retry {
                reason: chain(&error),
            };
        }
        let started = self.engine.start(&container_id).await;
        drop((permit, call));
        // `docker_stop.rs` records only the containers that ran when the stop began.
        let is_stopped = self.is_docker_stopped();
        if is_stopped && let Err(error) = in_place(|| self.files.record_docker_stop(task_id)) {
            tracing::warn!(error = %chain(&error), "cannot record that the task ends with Docker");
        }
        match started {
            Ok(()) => Outcome::Inspect(container_id),
            Err(_) if is_stopped => docker_stops(),
            // The Engine also responds with 404 if one of the container's networks is gone.
            Err(error) if error.status() == Some(404) && self.is_gone(&container_id).await => {
                Outcome::Inspect(container_id)
            }
            Err(EngineError::Refused { message, .. }) if message.contains(NOT_UP) => {
                self.network_unavailable()
            }
            Err(EngineError::Refused { message, .. }) if is_transient(&message) => {
                Outcome::Retry { reason: message }
            }
            Err(EngineError::Refused { message, .. }) => Outcome::Ended {
                state: TaskState::Failed,
                message: "starting",
                reason: ErrorReason::StartFailed,
                err: format!("starting container failed: {message}"),
            },
            Err(error) => retry(&error),
        }
    }

    /// Waits until the data plane enforces the allow list and the bans on the task's host ports. For
    /// dynamically chosen ports, the port numbers must first come back from the managers in the assignments.
    /// The container must not start if this fails, because its ports would be open to every client.
    async fn await_port_rules(&self, task_id: &TaskId) -> Result<(), Outcome> {
        let assignments = self.channels.desired.borrow().assignments.clone();
        let task = assignments.tasks.get(task_id);
        let is_restricted = task.is_some_and(|task| has_restricted_host_ports(&assignments, task));
        if !is_restricted || !self.channels.has_data_plane {
            return Ok(());
        }
        let Some(network) = self.network() else {
            return Err(self.network_unavailable());
        };
        let has_numbers = |task: &TaskAssignment| !task.ports.iter().any(is_dynamic);
        let mut desired = self.channels.desired.clone();
        let enforced = async {
            let known = desired.wait_for(|desired| desired.task(task_id).is_none_or(has_numbers));
            let index = known.await.ok()?.index;
            network
                .port_rules_applied()
                .wait_for(|&at| at >= index)
                .await
                .ok()
                .map(drop)
        };
        let enforced = self.channels.shutdown.run_until_cancelled(enforced);
        match tokio::time::timeout(DATA_PLANE_TIMEOUT, enforced).await {
            Ok(Some(Some(()))) => Ok(()),
            _ => Err(Outcome::Retry {
                reason: "the allow list or the bans of the task's host ports are not in force yet".into(),
            }),
        }
    }

    /// Fails the task if its container lacks a network. The second and later networks are connected after
    /// the container is created, and a timeout or a restart of the agent can interrupt that. The gateway is
    /// exempt, because its networks are reconciled while it runs.
    async fn check_networks(&self, task_id: &TaskId, container_id: &str) -> Result<(), Outcome> {
        let expected = match self.channels.desired.borrow().task(task_id) {
            Some(task) if self.channels.has_data_plane && !is_gateway(task) => task.network_ids().len(),
            _ => 0,
        };
        if expected <= 1 {
            return Ok(());
        }
        match self.engine.network_count(container_id).await {
            Ok(count) if count >= expected => Ok(()),
            Ok(count) => Err(Outcome::Ended {
                state: TaskState::Failed,
                message: "starting",
                reason: ErrorReason::StartFailed,
                err: format!("starting container failed: it is on only {count} of its {expected} networks"),
            }),
            Err(error) if error.status() == Some(404) => Err(Outcome::Inspect(container_id.to_string())),
            Err(error) => Err(retry(&error)),
        }
    }

    async fn finish_etc_files(&self, task_id: &TaskId, container_id: &str) -> Result<(), Outcome> {
        let desired = self.channels.desired.borrow().clone();
        let Some(task) = desired.task(task_id).filter(|_| self.channels.has_data_plane) else {
            return Ok(());
        };
        let dir = self.files.directory(task_id);
        if let Some(network) = self.network() {
            etc_files::use_loopback_when_ready(&network, &dir, task);
        }
        let filled =
            etc_files::fill_hosts(&self.engine, &dir, task, &desired.assignments, container_id).await;
        filled.map_err(|error| match error {
            HostsError::Engine(error) if error.status() == Some(404) => {
                Outcome::Inspect(container_id.to_string())
            }
            HostsError::Engine(error) => retry(&error),
            error => rejected(chain(&error)),
        })
    }

    pub(super) async fn is_gone(&self, container_id: &str) -> bool {
        matches!(self.engine.container(container_id).await, Ok(None))
    }

    pub(super) async fn await_listening(&self, task_id: &TaskId, pid: i64) -> Outcome {
        let task = self.channels.desired.borrow().task(task_id).cloned();
        let published = task.iter().flat_map(|t| &t.ports);
        let ports: Vec<u16> = published
            .filter(|p| p.protocol() == Protocol::Tcp)
            .filter_map(|p| u16::try_from(p.target_port).ok())
            .collect();
        let is_on_host_network = task.as_ref().is_some_and(uses_host_network);
        let listens = async {
            if is_on_host_network {
                return std::future::pending().await;
            }
            container_sockets::poll_while(LISTEN_POLL_INTERVAL, || async {
                // If the process is gone, there is nothing to wait for.
                let listening = container_sockets::listening_ports(pid).await;
                listening.is_ok_and(|open| open.is_empty() || ports.iter().any(|port| !open.contains(port)))
            })
            .await;
        };
        let deadline = Duration::from_millis(LISTEN_DEADLINE_MS);
        tokio::select! {
            () = listens => {}
            () = tokio::time::sleep(deadline) => tracing::info!("the task does not listen yet"),
            () = self.wait_until_cancelled(task_id) => {}
        }
        Outcome::Listening
    }
}
