//! Finds the changed files among known paths, with one `statx` call for each path.

use parking_lot::Mutex;

use super::root_dir::RootDir;
use super::threads;
use crate::core::entry::Entry;
use crate::core::path;

/// The number of paths that a thread takes at a time.
const BATCH_SIZE: usize = 1024;

/// Returns the paths that cannot be read, or for which `is_unchanged` is false, in any order. The input
/// should be sorted by path, because adjacent paths share the lookup of their directory.
pub fn changed<'a, T: Sync>(
    dir: &RootDir,
    expected_entries: &[(&'a [u8], T)],
    is_unchanged: impl Fn(&T, &Entry) -> bool + Sync,
) -> Vec<&'a [u8]> {
    let batches = Mutex::new(expected_entries.chunks(BATCH_SIZE));
    let next_batch = || batches.lock().next();
    let changed = Mutex::new(Vec::new());
    threads::run(threads::max().min(expected_entries.len() / BATCH_SIZE), || {
        let mut directory_path: &[u8] = b"";
        let mut directory = dir.resolve(directory_path);
        for (path, expected) in std::iter::from_fn(next_batch).flatten() {
            let (parent, name) = path::split(path);
            if parent != directory_path {
                directory_path = parent;
                directory = dir.resolve(parent);
            }
            let entry = directory.as_ref().map(|directory| directory.stat_child(name));
            if !matches!(&entry, Ok(Ok(entry)) if is_unchanged(expected, entry)) {
                changed.lock().push(*path);
            }
        }
    });
    changed.into_inner()
}
