//! The parts of a backup that do not depend on the repository's format. `agent/volume-worker/` reads and
//! writes the repository. Every function here blocks.
//!
//! [`source_files`] reads the directories for a backup, and [`restore_writer`] writes them for a restore.

mod backup_metadata;
mod protocol;
pub mod restore_writer;
pub mod source_files;

pub use backup_metadata::{Activity, Backup, Identity, VolumeDir, backup_path, volume_at};
pub use protocol::{Work, WorkRequest};
