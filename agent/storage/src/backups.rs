//! Backs up directories to a restic repository, and restores them. Every function here blocks.
//!
//! `restic` is the only module that uses the library `rustic_core`. It accesses the repository through a
//! [`Storage`], reads directories through `source_files.rs`, and writes directories through
//! `restore_writer.rs`. `retention.rs` decides which backups are kept.

mod backup_metadata;
mod restic;
mod restore_writer;
mod retention;
mod source_files;
mod storage;

pub use backup_metadata::{Activity, Backup, Identity, VolumeDir};
pub use restic::Repository;
pub use storage::{DirStorage, Storage};
