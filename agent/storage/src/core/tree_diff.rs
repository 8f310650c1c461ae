//! Plans the changes that give the target the same directory tree as the source.
//!
//! A file that was renamed on the source keeps its copy on the target, so its data is not sent again. While
//! the old names are removed, a hard link in a temporary directory keeps that copy alive. This works for any
//! set of renames, even for swapped names.

use std::collections::{BTreeMap, HashMap};
use std::mem;

use super::entry::{Entry, Kind, Tree, number_files};
use super::path;
use super::target_model::{File, Replica};
use super::wire::Body;

/// The name prefix of the temporary directory for renamed files.
pub const STAGING_DIR_PREFIX: &str = ".skep-renamed";

pub struct TreeDiff<'a> {
    /// The changes for the target, in order.
    pub changes: Vec<(Vec<u8>, Body)>,
    /// For each file of the replica, the path and entry of the matching source file. For a file with hard
    /// links, this is its first path.
    pub sources: Vec<(&'a [u8], &'a Entry)>,
}

/// Changes the replica so that it has the names, kinds and hard links of `tree`. New files are empty.
pub fn sync_tree<'a>(replica: &mut Replica, tree: &'a Tree) -> TreeDiff<'a> {
    let mut sources = Vec::new();
    let mut names = BTreeMap::new();
    for ((path, entry), number) in tree.iter().zip(number_files(tree)) {
        if number == sources.len() {
            sources.push((path.as_slice(), entry));
        }
        names.insert(path.clone(), number);
    }
    let successors = match_files(replica, &names, &sources);
    let kinds: Vec<&Kind> = sources.iter().map(|(_, entry)| &entry.kind).collect();
    let changes = plan(&replica.names, &names, &successors, &kinds);

    let mut files: Vec<File> = sources.iter().map(|_| File::default()).collect();
    for (old, successor) in mem::take(&mut replica.files).into_iter().zip(successors) {
        if let Some(number) = successor {
            files[number] = old;
        }
    }
    for (file, (_, entry)) in files.iter_mut().zip(&sources) {
        file.kind = entry.kind.clone();
        file.source = Some(entry.stamp.inode);
    }
    // Adding or removing a name changes the timestamps of its directory.
    for (changed, _) in &changes {
        if let Some(parent) = names.get(path::split(changed).0) {
            files[*parent].attributes = None;
        }
    }
    replica.names = names;
    replica.files = files;
    TreeDiff { changes, sources }
}

type Names = BTreeMap<Vec<u8>, usize>;

/// Matches each file on the target, as the replica models it, to a source file. Prefers the source file that
/// the target's file was copied from, and falls back to the source file with the same path. Directories
/// cannot be hard-linked, so they match by path only.
fn match_files(replica: &Replica, names: &Names, sources: &[(&[u8], &Entry)]) -> Vec<Option<usize>> {
    let movable = replica
        .files
        .iter()
        .enumerate()
        .filter(|(_, file)| !file.kind.is_directory());
    let copies: HashMap<_, _> = movable
        .filter_map(|(old, file)| Some((file.source?, old)))
        .collect();
    let by_inode = sources
        .iter()
        .enumerate()
        .filter_map(|(new, (_, entry))| Some((*copies.get(&entry.stamp.inode)?, new)));
    let by_name = names
        .iter()
        .filter_map(|(path, new)| Some((*replica.names.get(path)?, *new)));

    let mut successors = vec![None; replica.files.len()];
    let mut has_copy = vec![false; sources.len()];
    for (old, new) in by_inode.chain(by_name) {
        if successors[old].is_none() && !has_copy[new] && replica.files[old].kind == sources[new].1.kind {
            successors[old] = Some(new);
            has_copy[new] = true;
        }
    }
    successors
}

fn plan(old: &Names, new: &Names, successors: &[Option<usize>], kinds: &[&Kind]) -> Vec<(Vec<u8>, Body)> {
    let stays = |path: &[u8]| {
        old.get(path)
            .is_some_and(|file| successors[*file].is_some_and(|next| new.get(path) == Some(&next)))
    };
    // For each file of the new tree, a path at which the target already has it, if any.
    let mut target_paths: Vec<Option<Vec<u8>>> = vec![None; kinds.len()];
    for (path, file) in new.iter().filter(|(path, _)| stays(path)) {
        target_paths[*file] = Some(path.clone());
    }

    let mut changes = Vec::new();
    let mut staging_dir = STAGING_DIR_PREFIX.as_bytes().to_vec();
    for attempt in 0.. {
        if !old.contains_key(&staging_dir) && !new.contains_key(&staging_dir) {
            break;
        }
        staging_dir = format!("{STAGING_DIR_PREFIX}-{attempt}").into_bytes();
    }
    let mut staged = Vec::new();
    for (path, file) in old {
        let Some(next) = successors[*file].filter(|next| target_paths[*next].is_none()) else {
            continue;
        };
        if staged.is_empty() {
            changes.push((staging_dir.clone(), Body::Create(Kind::new(Kind::DIRECTORY))));
            staged.push(staging_dir.clone());
        }
        let staged_path = path::join(&staging_dir, next.to_string().as_bytes());
        changes.push((staged_path.clone(), Body::Link(path.clone())));
        target_paths[next] = Some(staged_path.clone());
        staged.push(staged_path);
    }

    let gone = old.keys().rev().filter(|path| !stays(path));
    changes.extend(gone.map(|path| (path.clone(), Body::Remove(()))));
    for (path, file) in new.iter().filter(|(path, _)| !stays(path)) {
        let change = match &target_paths[*file] {
            Some(existing) => Body::Link(existing.clone()),
            None => Body::Create(kinds[*file].clone()),
        };
        changes.push((path.clone(), change));
        target_paths[*file].get_or_insert_with(|| path.clone());
    }
    changes.extend(staged.into_iter().rev().map(|path| (path, Body::Remove(()))));
    changes
}
