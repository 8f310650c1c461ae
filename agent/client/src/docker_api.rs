//! The responses of the Docker API, with only the fields that Skep's commands read. The API omits empty
//! fields. Also decodes the API's log format.

use serde::Deserialize;
use skep_model::json::by_name;
use skep_model::{
    IpamConfig, Labels, NodeId, NodeSpec, NodeState, SecretOrConfigId, SecretOrConfigSpec, ServiceId,
    ServiceSpec, TaskId, TaskState, UpdateState,
};

/// The size of a log frame's header. The header's last four bytes are the length of the frame's content.
const FRAME_HEADER_SIZE: usize = 8;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Version {
    pub index: u64,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: ServiceId,
    pub version: Version,
    pub spec: ServiceSpec,
    pub previous_spec: Option<ServiceSpec>,
    pub update_status: UpdateStatus,
    pub service_status: TaskCounts,
    pub job_status: JobStatus,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateStatus {
    #[serde(with = "by_name")]
    pub state: UpdateState,
    pub message: String,
    #[serde(rename = "SkepTaskID")]
    pub task_id: TaskId,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskCounts {
    pub running_tasks: u64,
    pub desired_tasks: u64,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JobStatus {
    pub job_iteration: Option<Version>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Task {
    #[serde(rename = "ID")]
    pub id: TaskId,
    pub version: Version,
    #[serde(rename = "ServiceID")]
    pub service_id: ServiceId,
    #[serde(rename = "NodeID")]
    pub node_id: NodeId,
    pub slot: u64,
    #[serde(with = "by_name")]
    pub desired_state: TaskState,
    pub status: TaskStatus,
    pub job_iteration: Option<Version>,
    pub networks_attachments: Vec<NetworkAttachment>,
    /// Whether the task has its service's current spec. The API's response has no such field. The caller sets
    /// it, using the task filter `_up-to-date`.
    #[serde(skip)]
    pub is_up_to_date: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskStatus {
    #[serde(with = "by_name")]
    pub state: TaskState,
    pub err: String,
    /// See [`skep_model::ErrorReason::StillUnhealthy`].
    pub skep_still_unhealthy: bool,
    /// The task can run only on this node, which is drained.
    #[serde(rename = "SkepDrainedNodeID")]
    pub skep_drained_node_id: NodeId,
    /// All nodes that are not drained have as many of the service's tasks as they may.
    pub skep_needs_another_node: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkAttachment {
    pub addresses: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Network {
    /// This is not a `NetworkId`, because the network may be a local one, whose id comes from the Docker
    /// Engine.
    pub id: String,
    pub name: String,
    pub scope: String,
    pub internal: bool,
    pub attachable: bool,
    #[serde(rename = "EnableIPv6")]
    pub ipv6: bool,
    pub labels: Option<Labels>,
    pub options: Option<Labels>,
    #[serde(rename = "IPAM")]
    pub ipam: Ipam,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Ipam {
    pub config: Option<Vec<IpamConfig>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SecretOrConfig {
    #[serde(rename = "ID")]
    pub id: SecretOrConfigId,
    pub version: Version,
    pub spec: SecretOrConfigSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node {
    #[serde(rename = "ID")]
    pub id: NodeId,
    pub spec: NodeSpec,
    pub description: NodeDescription,
    pub status: NodeStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeDescription {
    pub hostname: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeStatus {
    #[serde(with = "by_name")]
    pub state: NodeState,
    pub message: String,
    pub addr: String,
}

/// Removes the frame headers from Docker's multiplexed log stream, and returns the text. The log of a
/// container with a terminal has no frames, and must not be passed here.
pub fn demultiplex_log(mut log: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    while let Some((header, rest)) = log.split_first_chunk::<FRAME_HEADER_SIZE>() {
        let [_, _, _, _, length @ ..] = *header;
        let length = (u32::from_be_bytes(length) as usize).min(rest.len());
        text.extend_from_slice(&rest[..length]);
        log = &rest[length..];
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_span_frames() {
        let frame = |text: &str| [&[1, 0, 0, 0, 0, 0, 0, text.len() as u8], text.as_bytes()].concat();
        let log = [frame("{\"a\""), frame(":1}\nb"), vec![1, 0]].concat();
        assert_eq!(demultiplex_log(&log), b"{\"a\":1}\nb");
        assert_eq!(demultiplex_log(&[1, 0, 0, 0, 0, 0, 0, 9, b'x']), b"x");
    }
}
