//! Copies a directory to another node in repeated passes, over any stream. This crate knows nothing about
//! swarms.
//!
//! A [`Sender`] on the source talks to [`receive`] on the target. The target first lists what it has, with a
//! hash for each block of 16 KiB. The sender keeps that list up to date (`core/target_model.rs`), and each
//! pass sends only the differences. Passes may run while a program writes. After the last pass, which runs
//! when the program has stopped, the target is identical and on disk.
//!
//! Neither side stores any state outside the directory. After a crash, a new session continues from the
//! target's existing data.
//!
//! [`replication`] maintains a standby copy on another node, which is always a consistent snapshot and has a
//! history. [`backups`] reads and writes directories for backups.
//!
//! The receiver does not trust the sender, and the sender does not trust the program that writes to the
//! directory. `io/root_dir.rs` opens all files, and never follows a symbolic link or enters a mount.
//! [`worker`] runs the work in child processes.

pub mod backups;
mod core;
mod error;
mod io;
mod options;
mod receiver;
pub mod replication;
mod sender;
pub mod worker;

pub use self::core::entry::{Entry, Kind, Time};
pub use self::core::wire::{Attributes, Xattr};
pub use error::Error;
pub use io::disk_usage::{DirSize, DiskSpace, disk_space, measure, mount_id};
pub use options::Options;
pub use receiver::receive;
pub use sender::{PassStats, Progress, Sender};
