//! `skep-volume-worker`: the child processes of the agent that read and write the contents of volumes.
//! [`skep_storage::worker`] has the transfers between nodes. This crate adds backups in a restic repository.
//!
//! [`backup_worker`] handles one request of the agent. `restic` is the only module that uses the library
//! `rustic_core`. It accesses the repository through a [`Storage`], which is a directory or a bucket (`s3`).
//! `retention` decides which backups are kept.

pub mod backup_worker;
mod restic;
mod retention;
mod s3;
mod storage;

pub use restic::Repository;
pub use storage::{DirStorage, Storage};
