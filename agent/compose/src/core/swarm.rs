//! The fields of Docker API responses that a deployment reads.

use std::collections::BTreeSet;

use serde::Deserialize;
use skep_api::UnrecordedVolumes;
use skep_model::{IpamConfig, Labels, SecretOrConfigKind, SecretOrConfigSpec, ServiceSpec, predefined_name};

/// The swarm before the deployment.
#[derive(Default)]
pub struct Swarm {
    /// The host name of the manager that serves the requests.
    pub node: String,
    /// The stack's services. [`Swarm::replace_ids`] makes their specs comparable with translated ones.
    pub services: Vec<Service>,
    /// The swarm's networks, and the manager's local ones.
    pub networks: Vec<Network>,
    pub secrets: Vec<SecretOrConfig>,
    pub configs: Vec<SecretOrConfig>,
    pub volumes: UnrecordedVolumes,
    /// The names of all volumes on the nodes that responded, including volumes that the swarm has recorded.
    /// The set is filled only if some node did not respond, and the project has a volume that no service
    /// mounts yet.
    pub found_volumes: BTreeSet<String>,
}

impl Swarm {
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.spec.name == name)
    }

    /// Whether a deployed service of the stack mounts the volume.
    pub fn is_mounted(&self, volume: &str) -> bool {
        let mut mounts = self
            .services
            .iter()
            .flat_map(|service| &service.spec.task.container.mounts);
        mounts.any(|mount| mount.source == volume)
    }

    pub fn payload(&self, kind: SecretOrConfigKind, name: &str) -> Option<&SecretOrConfig> {
        let payloads = match kind {
            SecretOrConfigKind::Secret => &self.secrets,
            SecretOrConfigKind::Config => &self.configs,
        };
        payloads.iter().find(|payload| payload.spec.name == name)
    }

    /// Makes the services refer to networks, secrets and configs by name only.
    pub fn replace_ids(&mut self) {
        for service in &mut self.services {
            for attachment in &mut service.spec.task.networks {
                let network = self
                    .networks
                    .iter()
                    .find(|network| network.id == attachment.target);
                let name = network.map(|network| network.name.as_str());
                if let Some(name) = name.or(predefined_name(&attachment.target)) {
                    attachment.target = name.into();
                }
            }
            let container = &mut service.spec.task.container;
            for reference in container.secrets.iter_mut().chain(&mut container.configs) {
                reference.id.clear();
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Version {
    pub index: u64,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: Version,
    pub spec: ServiceSpec,
    pub update_status: UpdateStatus,
    pub service_status: TaskCounts,
    pub job_status: JobStatus,
}

#[derive(Clone, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateStatus {
    pub state: String,
    pub message: String,
}

impl UpdateStatus {
    pub fn is_paused(&self) -> bool {
        self.state.ends_with("paused")
    }

    pub fn is_rollback(&self) -> bool {
        self.state.starts_with("rollback")
    }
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
    pub id: String,
    pub version: Version,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub slot: u64,
    pub desired_state: String,
    pub status: TaskStatus,
    pub job_iteration: Option<Version>,
    /// Whether the task has its service's current spec.
    #[serde(skip)]
    pub is_up_to_date: bool,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskStatus {
    pub state: String,
    pub err: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Network {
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

/// A secret or config.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SecretOrConfig {
    #[serde(rename = "ID")]
    pub id: String,
    pub version: Version,
    pub spec: SecretOrConfigSpec,
}
