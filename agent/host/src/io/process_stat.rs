//! Reads a process's state and times from procfs.

use std::fmt::Display;
use std::{fs, io};

use procfs_core::FromRead;
pub use procfs_core::process::Stat;

/// Reads `/proc/PID/stat`. `pid` may be `self`.
///
/// # Errors
/// The kernel's error if the file cannot be read, as after the process has ended.
pub fn read(pid: impl Display) -> io::Result<Stat> {
    Stat::from_read(&fs::read(format!("/proc/{pid}/stat"))?[..]).map_err(io::Error::other)
}
