//! The limits and options of a transfer.

use std::time::Duration;

/// The limits and options for one side of a transfer.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Options {
    /// The receiver fails when fewer bytes than this are free on its disk, so that other programs can still
    /// write.
    pub keep_free: u64,
    /// The approximate memory limit for the lists of files and hashes, in bytes. Each file takes 1 KB, and
    /// each GB of data takes 1 MB. The default is a quarter of the host's memory.
    pub memory: u64,
    /// If a file changed less than this long before a pass, the following pass reads the file again, even if
    /// its timestamps stay the same. The value must exceed the timestamp resolution (at most 1 s) plus the
    /// time that a write takes to reach the file.
    pub settle: Duration,
    /// Whether the receiver syncs each pass to disk. Turn this off to save time if the data is useless after
    /// a crash anyway.
    pub is_durable: bool,
    /// How long a standby keeps a recovery point after the next one has arrived. The standby drops recovery
    /// points sooner while its free space is below twice `keep_free`.
    pub history: Duration,
    /// Limits a standby's redo journal to twice the size of the replicated data plus this many bytes. The
    /// limit is needed because the journal keeps growing while replication rounds end without a commit.
    pub max_backlog: u64,
    /// Whether `replication::unpack` may hard-link files to the standby copy instead of copying them. This
    /// takes no space, but **a write to such a file changes the standby copy.**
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
