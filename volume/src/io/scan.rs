//! Lists everything in a folder. The folder may change meanwhile: names that vanish are left out.

use std::collections::BTreeSet;
use std::os::fd::AsFd;

use rustix::fs::{self, Dir, OFlags};
use rustix::io::Errno;

use super::folder::{Folder, Handle, find_below, unless_changed};
use crate::core::entry::{Entry, Kind, Tree, memory_of_name};
use crate::core::path;
use crate::error::Error;

/// Returns all entries, and the mount points that were left out. Calls `go_on` for each entry, and stops if that fails.
pub fn scan(
    folder: &Folder,
    memory: u64,
    go_on: impl Fn() -> Result<(), Error>,
) -> Result<(Tree, Vec<String>), Error> {
    let mut tree = Tree::new();
    let mounts = walk(folder, memory, |path, entry| {
        tree.insert(path, entry);
        go_on()
    })?;
    Ok((tree, mounts))
}

/// Calls `visit` once for each path, for a directory before its contents. Returns the mount points, which it neither visits nor enters.
/// Fails if a list of all entries would take more than `memory` bytes.
pub fn walk(
    folder: &Folder,
    memory: u64,
    mut visit: impl FnMut(Vec<u8>, Entry) -> Result<(), Error>,
) -> Result<Vec<String>, Error> {
    let root = folder
        .find(b"")
        .and_then(describe)
        .map_err(folder.error("read", b""))?;
    visit(Vec::new(), root)?;
    let mut budget = Budget {
        used: 0,
        limit: memory,
    };
    let mut mounts = Vec::new();
    let mut pending = vec![Vec::new()];
    while let Some(parent) = pending.pop() {
        let Some((directory, names)) = list(folder, &parent, &mut budget)? else {
            continue;
        };
        for name in names {
            let path = path::join(&parent, &name);
            if path.len() > path::LONGEST {
                let reason = "its path is longer than 16384 bytes";
                return Err(Error::Unsupported {
                    path: path::show(&path),
                    reason,
                });
            }
            let found = find_below(directory.as_fd(), &name).and_then(describe);
            if matches!(found, Err(Errno::XDEV)) {
                mounts.push(path::show(&path));
            }
            let Some(entry) = unless_changed(found).map_err(folder.error("read", &path))? else {
                continue;
            };
            budget.spend(4 * entry.kind.target.len() as u64)?;
            if entry.kind.is_directory() {
                pending.push(path.clone());
            }
            visit(path, entry)?;
        }
    }
    Ok(mounts)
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

/// A set, because `readdir` can return a name twice while the directory changes.
type Names = BTreeSet<Vec<u8>>;

/// The names in a directory, or `None` if the path is no directory any more.
fn list(folder: &Folder, path: &[u8], budget: &mut Budget) -> Result<Option<(Handle, Names)>, Error> {
    let failed = folder.error("list", path);
    let opened = folder.find(path).and_then(|handle| {
        if !handle.stat()?.kind.is_directory() {
            return Err(Errno::NOTDIR);
        }
        Ok((Dir::new(handle.open(OFlags::RDONLY)?)?, handle))
    });
    let Some((directory, handle)) = unless_changed(opened).map_err(&failed)? else {
        return Ok(None);
    };
    let mut names = Names::new();
    for found in directory {
        let Some(found) = unless_changed(found).map_err(&failed)? else {
            break;
        };
        let name = found.file_name().to_bytes();
        if name != b"." && name != b".." {
            budget.spend(memory_of_name(&path::join(path, name)))?;
            names.insert(name.to_vec());
        }
    }
    Ok(Some((handle, names)))
}

fn describe(handle: Handle) -> Result<Entry, Errno> {
    let mut entry = handle.stat()?;
    if entry.kind.format == Kind::SYMLINK {
        entry.kind.target = fs::readlinkat(&handle, "", Vec::new())?.into_bytes();
    }
    Ok(entry)
}
