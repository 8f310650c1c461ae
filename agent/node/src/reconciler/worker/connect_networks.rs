//! Prepares the networks of a task's container, and rejects combinations that cannot work. Also connects the
//! gateway's running container to its current networks.

use skep_common::blocking::in_place;
use skep_docker::core::autostart::NOT_UP;
use skep_docker::engine::create::NodeContext;
use skep_host::error_format::chain;
use skep_model::desired_state::DesiredState;
use skep_model::{NetworkAttachment, TaskAssignment, TaskId, predefined_name};
use skep_network::Network;

use super::{DATA_PLANE_TIMEOUT, Outcome, Worker, rejected, retry, uses_host_network};
use crate::core::self_report::Component;
use crate::reconciler::etc_files;

impl Worker {
    /// Adds the task's networks and DNS settings to `context`. Creates missing local networks.
    pub(super) async fn add_networks(
        &self,
        context: &mut NodeContext,
        task: &TaskAssignment,
        desired: &DesiredState,
    ) -> Result<(), Outcome> {
        if task.networks.is_empty() || !self.channels.has_data_plane {
            // The task uses the Engine's default bridge, as in Swarm.
            return Ok(());
        }
        if let Some(text) = network_conflict(task, desired) {
            return Err(rejected(text));
        }
        let predefined = task.networks.iter().map(|n| predefined_name(&n.network_id));
        if let Some(predefined) = predefined.collect::<Option<Vec<_>>>() {
            context.networks = predefined
                .into_iter()
                .map(|name| (name.to_string(), None))
                .collect();
            return Ok(());
        }
        let Some(network) = self.network() else {
            return Err(self.network_unavailable());
        };
        tokio::select! {
            () = wait_for_data_plane(&network, desired.index) => {}
            () = self.channels.shutdown.cancelled() => {}
        }
        for attachment in &task.networks {
            if let Some(name) = predefined_name(&attachment.network_id) {
                context.networks.push((name.to_string(), None));
                continue;
            }
            let engine_id = self.ensure_local_network(&network, attachment, desired).await?;
            context.networks.push((engine_id, Some(attachment.clone())));
        }
        if task.networks.iter().all(|network| network.addresses.is_empty()) {
            // The task is on no overlay network, so it cannot reach the node's DNS.
            return Ok(());
        }
        let dir = self.files.directory(&task.id);
        let files = in_place(|| etc_files::create(&dir, task, &desired.assignments, self.engine.remap()));
        context.etc_files = files.map_err(|error| rejected(chain(&error)))?;
        // A container can query Docker's resolver directly. By default, that resolver may forward queries
        // from the host's namespace, which bypasses egress rules. Make it forward to Skep's resolver instead.
        if !task.needs_docker_resolver() && !task.routes_own_dns() {
            context.docker_upstream = Some(skep_network::core::constants::RESOLVER);
        }
        Ok(())
    }

    /// Returns the Engine's id of one of the task's networks, and creates the local network if needed.
    async fn ensure_local_network(
        &self,
        network: &Network,
        attachment: &NetworkAttachment,
        desired: &DesiredState,
    ) -> Result<String, Outcome> {
        let Some(assignment) = desired.assignments.networks.get(&attachment.network_id) else {
            return Err(rejected(format!("network {} not found", attachment.network_id)));
        };
        match network.ensure_local_network(assignment).await {
            Ok(id) => Ok(id),
            Err(error) if error.is_transient() => Err(Outcome::Retry {
                reason: chain(&error),
            }),
            Err(error) => Err(self.local_network_failed(chain(&error)).await),
        }
    }

    /// Handles a failure to create a local network. Retries if the Engine is down, and otherwise rejects the
    /// task.
    async fn local_network_failed(&self, text: String) -> Outcome {
        match self.engine.negotiate().await {
            Ok(()) => rejected(text),
            Err(error) => retry(&error),
        }
    }

    /// Returns the outcome for a task while the node's network is not up. The task waits if the network is
    /// still starting. If the start has failed, the task is rejected so that it can run on another node.
    pub(super) fn network_unavailable(&self) -> Outcome {
        match self.channels.reporter.problem(Component::NetworkStart) {
            None => Outcome::Retry {
                reason: format!("{NOT_UP} yet"),
            },
            Some(error) => rejected(format!("{NOT_UP}: {error}")),
        }
    }

    /// Connects the gateway's container to its task's current networks. A failure on one network does not
    /// affect the others.
    pub(super) async fn connect(
        &self,
        task_id: &TaskId,
        container_id: &str,
        desired: &DesiredState,
    ) -> Outcome {
        let Some(task) = desired.task(task_id) else {
            return Outcome::Inspect(container_id.to_string());
        };
        // The task already runs, so it is not rejected even if the network has failed to start.
        let Some(network) = self.network() else {
            return Outcome::Retry {
                reason: NOT_UP.to_string(),
            };
        };
        wait_for_data_plane(&network, desired.index).await;
        let mut networks = Vec::new();
        let mut failed = Vec::new();
        for attachment in &task.networks {
            match self.ensure_local_network(&network, attachment, desired).await {
                Ok(id) => networks.push((id, attachment)),
                Err(Outcome::Retry { reason } | Outcome::Ended { err: reason, .. }) => failed.push(reason),
                Err(other) => return other,
            }
        }
        match self.engine.connect(container_id, &networks).await {
            Ok(()) if failed.is_empty() => Outcome::Connected(task.network_ids()),
            Ok(()) => Outcome::Retry {
                reason: failed.join("; "),
            },
            // The Engine also responds with 404 if one of the networks is gone.
            Err(error) if error.status() == Some(404) && self.is_gone(container_id).await => {
                Outcome::Inspect(container_id.to_string())
            }
            Err(error) => retry(&error),
        }
    }
}

/// Returns the reason if the task's networks cannot be combined in one container.
fn network_conflict(task: &TaskAssignment, desired: &DesiredState) -> Option<String> {
    if uses_host_network(task) && task.networks.len() > 1 {
        return Some(String::from(
            "a container on network host can have no other network: publish its ports with mode=host",
        ));
    }
    let is_ingress = |n: &NetworkAttachment| {
        desired
            .assignments
            .networks
            .get(&n.network_id)
            .is_some_and(|n| n.ingress)
    };
    // A task cannot be in the routing mesh and also on a node-local network: its replies to the mesh's
    // clients would leave through the node-local network's gateway.
    (task.has_node_local_network() && task.networks.iter().any(is_ingress)).then(|| {
        String::from(
            "a container on a network of the node's own cannot be reached through the routing mesh: publish its ports with mode=host",
        )
    })
}

/// Waits until the node's network has applied the assignments at Raft index `index`, so that the network
/// driver and the eBPF tables know the task.
async fn wait_for_data_plane(network: &Network, index: u64) {
    let mut applied = network.applied();
    let caught_up = applied.wait_for(|&at| at >= index);
    if tokio::time::timeout(DATA_PLANE_TIMEOUT, caught_up).await.is_err() {
        tracing::warn!(index, "the data plane has not followed yet");
    }
}
