//! A node's report of its volumes and free disk space, for `skep volume ls` and `skep volume move`. The
//! report is sent as JSON, and never stored. `agent/volume/src/local/inventory.rs` produces it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Whether the volume is anonymous. Docker names such a volume with 64 hexadecimal digits.
pub fn is_anonymous(volume: &str) -> bool {
    volume.len() == 64 && volume.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A wildcard in an inventory request, which matches all Docker volumes of the node.
pub const ALL_VOLUMES: &str = "*";

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The requested volumes, by name. A volume that does not exist is listed only if creating it on this
    /// node would fail.
    pub volumes: BTreeMap<String, InventoryVolume>,
    /// For each volume, the id of the file system that holds it or would hold it.
    pub disks: BTreeMap<String, u64>,
    /// The bytes that a move may use on each of these file systems.
    pub free: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InventoryVolume {
    /// The size on disk. `None` if measuring took too long, or if the data is not local.
    pub bytes: Option<u64>,
    /// Whether the volume has no data on this node.
    pub is_empty: bool,
    /// Whether the volume holds old data that a move has kept.
    pub is_retained: bool,
    /// The reason why a move cannot read or replace the volume. Messages print this text after the volume's
    /// name.
    pub failed_precondition: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_anonymous_volumes() {
        assert!(is_anonymous(&"0a".repeat(32)));
        assert!(!is_anonymous("data") && !is_anonymous(&"xy".repeat(32)));
    }
}
