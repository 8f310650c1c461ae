//! The steps that write Skep's state into a Docker swarm, their order, and the summary that users confirm.

use std::fmt;

use serde_json::{Value, json};
use skep_model::*;

use crate::core::loss_notes::{Notes, lines};

/// One change to the Docker swarm. Service specs refer to networks, secrets and configs by name, not by id.
/// The type has no `Debug`, because the specs contain secrets and registry logins.
#[derive(Clone)]
pub enum Step {
    RemoveService(String),
    /// Updates the service to this spec, which has no tasks or dependencies, and waits until its tasks have
    /// stopped.
    StopService(ServiceSpec),
    RemoveSecretOrConfig(SecretOrConfigKind, String),
    RemoveNetwork(String),
    CreateNetwork(NetworkSpec),
    CreateSecretOrConfig(SecretOrConfigKind, SecretOrConfigSpec),
    LabelSecretOrConfig(SecretOrConfigKind, SecretOrConfigSpec),
    UpdateSwarm(ClusterSpec),
    UpdateService {
        spec: ServiceSpec,
        /// Whether a [`Step::StopService`] precedes this step.
        was_stopped: bool,
    },
    CreateService(ServiceSpec),
    UpdateNode {
        /// The node's id in the Docker swarm.
        id: NodeId,
        name: String,
        spec: NodeSpec,
    },
}

impl Step {
    /// Returns the sort key that orders the steps:
    ///
    /// - Outdated services stop before a drained node accepts tasks again.
    /// - Names, ports and subnets are released before other objects take them.
    /// - Nodes are updated before services, because Docker never schedules a task that was pending during an
    ///   update of its service (swarmkit manager/scheduler/scheduler.go, `noSuitableNode`).
    pub(super) fn rank(&self) -> u8 {
        match self {
            Step::RemoveService(_) | Step::StopService(_) => 0,
            Step::UpdateSwarm(_) | Step::UpdateNode { .. } => 1,
            Step::RemoveSecretOrConfig(..) | Step::RemoveNetwork(_) => 2,
            Step::CreateNetwork(_) | Step::CreateSecretOrConfig(..) | Step::LabelSecretOrConfig(..) => 3,
            Step::UpdateService { .. } | Step::CreateService(_) => 4,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::RemoveService(name) => write!(f, "remove service {name}"),
            Step::StopService(spec) => write!(f, "stop service {}", spec.name),
            Step::RemoveSecretOrConfig(kind, name) => write!(f, "remove {} {name}", kind.as_str()),
            Step::RemoveNetwork(name) => write!(f, "remove network {name}"),
            Step::CreateNetwork(spec) => write!(f, "create network {}", spec.name),
            Step::CreateSecretOrConfig(kind, spec) => write!(f, "create {} {}", kind.as_str(), spec.name),
            Step::LabelSecretOrConfig(kind, spec) => {
                write!(f, "update the labels of {} {}", kind.as_str(), spec.name)
            }
            Step::UpdateSwarm(_) => write!(f, "update the swarm's settings"),
            Step::UpdateService { spec, .. } => write!(f, "update service {}", spec.name),
            Step::CreateService(spec) => write!(f, "create service {}", spec.name),
            Step::UpdateNode { name, .. } => write!(f, "update node {name}"),
        }
    }
}

#[derive(Clone, Default)]
pub struct Difference {
    /// The steps, in execution order.
    pub steps: Vec<Step>,
    pub notes: Notes,
}

impl Difference {
    /// Describes for users what the steps do and what is lost. The text contains no secret data.
    pub fn summary(&self) -> String {
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        let mut text = match steps.is_empty() {
            true => "Nothing has to be written into the Docker swarm.".to_string(),
            false => format!(
                "These changes are written into the Docker swarm:\n  {}",
                steps.join("\n  ")
            ),
        };
        let sections = [
            ("What differs", self.notes.differences.clone()),
            ("UNCERTAIN", lines(&self.notes.uncertainties)),
            ("LEFT BEHIND", lines(&self.notes.left_behind)),
        ];
        for (heading, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
            text += &format!("\n\n{heading}:\n  {}", lines.join("\n  "));
        }
        text
    }
}

/// The body of `POST /networks/create`.
pub fn network_body(spec: &NetworkSpec) -> Value {
    let mut body = json!({
        "Name": spec.name,
        "CheckDuplicate": true,
        "Labels": spec.labels,
        "Driver": spec.driver,
        "Options": spec.options,
        "Scope": "swarm",
        "EnableIPv6": spec.ipv6,
        "Internal": spec.internal,
        "Attachable": spec.attachable,
        "Ingress": spec.ingress,
    });
    // Docker rejects IPAM settings in combination with a config-only network.
    if !spec.config_from.network.is_empty() {
        body["ConfigFrom"] = json!({"Network": spec.config_from.network});
    } else if let Some(ipam) = &spec.ipam {
        body["IPAM"] = json!({"Driver": ipam.driver, "Options": ipam.options, "Config": ipam.configs});
    }
    body
}
