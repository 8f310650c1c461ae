//! The result of a translation: the objects that the stack should have, and the errors and warnings for the
//! user.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use serde::Serialize;
use skep_model::{IpamConfig, Labels, SecretOrConfigKind, SecretOrConfigSpec, ServiceSpec};

use super::needs::Needs;
use super::project::Condition;

/// The label that holds a service's image name, as written in the Compose file.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
/// The label by which Compose finds the objects of a project.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

#[derive(Default)]
pub struct Stack {
    pub name: String,
    /// Each service comes after its dependencies.
    pub services: Vec<StackService>,
    /// The networks that do not exist yet.
    pub new_networks: Vec<NetworkRequest>,
    /// The names of the existing networks that become attachable.
    pub attachable_networks: BTreeSet<String>,
    /// The secrets and configs whose content comes from the project.
    pub secrets_and_configs: BTreeMap<(SecretOrConfigKind, String), SecretOrConfigSpec>,
    /// The plan's entries about the services that must share a node, or must run on a certain node.
    pub placement: Vec<String>,
}

pub struct StackService {
    /// Refers to networks, secrets and configs by name only.
    pub spec: ServiceSpec,
    /// The dependencies, by their names in the swarm.
    pub depends_on: Vec<(String, Condition)>,
    /// Whether `pull_policy` says to keep the resolved digest until the image's name changes.
    pub is_pulled_once: bool,
    pub needs: Needs,
    pub explicit: ExplicitKeys,
    /// The constraint that starts the service on the node with its existing volumes. The constraint is only
    /// needed until the swarm has recorded those volumes.
    pub volume_pin: Option<String>,
}

/// The update keys that the file sets. A spec does not distinguish them from their defaults.
#[derive(Clone, Copy, Default)]
pub struct ExplicitKeys {
    pub update_order: bool,
    pub rollback_order: bool,
    pub failure_action: bool,
}

/// The body of `POST /networks/create`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NetworkRequest {
    pub name: String,
    pub driver: String,
    pub labels: Labels,
    pub options: Labels,
    pub internal: bool,
    pub attachable: bool,
    #[serde(rename = "EnableIPv6")]
    pub ipv6: bool,
    #[serde(rename = "IPAM", skip_serializing_if = "Option::is_none")]
    pub ipam: Option<IpamRequest>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct IpamRequest {
    pub driver: String,
    pub config: Vec<IpamConfig>,
}

/// Collects all errors and warnings, so that the user can fix a project in one go.
#[derive(Default)]
pub struct Report {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

impl Report {
    pub fn error(&mut self, text: String) {
        if !self.errors.contains(&text) {
            self.errors.push(text);
        }
    }

    pub fn warn(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Fails with all errors, if there are any.
    pub fn check(&self) -> anyhow::Result<()> {
        let errors = self.errors.join("\n  ");
        ensure!(errors.is_empty(), "nothing was deployed:\n  {errors}");
        Ok(())
    }
}
