//! Types for `skep ps` and `skep stats`.

use serde::{Deserialize, Serialize};

use crate::TaskState;

/// An entry of `GET /skep/containers`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerInfo {
    pub id: String,
    /// `SERVICE.SLOT.TASK_ID`, or `SERVICE.NODE_ID.TASK_ID` for a global service.
    pub name: String,
    pub image: String,
    /// The node's name. `None` if the node was removed.
    pub node: Option<String>,
    #[serde(with = "crate::json::by_name")]
    pub state: TaskState,
    /// The time of the task's last status, in RFC 3339.
    pub since: String,
}
