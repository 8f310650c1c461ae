//! The facts about a running container that matter when the Docker Engine restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_model::TaskId;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningContainer {
    pub name: String,
    /// `None` for a standalone container.
    pub task_id: Option<TaskId>,
    pub pid: u32,
    /// Whether the container runs with `--rm`.
    pub is_removed_on_stop: bool,
    pub is_paused: bool,
    pub health_check: Option<HealthCheck>,
    pub log_driver: String,
    pub log_options: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthCheck {
    /// The longest time from the end of one probe to the end of the next.
    pub period: Duration,
    /// The time since the last probe has ended. `None` before the first one.
    pub last_probe_age: Option<Duration>,
}
