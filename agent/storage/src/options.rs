//! The limits of a copy.

use std::time::Duration;

/// The limits of one side of a copy.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Options {
    /// The receiver fails when fewer bytes than this are free on its disk, so that other programs can still write.
    pub keep_free: u64,
    /// The bytes of memory that the lists of files and hashes may take, roughly. A file takes 1 KB, and 1 GB of data takes 1 MB.
    /// The default is a quarter of the host's memory.
    pub memory: u64,
    /// A file that changed less than this time before a pass is read again by the next pass, whatever its time stamps say. The time
    /// must exceed the resolution of time stamps (1 s at most), plus the time that a write takes to reach the file.
    pub settle: Duration,
    /// The receiver writes each pass to disk. A copy that is of no use after a crash saves that time.
    pub is_durable: bool,
    /// How long the target of `replication` keeps a recovery point after the next one has come. It drops recovery points sooner while less than twice
    /// `keep_free` is free.
    pub history: Duration,
    /// The bytes by which the journal of `replication` may exceed twice the size of the data. Rounds without a commit make it grow.
    pub max_backlog: u64,
    /// `replication::unpack` links files to the copy instead of copying them. That takes no space, but **a write to such a file
    /// changes the copy.**
    pub may_link: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            keep_free: 256 << 20,
            memory: nix::sys::sysinfo::sysinfo().map_or(256 << 20, |host| host.ram_total() / 4),
            settle: Duration::from_secs(3),
            is_durable: true,
            history: Duration::from_secs(24 * 3600),
            max_backlog: 1 << 30,
            may_link: false,
        }
    }
}
