//! The JSON of a task in `docker service ps` and `docker inspect`: state, message, error, container, ports
//! and networks. If the task left data in local volumes on another node, the message names that node.

use serde::Serialize;
use skep_model::{
    Availability, ErrorReason, GenericResource, NodeId, PortConfig, ServiceId, StringEnum, TaskSpec,
    TaskState,
};
use skep_orchestrator::state::{ClusterState, node_name};
use skep_orchestrator::tied_tasks::{awaited_node, needs_another_node};

use super::network::SwarmNetwork;
use super::{Labels, MetaDto, VersionDto, addresses, format_time, is_empty};

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskDto {
    #[serde(rename = "ID")]
    id: String,
    #[serde(flatten)]
    meta: MetaDto,
    labels: Labels,
    spec: TaskSpec,
    #[serde(rename = "ServiceID", skip_serializing_if = "is_empty")]
    service_id: ServiceId,
    #[serde(skip_serializing_if = "is_empty")]
    slot: u64,
    #[serde(rename = "NodeID", skip_serializing_if = "is_empty")]
    node_id: NodeId,
    status: TaskStatus,
    desired_state: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks_attachments: Vec<NetworkAttachment>,
    #[serde(skip_serializing_if = "Option::is_none")]
    job_iteration: Option<VersionDto>,
    #[serde(rename = "GenericResources", skip_serializing_if = "is_empty")]
    generic: Vec<GenericResource>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaskStatus {
    timestamp: String,
    state: &'static str,
    #[serde(skip_serializing_if = "is_empty")]
    message: String,
    #[serde(skip_serializing_if = "is_empty")]
    err: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_status: Option<ContainerStatus>,
    port_status: PortStatus,
    /// For `skep stack deploy`. Swarm has no such state, so its clients see no other difference.
    #[serde(skip_serializing_if = "is_empty")]
    skep_still_unhealthy: bool,
    /// For `skep drain`: the task can run only on this node, which is drained.
    #[serde(rename = "SkepDrainedNodeID", skip_serializing_if = "Option::is_none")]
    skep_drained_node_id: Option<NodeId>,
    /// For `skep drain`: all other nodes have as many of the service's tasks as they may.
    #[serde(skip_serializing_if = "is_empty")]
    skep_needs_another_node: bool,
}

#[derive(Clone, Debug, Serialize)]
struct ContainerStatus {
    #[serde(rename = "ContainerID")]
    container_id: String,
    #[serde(rename = "PID")]
    pid: i64,
    #[serde(rename = "ExitCode")]
    exit_code: i64,
}

#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PortStatus {
    #[serde(skip_serializing_if = "is_empty")]
    ports: Vec<PortConfig>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkAttachment {
    network: SwarmNetwork,
    #[serde(skip_serializing_if = "is_empty")]
    addresses: Vec<String>,
}

/// Whether `text` is a valid value for the filter `desired-state`. The API also accepts `allocated`, which is
/// not a task state in Skep.
pub fn is_task_state(text: &str) -> bool {
    text == "allocated" || TaskState::VARIANTS.iter().any(|(_, name)| *name == text)
}

/// Builds a task's JSON. Omits attachments whose network has been removed.
pub fn task_dto(state: &ClusterState, task: &skep_model::Task) -> TaskDto {
    let attachments = task.networks.iter().filter_map(|attachment| {
        let id = &attachment.network_id;
        let network = match state.networks.get(id) {
            Some(network) => SwarmNetwork::from(network.as_ref()),
            None => SwarmNetwork::from(&skep_model::predefined(id)?),
        };
        Some(NetworkAttachment {
            network,
            addresses: attachment.addresses.iter().map(ToString::to_string).collect(),
        })
    });
    let is_drained = |id: &&NodeId| {
        state
            .nodes
            .get(*id)
            .is_some_and(|node| node.spec.availability() == Availability::Drain)
    };
    TaskDto {
        id: task.id.to_string(),
        meta: MetaDto::from(&task.meta),
        labels: Labels::new(),
        // Swarm shows the runtime for a service, but not for a task (moby daemon/cluster/convert/task.go).
        spec: TaskSpec {
            runtime: String::new(),
            ..addresses::task_spec(&task.spec)
        },
        service_id: task.service_id.clone(),
        slot: task.slot,
        node_id: task.node_id.clone(),
        status: TaskStatus {
            timestamp: format_time(task.status.timestamp),
            state: task.status.state().as_str(),
            message: message(state, task),
            err: task.status.err.clone(),
            container_status: container_status(&task.status),
            port_status: PortStatus {
                ports: task.status.ports.clone(),
            },
            skep_still_unhealthy: task.status.reason == ErrorReason::StillUnhealthy,
            skep_drained_node_id: awaited_node(state, task).filter(is_drained).cloned(),
            skep_needs_another_node: needs_another_node(state, task)
                && state.nodes.keys().any(|id| is_drained(&id)),
        },
        desired_state: task.desired_state().as_str(),
        networks_attachments: attachments.collect(),
        job_iteration: task.job_iteration.map(|index| VersionDto { index }),
        generic: task.generic.clone(),
    }
}

/// Returns the task's container status. A rejected task without a container gets an empty status, as in
/// Swarm. Ansible's `docker_swarm_info` would fail if the field were missing.
fn container_status(status: &skep_model::TaskStatus) -> Option<ContainerStatus> {
    let empty = (status.state() == TaskState::Rejected).then(skep_model::ContainerStatus::default);
    let container = status.container.clone().or(empty)?;
    Some(ContainerStatus {
        container_id: container.container_id,
        pid: container.pid,
        exit_code: container.exit_code.unwrap_or(0),
    })
}

/// The task's status message, with a note if the data of its local volumes is on another node.
fn message(state: &ClusterState, task: &skep_model::Task) -> String {
    let message = &task.status.message;
    if task.node_id.is_empty() || task.volume_node.is_empty() || task.volume_node == task.node_id {
        return message.clone();
    }
    let data_node = state
        .nodes
        .get(&task.volume_node)
        .map_or("a node that was removed", |node| node_name(node));
    format!("{message} (the data of its local volumes is on {data_node}, which the task left)")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_rejected_task_has_an_empty_container_status() {
        let shown = |state: TaskState| {
            let mut task = skep_model::Task::default();
            task.status.state = state.into();
            json!(task_dto(&ClusterState::default(), &task))["Status"]["ContainerStatus"].clone()
        };
        assert_eq!(
            shown(TaskState::Rejected),
            json!({"ContainerID": "", "PID": 0, "ExitCode": 0})
        );
        assert_eq!(shown(TaskState::Pending), Value::Null);
    }

    #[test]
    fn only_a_slow_starter_has_a_field_that_swarm_lacks() {
        let shown = |reason: ErrorReason| {
            let mut task = skep_model::Task::default();
            task.status.set_reason(reason);
            json!(task_dto(&ClusterState::default(), &task))["Status"]["SkepStillUnhealthy"].clone()
        };
        assert_eq!(shown(ErrorReason::StillUnhealthy), true);
        assert_eq!(shown(ErrorReason::Unhealthy), Value::Null);
    }
}
