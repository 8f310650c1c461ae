//! Decides when the disk of the state directory counts as full or read-only. Sets how many bytes and inodes
//! must be free, and how much space a full disk must regain before it is used again.
//! `agent/node/src/state_dir_health.rs` reacts to the result.

/// With fewer free bytes than this, the disk counts as full. The value is more than the node needs, because
/// other programs also write to the disk.
const MIN_FREE_BYTES: u64 = 1 << 20;
const MIN_FREE_INODES: u64 = 16;

/// The max number of blocks that ext4 reports as free although even root cannot use them
/// (`ext4_set_resv_clusters` in fs/ext4/super.c).
const EXT4_RESERVED_BLOCKS: u64 = 4096;

/// The number of blocks that root can still write, given the `f_bfree` and `f_bavail` of statvfs(3).
pub fn blocks_for_root(free: u64, available: u64) -> u64 {
    available.max(free.saturating_sub(EXT4_RESERVED_BLOCKS))
}

/// Free space of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    pub is_read_only: bool,
    /// The free bytes, or `None` if the file system has no limit.
    pub bytes: Option<u64>,
    pub files: Option<u64>,
}

impl DiskSpace {
    /// If the disk is read-only or counts as full, returns that as text to append to the directory's name. If
    /// space was short at the last check (`was_short`), twice as much must be free, so that the result does
    /// not flap.
    pub fn shortage(&self, was_short: bool) -> Option<&'static str> {
        let factor = if was_short { 2 } else { 1 };
        let lacks = |free: Option<u64>, min: u64| free.is_some_and(|free| free < min * factor);
        if self.is_read_only {
            Some("is read-only")
        } else if lacks(self.bytes, MIN_FREE_BYTES) || lacks(self.files, MIN_FREE_INODES) {
            Some("is full")
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_gets_its_reserve_but_not_the_blocks_that_ext4_holds_back() {
        assert_eq!(blocks_for_root(4096, 0), 0);
        assert_eq!(blocks_for_root(50_000, 0), 50_000 - 4096);
        assert_eq!(blocks_for_root(1000, 1000), 1000);
    }

    #[test]
    fn disk_full_state_has_hysteresis() {
        let space = |bytes: u64| DiskSpace {
            is_read_only: false,
            bytes: Some(bytes),
            files: None,
        };
        assert_eq!(space(MIN_FREE_BYTES).shortage(false), None);
        assert_eq!(space(MIN_FREE_BYTES - 1).shortage(false), Some("is full"));
        assert_eq!(space(MIN_FREE_BYTES).shortage(true), Some("is full"));
        assert_eq!(space(2 * MIN_FREE_BYTES).shortage(true), None);
        let without_files = DiskSpace {
            files: Some(0),
            ..space(1 << 40)
        };
        assert_eq!(without_files.shortage(false), Some("is full"));
        let read_only = DiskSpace {
            is_read_only: true,
            ..space(1 << 40)
        };
        assert_eq!(read_only.shortage(false), Some("is read-only"));
    }
}
