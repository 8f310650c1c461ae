//! What a task's container writes to. The Engine reports it, and
//! `control/orchestrator/src/volume_data/predecessors.rs` decides which container waits for which.

use crate::{ServiceId, TaskId};

/// A task's container that has a writable volume or bind mount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    pub task_id: TaskId,
    pub service_id: ServiceId,
    /// The name of the task's slot, as `SERVICE.SLOT`. A global task has its node's id as the slot.
    pub slot: String,
    /// The names of the writable volumes, and the source paths of the writable bind mounts.
    pub sources: Vec<String>,
}
