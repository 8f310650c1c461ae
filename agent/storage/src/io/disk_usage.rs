//! Measures the size of a directory, and the free space on its disk.

use std::collections::HashSet;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags};

use super::connection::run_cancellable;
use super::root_dir::RootDir;
use super::scan::walk;
use crate::error::Error;
use crate::options::Options;

#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct DirSize {
    /// The bytes on disk. Holes do not count, and a file with hard links counts once.
    pub bytes: u64,
    /// The number of entries, excluding the directory itself.
    pub entries: u64,
    /// The mount points inside the directory. Transfers skip them.
    pub mounts: Vec<String>,
}

/// The size of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free space, excluding the reserve for root.
    pub free: u64,
    pub total: u64,
}

impl DiskSpace {
    /// The bytes that may be written if `keep_free` must stay free.
    pub fn available(self, keep_free: u64) -> u64 {
        // Some file systems, such as ramfs, report no size at all.
        if self.total == 0 {
            u64::MAX
        } else {
            self.free.saturating_sub(keep_free)
        }
    }
}

/// Measures a directory on the source, without reading any file contents. Fails if the directory has too many
/// files to transfer. Dropping the future stops the work.
pub async fn measure(dir: &Path, options: Options) -> Result<DirSize, Error> {
    let location = dir.to_path_buf();
    run_cancellable(move |check_cancelled| {
        let dir = open_following_symlinks(&location, "source")?;
        let mut bytes = 0u64;
        let mut entries = 0;
        let mut linked = HashSet::new();
        let omitted = walk(&dir, options.memory, |path, entry| {
            check_cancelled()?;
            entries += u64::from(!path.is_empty());
            if !entry.is_hard_linked() || linked.insert(entry.stamp.inode) {
                bytes = bytes.saturating_add(entry.bytes_on_disk);
            }
            Ok(())
        })?;
        Ok(DirSize {
            bytes,
            entries,
            mounts: omitted.mounts,
        })
    })
    .await
}

/// Returns the space on the file system of a directory on the target. The directory must exist.
pub fn disk_space(dir: &Path) -> Result<DiskSpace, Error> {
    disk_space_of(&open_following_symlinks(dir, "target")?)
}

/// Returns the id of the mount that a directory is on. `rename(2)` works only within one mount, even if two
/// mounts share a file system.
pub fn mount_id(dir: &Path) -> Result<u64, Error> {
    let dir = open_following_symlinks(dir, "node")?;
    let stat = rustix::fs::statx(dir.root(), "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID);
    Ok(stat.map_err(dir.error("inspect", b""))?.stx_mnt_id)
}

/// Opens a directory, following symbolic links in its own path. This is safe for measuring, which neither
/// exposes nor changes data.
fn open_following_symlinks(dir: &Path, side: &'static str) -> Result<RootDir, Error> {
    // If the path cannot be resolved, opening it gives the error.
    RootDir::open(dir.canonicalize().as_deref().unwrap_or(dir), side)
}

pub fn disk_space_of(dir: &RootDir) -> Result<DiskSpace, Error> {
    let system = rustix::fs::fstatvfs(dir.root()).map_err(dir.error("measure", b""))?;
    Ok(DiskSpace {
        free: system.f_bavail.saturating_mul(system.f_frsize),
        total: system.f_blocks.saturating_mul(system.f_frsize),
    })
}
