//! Stores folders in a repository in restic's format, and fetches them again. Every function here blocks.
//!
//! `restic.rs` is the only file that knows the library `rustic_core`. It reads and writes the repository through a [`Storage`], reads
//! folders through `source.rs`, and writes folders through `sink.rs`. `retention.rs` decides which backups are kept.

mod record;
mod restic;
mod retention;
mod sink;
mod source;
mod storage;

pub use record::{Activity, Backup, Identity, VolumeDir};
pub use restic::Repository;
pub use storage::{FolderStorage, Storage};
