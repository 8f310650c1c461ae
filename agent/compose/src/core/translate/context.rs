//! The inputs and outputs of the translation of one service.

use std::collections::BTreeMap;
use std::fmt::Display;

use skep_model::{Labels, OpenEnum, STACK_LABEL, ServiceSpec, StringEnum, compose_names};

use crate::core::desired_stack::{Report, Stack};
use crate::core::project::{Project, Service};
use crate::core::swarm_state::Swarm;

/// The host on which the command runs.
pub trait Client {
    /// Whether the manager is on another host, and so does not have the project's files.
    fn is_remote(&self) -> bool;
    /// Whether the Compose file gives this bind mount's source as a path relative to the project or the home
    /// directory.
    fn is_relative(&self, service: &str, target: &str) -> bool;
    fn inspect(&self, path: &str) -> FileInfo;
    /// Returns the entries of a directory. Does not follow symbolic links.
    fn list(&self, path: &str) -> anyhow::Result<BTreeMap<String, FileInfo>>;
    fn read(&self, path: &str) -> anyhow::Result<Vec<u8>>;
    /// Reads a variable of the environment or of `.env`.
    fn variable(&self, name: &str) -> anyhow::Result<String>;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FileInfo {
    Missing,
    /// A regular file, with its size in bytes.
    File {
        size: u64,
        is_executable: bool,
    },
    Directory,
    /// A special file, or a path that the user may not inspect.
    Other,
}

pub struct Context<'a> {
    pub project: &'a Project,
    pub client: &'a dyn Client,
    pub swarm: &'a Swarm,
    /// The service's name in the project.
    pub key: &'a str,
    pub service: &'a Service,
    /// The service's current spec in the swarm.
    pub existing: Option<&'a ServiceSpec>,
    pub stack: &'a mut Stack,
    pub report: &'a mut Report,
}

impl Context<'_> {
    /// Reports an error in a key of the service.
    pub fn error(&mut self, key: &str, text: impl Display) {
        self.report.error(format!("services.{}.{key}: {text}", self.key));
    }

    pub fn warn(&mut self, key: &str, text: impl Display) {
        self.report.warn(format!("services.{}.{key}: {text}", self.key));
    }

    pub fn warn_of_danger(&mut self, key: &str, text: impl Display) {
        self.report
            .warn_of_danger(format!("services.{}.{key}: {text}", self.key));
    }

    /// Parses the value of an enum field.
    pub fn parse<T: StringEnum>(&mut self, key: &str, text: &str) -> OpenEnum<T> {
        let value = T::parse(text);
        if value.is_none() {
            self.error(key, T::error_message(text));
        }
        OpenEnum::from(value.unwrap_or_default())
    }

    /// Whether the Compose file says on which nodes the service runs.
    pub fn is_placed(&self) -> bool {
        let deploy = &self.service.deploy;
        let placement = &deploy.placement;
        deploy.mode.starts_with("global")
            || !placement.constraints.is_empty()
            || !placement.preferences.is_empty()
            || placement.max_replicas_per_node != 0
    }

    /// Returns the swarm's name for a service of the project.
    pub fn scoped(&self, key: &str) -> String {
        compose_names::service(&self.project.name, key)
    }

    pub fn with_namespace(&self, labels: &Labels) -> Labels {
        let mut labels = labels.clone();
        labels.insert(STACK_LABEL.to_string(), self.project.name.clone());
        labels
    }
}

const PIN_PREFIX: &str = "node.hostname==";

/// Restricts the service to one node. Returns the added constraint, or `None` if the service already had it.
pub fn pin_to(spec: &mut ServiceSpec, node: &str) -> Option<String> {
    let constraint = format!("{PIN_PREFIX}{node}");
    let constraints = &mut spec.task.placement.get_or_insert_default().constraints;
    if constraints.contains(&constraint) {
        return None;
    }
    constraints.push(constraint.clone());
    Some(constraint)
}

/// Returns the node to which [`pin_to`] has restricted the service.
pub fn pinned_node(spec: &ServiceSpec) -> Option<&str> {
    spec.task.constraints().last()?.strip_prefix(PIN_PREFIX)
}
