//! Finds the part of a directory that has changed since the last pass. The programs that use the directory
//! are stopped or frozen meanwhile, so the scan must be fast: for an unchanged file, it only checks the
//! timestamps.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

use crate::core::entry::{Time, Tree};
use crate::core::path;
use crate::core::target_model::Replica;
use crate::core::tree_diff::STAGING_DIR_PREFIX;
use crate::error::Error;
use crate::io::changed_files;
use crate::io::connection::CancelCheck;
use crate::io::root_dir::RootDir;
use crate::io::scan::{Omitted, Scanner};

/// A subset of a directory that can be sent independently of the rest.
pub struct Delta {
    /// The paths in this subset that the target already has, according to the sender's [`Replica`] of it.
    pub old: BTreeSet<Vec<u8>>,
    /// The source's current entries for the paths in `old`, and for all new paths.
    pub tree: Tree,
    pub omitted: Omitted,
}

/// Finds the changed subset. `incomplete` lists the directories that the last scan did not list completely.
pub fn scan(
    dir: &RootDir,
    replica: &Replica,
    incomplete: &[Vec<u8>],
    memory: u64,
    check_cancelled: CancelCheck,
) -> Result<Delta, Error> {
    // A traced file always counts as changed, because the kernel's trace can report writes that its
    // timestamps do not show.
    let changed = changed_files::changed(dir, &Vec::from_iter(replica.iter()), |file, entry| {
        file.is_unchanged(entry) && file.tracked.is_none()
    });
    let mut old: BTreeSet<_> = changed.into_iter().map(<[u8]>::to_vec).collect();
    old.extend(incomplete.iter().cloned());
    let mut scanner = Scanner::new(dir, memory);
    let mut tree = Tree::new();
    for path in &old {
        let is_known = |path: &[u8]| replica.names.contains_key(path);
        scanner.walk(path, is_known, |path, entry| {
            tree.insert(path, entry);
            check_cancelled()
        })?;
    }
    for path in dependencies(replica, &old, &tree) {
        if !old.insert(path.clone()) {
            continue;
        }
        let file = replica.names.get(&path).map(|number| &replica.files[*number]);
        match scanner.entry(&path)? {
            Some(entry) if file.is_some_and(|file| file.is_current(&entry)) => tree.insert(path, entry),
            _ => return Err(still_written(&path)),
        };
    }
    Ok(Delta {
        old,
        tree,
        omitted: scanner.omitted,
    })
}

/// Returns the unchanged paths that `sync_tree` needs in addition to the changed ones:
///
/// - other hard links of changed files;
/// - names that could collide with the temporary directory that `sync_tree` uses for renames;
/// - directories whose timestamps may change on the target.
fn dependencies(replica: &Replica, old: &BTreeSet<Vec<u8>>, tree: &Tree) -> BTreeSet<Vec<u8>> {
    let mut is_changed = vec![false; replica.files.len()];
    for number in old.iter().filter_map(|path| replica.names.get(path)) {
        is_changed[*number] = true;
    }
    // Find other hard links by inode. If a directory is renamed, a hard link inside it gets a new path, but
    // the file's timestamps do not change. So the file's other paths are not in `old`.
    let linked = tree.values().filter(|entry| entry.is_hard_linked());
    let linked: HashSet<_> = linked.map(|entry| Some(entry.stamp.inode)).collect();
    let mut paths = BTreeSet::from([Vec::new()]);
    for (path, number) in &replica.names {
        if is_changed[*number]
            || linked.contains(&replica.files[*number].source)
            || path.starts_with(STAGING_DIR_PREFIX.as_bytes())
        {
            paths.extend([path.clone(), path::split(path).0.to_vec()]);
        }
    }
    paths
}

/// Returns a time that separates the ctimes of earlier writes from the ctimes of later writes. File systems
/// use the kernel's coarse clock, so this waits up to 10 ms for that clock's next tick. Returns `None` if the
/// clock was set back.
pub fn barrier() -> Option<Time> {
    let now = clock_gettime(ClockId::CLOCK_REALTIME).ok()?;
    for _ in 0..20 {
        if clock_gettime(ClockId::CLOCK_REALTIME_COARSE).ok()? > now {
            return Some(Time {
                seconds: now.tv_sec(),
                nanos: now.tv_nsec().try_into().ok()?,
            });
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    None
}

/// Whether every entry in `tree` last changed before the [`barrier`]. If so, the scan shows the directory as
/// it was at the barrier, regardless of later writes. A ctime in whole seconds is too coarse to prove that,
/// so it makes the result `false`.
pub fn is_older(tree: &Tree, barrier: Time) -> bool {
    tree.values()
        .all(|entry| entry.stamp.changed.nanos != 0 && entry.stamp.changed <= barrier)
}

/// Fails if the directory has changed since [`scan`]. `tree` has the entries that the scan found changed, and
/// `rest` has all other files. A new or removed name shows up in the timestamps of its directory.
pub fn check_unchanged(dir: &RootDir, rest: Option<&Replica>, tree: &Tree) -> Result<(), Error> {
    let unchanged = rest
        .into_iter()
        .flat_map(Replica::iter)
        .map(|(path, file)| (path, file.synced_stamp.as_ref()));
    let sent = tree
        .iter()
        .map(|(path, entry)| (path.as_slice(), Some(&entry.stamp)));
    let expected = Vec::from_iter(unchanged.chain(sent));
    let changed = changed_files::changed(dir, &expected, |stamp, entry| *stamp == Some(&entry.stamp));
    changed.into_iter().min().map(still_written).map_or(Ok(()), Err)
}

fn still_written(path: &[u8]) -> Error {
    Error::StillWritten {
        path: path::display(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_right_after_the_barrier_is_newer() {
        let directory = tempfile::tempdir().unwrap();
        let root = RootDir::open(&directory.path().canonicalize().unwrap(), "source").unwrap();
        let tree = || crate::io::scan::scan(&root, u64::MAX, || Ok(())).unwrap().0;
        std::fs::write(directory.path().join("before"), "").unwrap();
        let time = std::iter::repeat_with(barrier).flatten().next().unwrap();
        assert!(is_older(&tree(), time));
        std::fs::write(directory.path().join("after"), "").unwrap();
        assert!(!is_older(&tree(), time));
    }
}
