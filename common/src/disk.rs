//! Changes files and folders so that the change survives a power cut. All functions block.
//!
//! A new or removed name is durable only after an fsync of its folder (fsync(2)), so the functions here sync the folder too. Tests
//! put a simulated disk under these functions ([`simulate`]).

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::file::or_empty;
use crate::tree::remove_tree;

/// The system calls that this module needs. No method syncs anything unless its description says so.
pub trait Disk: Send + Sync {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;
    /// The size of a file in bytes. The size of a folder has no meaning.
    fn size(&self, path: &Path) -> io::Result<u64>;
    /// The paths of a folder's entries.
    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>>;
    /// Creates a file with mode 0600, and fails if the file exists. With `durable`, syncs the content but not the name.
    fn create(&self, path: &Path, content: &[u8], durable: bool) -> io::Result<()>;
    /// Creates one folder with mode 0700.
    fn create_folder(&self, path: &Path) -> io::Result<()>;
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes a folder and its content.
    fn remove_folder(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a folder durable.
    fn sync_folder(&self, path: &Path) -> io::Result<()>;
}

/// Returns the simulated disk that holds a path, or `None` for a path of the real file system.
pub type Finder = fn(&Path) -> Option<Arc<dyn Disk>>;

static SIMULATED: OnceLock<Finder> = OnceLock::new();

/// For tests: from now on, `finder` chooses the disk for each path. Only the first call has an effect.
pub fn simulate(finder: Finder) {
    SIMULATED.get_or_init(|| finder);
}

fn disk_of(path: &Path) -> Arc<dyn Disk> {
    let simulated = SIMULATED.get().and_then(|finder| finder(path));
    simulated.unwrap_or_else(|| Arc::new(Real))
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

/// The paths of a folder's entries, in no particular order.
pub fn list(folder: &Path) -> io::Result<Vec<PathBuf>> {
    disk_of(folder).list(folder)
}

/// The name under which a file is written before it replaces `path`. Each file has its own: `raft.key` has `raft.key.new`.
pub fn draft_of(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Replaces or creates a file with mode 0600. After a power cut, the file has the old or the new content. The new content is durable
/// when this function returns. Two threads must not replace the same file at the same time.
///
/// # Errors
/// The file has the old content, or the new content if only the last sync failed.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    put(path, content, true)?;
    sync_name(path)
}

/// Like [`replace`], but syncs nothing. The file survives a crash of the process. After a power cut it may be damaged.
pub fn replace_unsynced(path: &Path, content: &[u8]) -> io::Result<()> {
    put(path, content, false)
}

fn put(path: &Path, content: &[u8], durable: bool) -> io::Result<()> {
    let (disk, draft) = (disk_of(path), draft_of(path));
    or_empty(disk.remove_file(&draft))?;
    let written = disk.create(&draft, content, durable);
    let placed = written.and_then(|()| disk.rename(&draft, path));
    // The draft may hold the last free bytes of a full disk.
    if placed.is_err()
        && let Err(error) = or_empty(disk.remove_file(&draft))
    {
        tracing::debug!(path = %draft.display(), error = %crate::chain(&error), "cannot remove a draft");
    }
    placed
}

/// Makes the creation, replacement or removal of `path` durable.
pub fn sync_name(path: &Path) -> io::Result<()> {
    disk_of(path).sync_folder(folder_of(path))
}

fn folder_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Moves a file or a folder durably.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    disk_of(from).rename(from, to)?;
    sync_name(to)?;
    if folder_of(from) != folder_of(to) {
        sync_name(from)?;
    }
    Ok(())
}

/// Removes a file durably. A missing file is no error.
pub fn remove(path: &Path) -> io::Result<()> {
    or_empty(disk_of(path).remove_file(path))?;
    or_empty(sync_name(path))
}

/// Removes a folder and its content durably. A missing folder is no error. After a power cut, a part of the content may remain.
pub fn remove_folder(path: &Path) -> io::Result<()> {
    or_empty(disk_of(path).remove_folder(path))?;
    or_empty(sync_name(path))
}

/// Creates a folder and its missing parents durably, with mode 0700. An existing folder is no error.
pub fn make_folder(path: &Path) -> io::Result<()> {
    if exists(path) {
        return Ok(());
    }
    if folder_of(path) != path {
        make_folder(folder_of(path))?;
    }
    match disk_of(path).create_folder(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => sync_name(path),
    }
}

/// The host's file systems.
struct Real;

impl Disk for Real {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn size(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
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

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_folder(&self, path: &Path) -> io::Result<()> {
        remove_tree(path)
    }

    fn sync_folder(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_differ_only_in_their_extension_have_different_drafts() {
        assert_eq!(
            draft_of(Path::new("raft/raft.key")),
            Path::new("raft/raft.key.new")
        );
        assert_ne!(draft_of(Path::new("node.crt")), draft_of(Path::new("node.json")));
    }
}
