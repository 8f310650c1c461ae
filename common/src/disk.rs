//! Changes files and directories so that the change survives a power loss. All functions block.
//!
//! A new or removed name is durable only after an fsync of its directory (fsync(2)), so these functions sync
//! the directory too. Tests can substitute a simulated disk with [`simulate`].

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::file_error::default_if_not_found;
use crate::remove_tree::remove_tree;

/// The system calls that this module needs. A method syncs only if its documentation says so.
pub trait Disk: Send + Sync {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// Returns the size of a file in bytes. For a directory, the result is meaningless.
    fn size(&self, path: &Path) -> io::Result<u64>;
    /// Returns the paths of a directory's entries.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Creates a file with mode 0600, and fails if the file exists. With `durable`, syncs the file but not
    /// its directory.
    fn create(&self, path: &Path, content: &[u8], durable: bool) -> io::Result<()>;
    /// Creates one directory with mode 0700.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and its contents.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
}

/// A function that returns the simulated disk for a path, or `None` if the path is on the real file system.
pub type DiskLookup = fn(&Path) -> Option<Arc<dyn Disk>>;

static SIMULATED: OnceLock<DiskLookup> = OnceLock::new();

/// For tests: from now on, `finder` chooses the disk for each path. Only the first call has an effect.
pub fn simulate(finder: DiskLookup) {
    SIMULATED.get_or_init(|| finder);
}

fn disk_of(path: &Path) -> Arc<dyn Disk> {
    let simulated = SIMULATED.get().and_then(|finder| finder(path));
    simulated.unwrap_or_else(|| Arc::new(RealDisk))
}

pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    disk_of(path).read(path)
}

/// The size of a file in bytes.
pub fn size(path: &Path) -> io::Result<u64> {
    disk_of(path).size(path)
}

pub fn exists(path: &Path) -> bool {
    size(path).is_ok()
}

/// Returns the paths of a directory's entries, in no particular order.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    disk_of(dir).list(dir)
}

/// Returns the temporary path to which a file is written before it replaces `path`. For `raft.key`, it is
/// `raft.key.new`.
pub fn temp_path(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Replaces or creates a file with mode 0600. After a power loss, the file has either the old or the new
/// content. The new content is durable when this function returns. Two threads must not replace the same file
/// at the same time.
///
/// # Errors
/// After an error, the file has the old content, or the new content if only the last sync failed.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    write_and_rename(path, content, true)?;
    sync_parent_dir(path)
}

/// Like [`replace`], but syncs nothing. The file survives a process crash, but may be damaged after a power
/// loss.
pub fn replace_unsynced(path: &Path, content: &[u8]) -> io::Result<()> {
    write_and_rename(path, content, false)
}

fn write_and_rename(path: &Path, content: &[u8], durable: bool) -> io::Result<()> {
    let disk = disk_of(path);
    let temp = temp_path(path);
    default_if_not_found(disk.remove_file(&temp))?;
    let written = disk.create(&temp, content, durable);
    let renamed = written.and_then(|()| disk.rename(&temp, path));
    // Remove the temporary file, because it may occupy the last free bytes of a full disk.
    if renamed.is_err()
        && let Err(error) = default_if_not_found(disk.remove_file(&temp))
    {
        tracing::debug!(path = %temp.display(), error = %crate::chain(&error), "cannot remove a temporary file");
    }
    renamed
}

/// Makes the creation, replacement or removal of `path` durable.
pub fn sync_parent_dir(path: &Path) -> io::Result<()> {
    disk_of(path).sync_dir(parent_dir(path))
}

fn parent_dir(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Renames a file or a directory durably.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    disk_of(from).rename(from, to)?;
    sync_parent_dir(to)?;
    if parent_dir(from) != parent_dir(to) {
        sync_parent_dir(from)?;
    }
    Ok(())
}

/// Removes a file durably. A missing file is not an error.
pub fn remove(path: &Path) -> io::Result<()> {
    default_if_not_found(disk_of(path).remove_file(path))?;
    default_if_not_found(sync_parent_dir(path))
}

/// Removes a directory and its contents durably. A missing directory is not an error. After a power loss,
/// some of the contents may remain.
pub fn remove_dir_all(path: &Path) -> io::Result<()> {
    default_if_not_found(disk_of(path).remove_dir_all(path))?;
    default_if_not_found(sync_parent_dir(path))
}

/// Creates a directory and its missing parents durably, with mode 0700. An existing directory is not an
/// error.
pub fn create_dir_all(path: &Path) -> io::Result<()> {
    if exists(path) {
        return Ok(());
    }
    if parent_dir(path) != path {
        create_dir_all(parent_dir(path))?;
    }
    match disk_of(path).create_dir(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => sync_parent_dir(path),
    }
}

/// The host's file systems.
struct RealDisk;

impl Disk for RealDisk {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
    }

    fn create(&self, path: &Path, content: &[u8], durable: bool) -> io::Result<()> {
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(content)?;
        if durable { file.sync_all() } else { Ok(()) }
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        remove_tree(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temp_paths_differ_by_extension() {
        assert_eq!(
            temp_path(Path::new("raft/raft.key")),
            Path::new("raft/raft.key.new")
        );
        assert_ne!(
            temp_path(Path::new("node.crt")),
            temp_path(Path::new("node.json"))
        );
    }
}
