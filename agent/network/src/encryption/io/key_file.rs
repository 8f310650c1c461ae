//! The file `tunnel.json` with this node's WireGuard keys. Because the keys are stored, other nodes recognise
//! this node even if it starts while no manager can be reached. `core/tunnel.rs` decides when the keys are
//! replaced.

use std::path::{Path, PathBuf};

use skep_common::blocking::in_place;
use skep_common::{FileContext, FileError, default_if_not_found, disk};

use crate::encryption::core::tunnel::Keys;

#[derive(Debug, Clone)]
pub struct KeyFile {
    path: PathBuf,
}

impl KeyFile {
    /// The keys are stored in `network/tunnel.json` below `state_dir`.
    pub fn new(state_dir: &Path) -> Self {
        Self {
            path: state_dir.join("network").join("tunnel.json"),
        }
    }

    /// Reads the keys. Returns `None` if the file is missing or invalid. The node then generates and
    /// announces new keys.
    ///
    /// # Errors
    /// When the file exists but cannot be read.
    pub fn load(&self) -> Result<Option<Keys>, FileError> {
        let bytes = default_if_not_found(in_place(|| disk::read(&self.path)));
        let bytes = bytes.on_file("read the node's WireGuard keys", &self.path)?;
        let keys: Option<Keys> = serde_json::from_slice(&bytes).ok();
        Ok(keys.filter(|keys| !keys.pairs.is_empty()))
    }

    /// Replaces the keys. They are on the disk when this returns, and only root can read them.
    ///
    /// # Errors
    /// When the keys cannot be written. The old keys then stay.
    pub fn save(&self, keys: &Keys) -> Result<(), FileError> {
        let write = || {
            disk::create_dir_all(self.path.parent().unwrap_or(Path::new("/")))?;
            disk::replace(&self.path, &serde_json::to_vec(keys)?)
        };
        in_place(write).on_file("write the node's WireGuard keys", &self.path)
    }

    /// Removes the keys when the node leaves its swarm.
    ///
    /// # Errors
    /// When the file cannot be removed.
    pub fn remove(&self) -> Result<(), FileError> {
        in_place(|| disk::remove(&self.path)).on_file("remove the node's WireGuard keys", &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file that does not parse counts as missing, so a new field needs a default.
    #[test]
    fn the_keys_of_the_baseline_are_read() {
        let pair = serde_json::json!({"slot": 0, "private_key": vec![7; 32], "created_at_s": 1});
        let saved = serde_json::json!({"pairs": [pair], "sending": 0, "since_s": 1});
        assert_eq!(serde_json::from_value::<Keys>(saved).unwrap().pairs.len(), 1);
    }
}
