//! Removes a directory tree of any depth.
//!
//! `std::fs::remove_dir_all` uses a stack frame and a file descriptor for each level, so a container can
//! crash it with deeply nested directories. This module keeps its position on the heap and returns to a
//! parent through `..`, as GNU `fts` does.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{self, AtFlags, Dir, Mode, OFlags};
use rustix::io::Errno;

use crate::file_error::{default_if_not_found, if_found};

/// A directory on the path from the root to the current directory.
struct Level {
    /// The directory's device and inode number.
    id: (u64, u64),
    /// The subdirectories that have not been removed yet. The subdirectory that is currently being removed
    /// comes last.
    subdirs: Vec<CString>,
}

/// Removes a directory and its contents, like `std::fs::remove_dir_all`. Does not follow symbolic links, and
/// syncs nothing.
///
/// # Errors
/// Returns `NotFound` only if `path` itself is missing. Also fails if another program moves a directory that
/// is being emptied.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    if std::fs::symlink_metadata(path)?.is_symlink() {
        return std::fs::remove_file(path);
    }
    remove_content(open_dir(fs::CWD, path)?)?;
    default_if_not_found(std::fs::remove_dir(path))
}

fn remove_content(mut current: OwnedFd) -> io::Result<()> {
    let mut level = remove_files(&current)?;
    let mut ancestors = Vec::new();
    loop {
        if let Some(name) = level.subdirs.last() {
            match if_found(open_dir(&current, name))? {
                Some(child) => {
                    ancestors.push(std::mem::replace(&mut level, remove_files(&child)?));
                    current = child;
                }
                None => drop(level.subdirs.pop()),
            }
            continue;
        }
        let Some(parent) = ancestors.pop() else {
            return Ok(());
        };
        current = open_parent(&current, parent.id)?;
        level = parent;
        if let Some(name) = level.subdirs.pop() {
            default_if_not_found(fs::unlinkat(&current, name, AtFlags::REMOVEDIR).map_err(io::Error::from))?;
        }
    }
}

/// Unlinks all entries of a directory except its subdirectories.
fn remove_files(dir: &OwnedFd) -> io::Result<Level> {
    let mut subdirs = Vec::new();
    for entry in Dir::new(dir.try_clone()?)? {
        let entry = entry?;
        let name = entry.file_name();
        if name == c"." || name == c".." {
            continue;
        }
        match fs::unlinkat(dir, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::ISDIR) => subdirs.push(name.to_owned()),
            Err(errno) => return Err(errno.into()),
        }
    }
    let id = dir_id(dir)?;
    Ok(Level { id, subdirs })
}

/// Opens `..` and checks that it is the expected parent. If the directory was moved, `..` may be outside the
/// tree, where nothing must be removed.
fn open_parent(dir: &OwnedFd, expected: (u64, u64)) -> io::Result<OwnedFd> {
    match if_found(open_dir(dir, c".."))? {
        Some(parent) if dir_id(&parent)? == expected => Ok(parent),
        _ => Err(io::Error::other("a directory was moved during its removal")),
    }
}

fn open_dir(parent: impl AsFd, name: impl rustix::path::Arg) -> io::Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(fs::openat(parent, name, flags, Mode::empty())?)
}

fn dir_id(dir: &OwnedFd) -> io::Result<(u64, u64)> {
    let stat = fs::fstat(dir)?;
    Ok((stat.st_dev, stat.st_ino))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn deeply_nested_directories_are_removed() {
        // On a disk, this many directories can take a minute.
        let base = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut current = open_dir(fs::CWD, base.path()).unwrap();
        for _ in 0..30_000 {
            fs::mkdirat(&current, "d", Mode::RWXU).unwrap();
            current = open_dir(&current, "d").unwrap();
        }
        // An open directory pins the cache entries of all its ancestors, and each rmdir would scan them.
        drop(current);
        let root = base.path().join("d");
        crate::disk::remove_dir_all(&root).unwrap();
        assert!(!root.exists());
    }

    #[test]
    fn symbolic_links_are_not_followed() {
        let base = tempfile::tempdir().unwrap();
        let path = |name| base.path().join(name);
        for subdir in ["outside", "tree/a/b", "tree/c"] {
            std::fs::create_dir_all(path(subdir)).unwrap();
            std::fs::write(path(subdir).join("file"), "").unwrap();
        }
        symlink(path("outside"), path("tree/a/link")).unwrap();
        symlink(path("outside"), path("link")).unwrap();
        for root in ["tree", "link"] {
            remove_tree(&path(root)).unwrap();
            assert_eq!(remove_tree(&path(root)).unwrap_err().kind(), ErrorKind::NotFound);
        }
        let error = remove_tree(&path("outside/file")).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotADirectory);
    }

    #[test]
    fn moved_directory_does_not_escape_the_tree() {
        let base = tempfile::tempdir().unwrap();
        let path = |name| base.path().join(name);
        std::fs::create_dir_all(path("tree/child")).unwrap();
        let tree = dir_id(&open_dir(fs::CWD, path("tree")).unwrap()).unwrap();
        let child = open_dir(fs::CWD, path("tree/child")).unwrap();
        open_parent(&child, tree).unwrap();
        std::fs::rename(path("tree/child"), path("moved")).unwrap();
        open_parent(&child, tree).unwrap_err();
    }
}
