//! The state of the swarm before a deployment, as the manager reports it.

use std::collections::BTreeSet;

use skep_client::docker_api::{Network, SecretOrConfig, Service, Task};
use skep_model::api::stack::{RecordedVolume, UnrecordedVolumes};
use skep_model::{Node, Platform, SecretOrConfigKind, ServiceId, ServiceSpec, TaskState, predefined_name};
use skep_orchestrator::constraint;
use skep_orchestrator::state::node_name;

#[derive(Default)]
pub struct Swarm {
    /// The host name of the manager that serves the requests.
    pub node: String,
    /// All nodes, with only the properties that constraints can refer to.
    pub nodes: Vec<Node>,
    /// The stack's tasks.
    pub tasks: Vec<Task>,
    /// The stack's services. [`Swarm::replace_ids`] makes their specs comparable with translated ones.
    pub services: Vec<Service>,
    /// The services of all stacks. The list is filled only if the project has a range of host ports.
    pub publishers: Vec<ServiceSpec>,
    /// The swarm's networks, and the manager's local ones.
    pub networks: Vec<Network>,
    pub secrets: Vec<SecretOrConfig>,
    pub configs: Vec<SecretOrConfig>,
    pub records: Vec<RecordedVolume>,
    pub volumes: UnrecordedVolumes,
}

impl Swarm {
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services.iter().find(|service| service.spec.name == name)
    }

    /// Whether the swarm has a node with this host name that meets the constraints.
    pub fn meets(&self, name: &str, constraints: &[String]) -> bool {
        let mut named = self.nodes.iter().filter(|node| node_name(node) == name);
        named.any(|node| constraint::first_unmet(constraints, node).is_none())
    }

    pub fn has_node_for(&self, constraints: &[String]) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|node| constraint::first_unmet(constraints, node).is_none())
    }

    /// The platform of the manager that serves the requests.
    pub fn platform(&self) -> Option<&Platform> {
        let node = self.nodes.iter().find(|node| node_name(node) == self.node)?;
        node.description.as_ref()?.platform.as_ref()
    }

    /// The host names of the nodes on which the service's tasks are meant to run.
    pub fn nodes_running(&self, service: &ServiceId) -> BTreeSet<&str> {
        let is_current =
            |task: &&Task| task.service_id == *service && task.desired_state == TaskState::Running;
        let tasks = self.tasks.iter().filter(is_current);
        let nodes = tasks.filter_map(|task| self.nodes.iter().find(|node| node.id == task.node_id));
        nodes.map(node_name).collect()
    }

    /// Whether a deployed service of the stack mounts the volume.
    pub fn is_mounted(&self, volume: &str) -> bool {
        let mut mounts = self
            .services
            .iter()
            .flat_map(|service| &service.spec.task.container.mounts);
        mounts.any(|mount| mount.source == volume)
    }

    /// Whether a service mounts the volume, or a node or a backup is known to have it.
    pub fn knows_volume(&self, name: &str) -> bool {
        self.is_mounted(name) || self.has_local_volume(name) || self.volumes.known_names.contains(name)
    }

    /// Whether a node has a volume of this name with the `local` driver, and without options.
    pub fn has_local_volume(&self, name: &str) -> bool {
        self.records.iter().any(|record| record.name == name)
            || self.volumes.volumes.iter().any(|volume| volume.name == name)
    }

    pub fn secret_or_config(&self, kind: SecretOrConfigKind, name: &str) -> Option<&SecretOrConfig> {
        let objects = match kind {
            SecretOrConfigKind::Secret => &self.secrets,
            SecretOrConfigKind::Config => &self.configs,
        };
        objects.iter().find(|object| object.spec.name == name)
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
