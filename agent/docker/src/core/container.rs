//! The state of a task's container, as the Docker Engine reports it.

use std::path::PathBuf;

use skep_model::database::Database;
use skep_model::volume_writer::Writer;
use skep_model::{Labels, Nanos, TaskId};

/// The latest result of a container's health check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Health {
    /// There is no check.
    #[default]
    Unchecked,
    /// No check has succeeded yet, or the last one could not run because the container was paused.
    Starting,
    Healthy,
    Unhealthy,
}

/// A container's lifecycle state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    Created,
    Running { pid: i64 },
    Exited { code: i64 },
}

/// A container that carries a task's label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    pub task_id: TaskId,
    pub phase: Phase,
    /// Whether a user has paused the container. Skep's own freezes bypass the Engine, and do not count.
    pub is_paused: bool,
    pub health: Health,
    /// The start period of the health check, from the service or the image. 0 if it is unknown.
    pub start_period: Nanos,
    /// The output of the last failed health check, on one short line. Empty unless the container is
    /// unhealthy.
    pub health_output: String,
    /// Whether the task's volumes look local in the spec, but store their data outside this node. See
    /// `Task::is_data_non_local`.
    pub is_data_non_local: bool,
    /// The port numbers of all host-mode ports, in order. Empty unless the node chose at least one of them
    /// dynamically.
    pub dynamic_ports: Vec<u32>,
    /// The stop signal of the service or the image, as a name or a number. Empty for the default.
    pub stop_signal: String,
    /// What the container writes to. `None` if it has no writable volume or bind mount.
    pub writer: Option<Writer>,
    /// Docker's data root when the container started. `None` if that is unknown, or if the container writes to
    /// no local volume.
    pub data_root: Option<PathBuf>,
    /// The database servers that the container starts. May be empty once it has exited.
    pub databases: Vec<Database>,
    /// False if only the Engine's list has shown the container. `databases` is then unknown, and empty.
    pub is_inspected: bool,
}

/// A running container that has a database, and belongs to no task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainContainer {
    pub name: String,
    pub labels: Labels,
    pub databases: Vec<Database>,
}
