//! Tracks which node has the data of each volume. The scheduler keeps a task on the node that has its data.

pub mod affinity;
pub mod backup_labels;
pub mod bind_mounts;
pub mod clusters;
pub mod directory_pins;
pub mod image_name;
pub mod local_volumes;
pub(crate) mod pin_advice;
pub mod predecessors;
pub mod records;
pub mod replication_labels;
