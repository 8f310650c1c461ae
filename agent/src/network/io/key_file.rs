//! The file `tunnel.json` with this node's WireGuard keys. Because the keys are stored, other nodes recognise this node even if it
//! starts while no manager can be reached. `network/core/tunnel.rs` decides when the keys are replaced.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::io::blocking::in_place;
use crate::network::core::tunnel::Keys;

#[derive(Debug, thiserror::Error)]
#[error("{operation} the node's WireGuard keys {path}: {source}")]
pub struct KeyFileError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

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

    /// Reads the keys. Returns `None` if the file is missing or invalid. The node then generates and announces new keys.
    ///
    /// # Errors
    /// When the file is there and cannot be read.
    pub fn load(&self) -> Result<Option<Keys>, KeyFileError> {
        match in_place(|| fs::read(&self.path)) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes)
                .ok()
                .filter(|keys: &Keys| !keys.pairs.is_empty())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(self.error("read", source)),
        }
    }

    /// Replaces the keys. They are on the disk when this returns, and only root can read them.
    ///
    /// # Errors
    /// When the keys cannot be written. The old keys then stay.
    pub fn save(&self, keys: &Keys) -> Result<(), KeyFileError> {
        let temporary = self.path.with_extension("json.new");
        let write = || {
            let folder = self.path.parent().unwrap_or(Path::new("/"));
            fs::create_dir_all(folder)?;
            let mut file = OpenOptions::new()
                .write(true)
                .create(true)
                .truncate(true)
                .mode(0o600)
                .open(&temporary)?;
            file.write_all(&serde_json::to_vec(keys)?)?;
            file.sync_all()?;
            fs::rename(&temporary, &self.path)?;
            File::open(folder)?.sync_all()
        };
        in_place(write).map_err(|source| self.error("write", source))
    }

    /// Removes the keys when the node leaves its swarm.
    ///
    /// # Errors
    /// When the file cannot be removed.
    pub fn remove(&self) -> Result<(), KeyFileError> {
        match fs::remove_file(&self.path) {
            Err(source) if source.kind() != io::ErrorKind::NotFound => Err(self.error("remove", source)),
            _ => Ok(()),
        }
    }

    fn error(&self, operation: &'static str, source: io::Error) -> KeyFileError {
        KeyFileError {
            operation,
            path: self.path.clone(),
            source,
        }
    }
}
