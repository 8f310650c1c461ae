//! What a node says about its volumes and its free space, for `skep volume ls` and `skep volume move`. This is sent as JSON, and never
//! stored. `agent/src/moves/inventory.rs` measures it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// In the list of volumes that a node is asked about, this stands for all of its Docker volumes.
pub const ALL_VOLUMES: &str = "*";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The volumes that exist, or that could not be created.
    pub volumes: BTreeMap<String, Held>,
    /// The number of the file system that holds or would hold each volume.
    pub disks: BTreeMap<String, u64>,
    /// The bytes that a move may use on each of these file systems.
    pub free: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Held {
    /// The size on disk. `None` if measuring took too long, or if the data is not local.
    pub bytes: Option<u64>,
    /// The node itself has no data in the volume.
    pub is_empty: bool,
    /// The volume holds data that a move has retained.
    pub is_retained: bool,
    /// Why a move can neither read nor replace the volume. The text follows the volume's name.
    pub failed_precondition: Option<String>,
}
