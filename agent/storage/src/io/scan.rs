//! Lists a directory recursively. The directory may change meanwhile: entries that vanish are omitted.

use std::collections::BTreeSet;
use std::os::fd::AsFd;

use rustix::fs::{self, Dir, OFlags};
use rustix::io::Errno;

use super::root_dir::{Handle, RootDir, none_if_changed, resolve_beneath};
use crate::core::entry::{Entry, Kind, Tree, name_memory};
use crate::core::path;
use crate::error::Error;

/// The parts of a directory that a scan has omitted.
#[derive(Default)]
pub struct Omitted {
    /// The mount points, formatted for messages.
    pub mounts: Vec<String>,
    /// The directories that contain a mount point, or that moved before they were listed.
    pub incomplete: Vec<Vec<u8>>,
}

/// Returns all entries. Calls the cancellation check for each entry, and stops if it fails.
pub fn scan(
    dir: &RootDir,
    memory: u64,
    check_cancelled: impl Fn() -> Result<(), Error>,
) -> Result<(Tree, Omitted), Error> {
    let mut tree = Tree::new();
    let omitted = walk(dir, memory, |path, entry| {
        tree.insert(path, entry);
        check_cancelled()
    })?;
    Ok((tree, omitted))
}

/// Calls `visit` once for each path, with each directory before its contents. Mount points are neither
/// visited nor entered. Fails if a list of all entries would take more than `memory` bytes.
pub fn walk(
    dir: &RootDir,
    memory: u64,
    visit: impl FnMut(Vec<u8>, Entry) -> Result<(), Error>,
) -> Result<Omitted, Error> {
    let mut scanner = Scanner::new(dir, memory);
    scanner.walk(b"", |_| false, visit)?;
    Ok(scanner.omitted)
}

/// Scans parts of one directory tree under a shared memory limit.
pub struct Scanner<'a> {
    dir: &'a RootDir,
    budget: Budget,
    pub omitted: Omitted,
}

impl<'a> Scanner<'a> {
    pub fn new(dir: &'a RootDir, memory: u64) -> Self {
        Self {
            dir,
            budget: Budget {
                used: 0,
                limit: memory,
            },
            omitted: Omitted::default(),
        }
    }

    /// Returns `None` if the path is gone or is a mount point.
    pub fn entry(&mut self, path: &[u8]) -> Result<Option<Entry>, Error> {
        self.load_entry(path, self.dir.resolve(path))
    }

    /// Visits `start` and everything below it, except the subtrees for which `skip` is true.
    pub fn walk(
        &mut self,
        start: &[u8],
        skip: impl Fn(&[u8]) -> bool,
        mut visit: impl FnMut(Vec<u8>, Entry) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(first) = self.entry(start)? else {
            return Ok(());
        };
        let mut pending = Vec::new();
        if first.kind.is_directory() {
            pending.push((start.to_vec(), first.clone()));
        }
        visit(start.to_vec(), first)?;
        while let Some((parent, entry)) = pending.pop() {
            let Some((directory, paths)) = self.list(&parent, &entry, &skip)? else {
                self.omitted.incomplete.push(parent);
                continue;
            };
            for path in paths {
                let found = resolve_beneath(directory.as_fd(), path::split(&path).1);
                let Some(entry) = self.load_entry(&path, found)? else {
                    continue;
                };
                if entry.kind.is_directory() {
                    pending.push((path.clone(), entry.clone()));
                }
                visit(path, entry)?;
            }
        }
        Ok(())
    }

    fn load_entry(&mut self, path: &[u8], found: Result<Handle, Errno>) -> Result<Option<Entry>, Error> {
        if path.len() > path::MAX_LENGTH {
            return Err(Error::Unsupported {
                path: path::display(path),
                reason: "its path is longer than 16384 bytes",
            });
        }
        if matches!(found, Err(Errno::XDEV)) {
            self.omitted.mounts.push(path::display(path));
            self.omitted.incomplete.push(path::split(path).0.to_vec());
        }
        let entry = found.and_then(read_entry);
        // Other paths may vanish during the scan, but a missing root directory is an error. It must not look
        // like an empty directory.
        let entry = if path.is_empty() {
            entry.map(Some)
        } else {
            none_if_changed(entry)
        };
        let entry = entry.map_err(self.dir.error("read", path))?;
        if let Some(entry) = &entry {
            self.budget.spend(4 * entry.kind.target.len() as u64)?;
        }
        Ok(entry)
    }

    /// Returns the paths in a directory, or `None` if `path` no longer leads to that directory.
    fn list(
        &mut self,
        path: &[u8],
        entry: &Entry,
        skip: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<(Handle, Paths)>, Error> {
        let failed = self.dir.error("list", path);
        let opened = self.dir.resolve(path).and_then(|handle| {
            let handle = handle.ensure_same(entry)?;
            Ok((Dir::new(handle.open(OFlags::RDONLY)?)?, handle))
        });
        let Some((directory, handle)) = none_if_changed(opened).map_err(&failed)? else {
            return Ok(None);
        };
        let mut paths = Paths::new();
        for found in directory {
            let Some(found) = none_if_changed(found).map_err(&failed)? else {
                break;
            };
            let name = found.file_name().to_bytes();
            let child = path::join(path, name);
            if name != b"." && name != b".." && !skip(&child) {
                self.budget.spend(name_memory(&child))?;
                paths.insert(child);
            }
        }
        Ok(Some((handle, paths)))
    }
}

struct Budget {
    used: u64,
    limit: u64,
}

impl Budget {
    fn spend(&mut self, bytes: u64) -> Result<(), Error> {
        self.used += bytes;
        if self.used > self.limit {
            return Err(Error::TooLarge { limit: self.limit });
        }
        Ok(())
    }
}

/// The paths in one directory. This is a set because `readdir` can return a name twice while the directory
/// changes.
type Paths = BTreeSet<Vec<u8>>;

fn read_entry(handle: Handle) -> Result<Entry, Errno> {
    let mut entry = handle.stat()?;
    if entry.kind.format == Kind::SYMLINK {
        entry.kind.target = fs::readlinkat(&handle, "", Vec::new())?.into_bytes();
    }
    Ok(entry)
}
