//! Records which node has a database that lives in a directory of the host.
//! `control/orchestrator/src/volume_data/directory_pins.rs` has the rules.

use prost::Message;

use crate::id::{NodeId, TaskId};
use crate::time::Timestamp;

/// Ties a service's slot to the node on which it has run a database in a bind-mounted directory. A pin stays
/// after its service or its node is removed.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct DirectoryPin {
    /// `SERVICE.SLOT:DIRECTORY`.
    #[prost(string, tag = "1")]
    pub id: String,
    /// The mounted path on the host, or the name of an external volume that binds a path.
    #[prost(string, tag = "2")]
    pub directory: String,
    /// The service's name.
    #[prost(string, tag = "3")]
    pub service: String,
    #[prost(uint64, tag = "4")]
    pub slot: u64,
    #[prost(message, required, tag = "5")]
    pub node_id: NodeId,
    /// The host name of that node. It identifies the host after a rejoin.
    #[prost(string, tag = "6")]
    pub hostname: String,
    /// The service's image without its tag. It identifies the service after a rename.
    #[prost(string, tag = "7")]
    pub repository: String,
    /// The service's constraints when the database last ran. Only a further constraint releases the pin.
    #[prost(string, repeated, tag = "8")]
    pub constraints: Vec<String>,
    /// When the last task that ran the database was created.
    #[prost(int64, tag = "9")]
    pub used_at: Timestamp,
}

/// A node's report that a task runs a database server, which keeps its data in one of the task's mounts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
#[prost(prost_path = "crate::prost_shim")]
pub struct DatabaseMount {
    #[prost(message, required, tag = "1")]
    pub task_id: TaskId,
    /// The source path of a bind mount, or the name of a volume.
    #[prost(string, tag = "2")]
    pub source: String,
    /// Whether the data is on a file system that only this node can write to.
    #[prost(bool, tag = "3")]
    pub is_local: bool,
}
