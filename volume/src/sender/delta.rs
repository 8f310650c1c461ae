//! Finds the part of a folder that has changed since the last pass. The programs are stopped or frozen
//! meanwhile, so an unchanged file must cost no more than a check of its time stamps.

use std::collections::{BTreeSet, HashSet};

use crate::core::arrange::PARKING_PREFIX;
use crate::core::entry::Tree;
use crate::core::path;
use crate::core::replica::Replica;
use crate::error::Error;
use crate::io::folder::Folder;
use crate::io::link::GoOn;
use crate::io::scan::{Omitted, Scanner};
use crate::io::stamps;

/// A subset of a folder that can be sent independently of the rest.
pub struct Delta {
    /// The names of the replica that belong to the subset.
    pub old: BTreeSet<Vec<u8>>,
    /// The current entries of these names, and all new entries.
    pub tree: Tree,
    pub omitted: Omitted,
}

/// `incomplete` are the directories that the last scan did not list completely.
pub fn scan(
    folder: &Folder,
    replica: &Replica,
    incomplete: &[Vec<u8>],
    memory: u64,
    go_on: GoOn,
) -> Result<Delta, Error> {
    // The kernel's trace can report writes that the time stamps of a tracked file do not show.
    let changed = stamps::changed(folder, &Vec::from_iter(replica.iter()), |file, entry| {
        file.is_unchanged(entry) && file.tracked.is_none()
    });
    let mut old: BTreeSet<_> = changed.into_iter().map(<[u8]>::to_vec).collect();
    old.extend(incomplete.iter().cloned());
    let mut scanner = Scanner::new(folder, memory);
    let mut tree = Tree::new();
    for path in &old {
        let is_known = |path: &[u8]| replica.names.contains_key(path);
        scanner.walk(path, is_known, |path, entry| {
            tree.insert(path, entry);
            go_on()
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

/// The other names that `arrange` must see: hard links of changed files, names that the temporary directory
/// must avoid, and the directories whose time stamps may change on the target.
fn dependencies(replica: &Replica, old: &BTreeSet<Vec<u8>>, tree: &Tree) -> BTreeSet<Vec<u8>> {
    let mut is_changed = vec![false; replica.files.len()];
    for number in old.iter().filter_map(|path| replica.names.get(path)) {
        is_changed[*number] = true;
    }
    // Renaming a directory gives a hard link a new name, but leaves its time stamps alone.
    let linked = tree.values().filter(|entry| entry.has_other_names());
    let linked: HashSet<_> = linked.map(|entry| Some(entry.stamp.inode)).collect();
    let mut paths = BTreeSet::from([Vec::new()]);
    for (path, number) in &replica.names {
        if is_changed[*number]
            || linked.contains(&replica.files[*number].source)
            || path.starts_with(PARKING_PREFIX.as_bytes())
        {
            paths.extend([path.clone(), path::split(path).0.to_vec()]);
        }
    }
    paths
}

/// Fails if the folder has changed since [`scan`]. `rest` is the replica without the delta. A new or removed
/// name shows in the stamp of its directory.
pub fn check_unchanged(folder: &Folder, rest: &Replica, tree: &Tree) -> Result<(), Error> {
    let unchanged = rest.iter().map(|(path, file)| (path, file.settled.as_ref()));
    let sent = tree
        .iter()
        .map(|(path, entry)| (path.as_slice(), Some(&entry.stamp)));
    let known = Vec::from_iter(unchanged.chain(sent));
    let changed = stamps::changed(folder, &known, |stamp, entry| *stamp == Some(&entry.stamp));
    changed.into_iter().min().map(still_written).map_or(Ok(()), Err)
}

fn still_written(path: &[u8]) -> Error {
    Error::StillWritten {
        path: path::show(path),
    }
}
