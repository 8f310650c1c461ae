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
    /// The `warnings` that say how data can be lost or exposed.
    dangers: BTreeSet<String>,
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

    /// Adds a warning that says how data can be lost or exposed.
    pub fn warn_of_danger(&mut self, text: String) {
        self.dangers.insert(text.clone());
        self.warn(text);
    }

    /// Returns the warnings to print. Keys that have the same warning share a line. The dangerous warnings come
    /// last, where a long output does not hide them.
    pub fn warning_lines(&self) -> Vec<String> {
        let mut lines: Vec<(bool, Vec<&str>, &str)> = Vec::new();
        for warning in &self.warnings {
            let keyed = warning
                .split_once(": ")
                .filter(|_| warning.starts_with("services."));
            let (key, text) = keyed.map_or((None, warning.as_str()), |(key, text)| (Some(key), text));
            match lines.iter_mut().find(|(.., other)| *other == text) {
                Some((_, keys, _)) => keys.extend(key),
                None => lines.push((self.dangers.contains(warning), Vec::from_iter(key), text)),
            }
        }
        lines.sort_by_key(|(is_dangerous, ..)| *is_dangerous);
        let format = |(_, keys, text): (bool, Vec<&str>, &str)| match keys.is_empty() {
            true => text.to_string(),
            false => format!("{}: {text}", keys.join(", ")),
        };
        lines.into_iter().map(format).collect()
    }

    /// Fails with all errors, if there are any.
    pub fn check(&self) -> anyhow::Result<()> {
        let errors = self.errors.join("\n  ");
        ensure!(errors.is_empty(), "nothing was deployed:\n  {errors}");
        Ok(())
    }
}
