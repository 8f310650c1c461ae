//! Models a file system at one moment, and what a crash leaves of it. The model promises only what POSIX
//! promises: a rename is atomic, a file's content is durable after an fsync of the file, and a name is
//! durable after an fsync of its directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use super::file::File;
use crate::rng::SeededRng;

/// The number of a file or directory.
pub(super) type Inode = u64;
/// A directory and a name in it.
pub(super) type Name = (Inode, OsString);
/// Names that are set or removed together.
type Change = Vec<(Name, Option<Inode>)>;

const ROOT: Inode = 0;

/// What happens to data that was not synced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// Only the process dies. The page cache keeps the data, and a later power cut may still lose it.
    Killed,
    /// A power cut drops all of the data.
    Dropped,
    /// The disk wrote in another order than the program, so a power cut drops a random choice of the writes.
    Reordered,
    /// Like `Reordered`, and some writes survive only in part.
    Torn,
}

impl Crash {
    /// Prefers the kinds that have many different outcomes.
    pub fn random(rng: &mut SeededRng) -> Crash {
        use Crash::*;
        *rng.pick(&[Killed, Dropped, Reordered, Reordered, Torn, Torn])
    }
}

/// A file system at one moment. The default is empty. Copies are cheap.
#[derive(Clone, Default)]
pub struct Image {
    /// An inode that is not listed here is a directory.
    files: BTreeMap<Inode, Arc<File>>,
    names: Arc<Names>,
    last_inode: Inode,
}

#[derive(Clone, Default)]
struct Names {
    cached: BTreeMap<Name, Inode>,
    durable: BTreeMap<Name, Inode>,
    unsynced: Vec<Change>,
}

fn apply(names: &mut BTreeMap<Name, Inode>, change: &Change) {
    for (name, inode) in change {
        match inode {
            Some(inode) => names.insert(name.clone(), *inode),
            None => names.remove(name),
        };
    }
}

impl Image {
    /// What the next process finds after a crash at this moment.
    pub fn after(&self, crash: Crash, rng: &mut SeededRng) -> Image {
        if crash == Crash::Killed {
            return self.clone();
        }
        let mut names = self.names.durable.clone();
        for change in &self.names.unsynced {
            if crash != Crash::Dropped && rng.one_in(2) {
                apply(&mut names, change);
            }
        }
        let mut files = BTreeMap::new();
        for (inode, file) in names.values().filter_map(|inode| self.files.get_key_value(inode)) {
            let left = match crash {
                Crash::Dropped => file.without_unsynced(),
                _ => file.with_some_unsynced(crash == Crash::Torn, rng),
            };
            files.insert(*inode, Arc::new(left));
        }
        let names = Names {
            cached: names.clone(),
            durable: names,
            unsynced: Vec::new(),
        };
        Image {
            files,
            names: Arc::new(names),
            ..*self
        }
    }

    /// Paths are relative to the root of this file system.
    pub(super) fn find(&self, path: &Path) -> io::Result<Inode> {
        path.iter().try_fold(ROOT, |dir, name| {
            let found = self.names.cached.get(&(dir, name.to_owned()));
            found.copied().ok_or_else(|| ErrorKind::NotFound.into())
        })
    }

    /// Fails if the directory of `path` is missing.
    pub(super) fn name(&self, path: &Path) -> io::Result<Name> {
        let (dir, name) = path
            .parent()
            .zip(path.file_name())
            .ok_or(ErrorKind::InvalidInput)?;
        Ok((self.find(dir)?, name.to_owned()))
    }

    pub(super) fn entries(&self, dir: Inode) -> Vec<OsString> {
        let names = self.names.cached.keys().filter(|(parent, _)| *parent == dir);
        names.map(|(_, name)| name.clone()).collect()
    }

    pub(super) fn file(&self, inode: Inode) -> io::Result<&File> {
        Ok(self.files.get(&inode).ok_or(ErrorKind::IsADirectory)?.as_ref())
    }

    pub(super) fn file_mut(&mut self, inode: Inode) -> io::Result<&mut File> {
        Ok(Arc::make_mut(
            self.files.get_mut(&inode).ok_or(ErrorKind::IsADirectory)?,
        ))
    }

    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<Inode> {
        if self.find(path).is_ok() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        let name = self.name(path)?;
        self.last_inode += 1;
        self.change(vec![(name, Some(self.last_inode))]);
        Ok(self.last_inode)
    }

    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<Inode> {
        let inode = self.create_dir(path)?;
        self.files.insert(inode, Arc::default());
        Ok(inode)
    }

    pub(super) fn change(&mut self, change: Change) {
        let names = Arc::make_mut(&mut self.names);
        apply(&mut names.cached, &change);
        names.unsynced.push(change);
    }

    /// Also stores earlier changes in other directories, if a rename into or out of this directory builds on
    /// them.
    pub(super) fn sync_dir(&mut self, dir: Inode) {
        let names = Arc::make_mut(&mut self.names);
        let mut needed = BTreeSet::new();
        let mut stored = Vec::new();
        let mut left = Vec::new();
        for change in std::mem::take(&mut names.unsynced).into_iter().rev() {
            if change
                .iter()
                .any(|(name, _)| name.0 == dir || needed.contains(name))
            {
                needed.extend(change.iter().map(|(name, _)| name.clone()));
                stored.push(change);
            } else {
                left.insert(0, change);
            }
        }
        for change in stored.iter().rev() {
            apply(&mut names.durable, change);
        }
        names.unsynced = left;
    }
}
