//! The names and attributes of all files on a standby. The standby keeps them in this index instead of a real
//! directory tree, so it can change all of them atomically. It also never has to create the source's setuid
//! programs or device files.
//!
//! A name is the number of its root directory, followed by the path inside that directory: `0`, `0/base`,
//! `1/wal`.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::entry::{Kind, name_memory};
use super::path;
use super::wire::{Attributes, Xattr};
use crate::error::Error;

/// Identifies a file across all its hard links. An id is never reused, and is never 0.
pub type Id = u64;

#[derive(Clone, PartialEq, Message)]
pub struct File {
    #[prost(message, required, tag = "1")]
    pub kind: Kind,
    #[prost(uint64, tag = "2")]
    pub size: u64,
    #[prost(message, optional, tag = "3")]
    pub attributes: Option<Attributes>,
    /// The checksum of the contents, from the source (`checksum.rs`). It has no meaning for an empty file.
    #[prost(fixed64, tag = "4")]
    pub checksum: u64,
}

/// The memory that an extended attribute takes in addition to its name and value, in bytes: two vectors, and
/// the allocator's overhead for each.
const XATTR_OVERHEAD: usize = size_of::<Xattr>() + 2 * 32;

impl File {
    /// Estimates the memory, in bytes, that the file's link target and extended attributes take. They count
    /// twice, because the standby holds both the committed index and the next one. [`name_memory`] covers the
    /// fields of fixed size.
    pub fn memory(&self) -> u64 {
        let xattrs = self.attributes.iter().flat_map(|attributes| &attributes.xattrs);
        let bytes = xattrs.map(|xattr| XATTR_OVERHEAD + xattr.name.len() + xattr.value.len());
        2 * (self.kind.target.len() + bytes.sum::<usize>()) as u64
    }
}

/// The names and files of a standby copy. The parent of each name is a directory in the index, so no name
/// traverses a symbolic link.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Index {
    /// The file id of each name. A directory comes before its contents.
    pub names: BTreeMap<Vec<u8>, Id>,
    pub files: BTreeMap<Id, File>,
}

/// The changes that turn one index into another. This is a stored format.
#[derive(Clone, PartialEq, Message)]
pub struct IndexDiff {
    #[prost(message, repeated, tag = "1")]
    names: Vec<Name>,
    #[prost(btree_map = "uint64, message", tag = "2")]
    files: BTreeMap<Id, File>,
    #[prost(uint64, repeated, tag = "3")]
    removed_files: Vec<Id>,
}

#[derive(Clone, PartialEq, Message)]
struct Name {
    #[prost(bytes = "vec", tag = "1")]
    name: Vec<u8>,
    /// The id of the file that the name refers to, or 0 if the name is removed.
    #[prost(uint64, tag = "2")]
    id: Id,
}

/// Returns the name of a path inside the root directory with this number.
pub fn name(dir: usize, path: &[u8]) -> Vec<u8> {
    match path {
        b"" => dir.to_string().into_bytes(),
        _ => path::join(dir.to_string().as_bytes(), path),
    }
}

impl Index {
    /// Iterates over the paths and files of one root directory, starting with the directory itself.
    pub fn dir_entries(&self, dir: usize) -> impl Iterator<Item = (&[u8], Id, &File)> {
        let root = name(dir, b"");
        let skipped = root.len() + 1;
        let end = [&root[..], b"0"].concat();
        self.names.range(root..end).filter_map(move |(name, id)| {
            Some((name.get(skipped..).unwrap_or_default(), *id, self.files.get(id)?))
        })
    }

    pub fn find(&mut self, name: &[u8]) -> Result<(Id, &mut File), Error> {
        let found = self
            .names
            .get(name)
            .and_then(|id| Some((*id, self.files.get_mut(id)?)));
        found.ok_or(Error::Protocol("its file does not exist"))
    }

    /// Adds a name for a file that is in `files`.
    pub fn add_name(&mut self, name: Vec<u8>, id: Id) -> Result<(), Error> {
        let (parent, _) = path::split(&name);
        let has_parent = parent.is_empty() || self.find(parent)?.1.kind.is_directory();
        if !has_parent || self.names.contains_key(&name) {
            return Err(Error::Protocol("its name is taken, or is not in a directory"));
        }
        self.names.insert(name, id);
        Ok(())
    }

    pub fn remove_name(&mut self, name: &[u8]) -> Result<(), Error> {
        let mut inside = self.names.range([name, b"/"].concat()..[name, b"0"].concat());
        if !name.contains(&b'/') || inside.next().is_some() || self.names.remove(name).is_none() {
            return Err(Error::Protocol("its name cannot be removed"));
        }
        Ok(())
    }

    /// Removes the files that have lost all their names, and returns them.
    pub fn remove_unlinked(&mut self) -> Vec<(Id, File)> {
        let named: BTreeSet<Id> = self.names.values().copied().collect();
        self.files.extract_if(.., |id, _| !named.contains(id)).collect()
    }

    /// The total size of all files in bytes, including holes.
    pub fn bytes(&self) -> u64 {
        self.files
            .values()
            .fold(0, |sum, file| sum.saturating_add(file.size))
    }

    /// An estimate of the bytes of memory that the index takes.
    pub fn memory(&self) -> u64 {
        let names = self.names.keys().map(|name| name_memory(name));
        names.chain(self.files.values().map(File::memory)).sum()
    }

    pub fn diff_to(&self, new: &Index) -> IndexDiff {
        let put = new
            .names
            .iter()
            .filter(|(name, id)| self.names.get(*name) != Some(id));
        let gone = self.names.keys().filter(|name| !new.names.contains_key(*name));
        let names = put.chain(gone.map(|name| (name, &0)));
        let files = new
            .files
            .iter()
            .filter(|(id, file)| self.files.get(id) != Some(file));
        let removed = self.files.keys().filter(|id| !new.files.contains_key(id));
        IndexDiff {
            names: names
                .map(|(name, id)| Name {
                    name: name.clone(),
                    id: *id,
                })
                .collect(),
            files: files.map(|(id, file)| (*id, file.clone())).collect(),
            removed_files: removed.copied().collect(),
        }
    }

    pub fn apply(&mut self, difference: IndexDiff) {
        for Name { name, id } in difference.names {
            match id {
                0 => self.names.remove(&name),
                _ => self.names.insert(name, id),
            };
        }
        for id in difference.removed_files {
            self.files.remove(&id);
        }
        self.files.extend(difference.files);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(names: &[(&str, u32)]) -> Result<Index, Error> {
        let mut index = Index::default();
        for (id, (name, format)) in (1..).zip(names) {
            let kind = Kind::new(*format);
            index.files.insert(
                id,
                File {
                    kind,
                    ..File::default()
                },
            );
            index.add_name(name.as_bytes().to_vec(), id)?;
        }
        Ok(index)
    }

    #[test]
    fn rejects_names_below_symlinks_or_without_parent() {
        let root = ("0", Kind::DIRECTORY);
        assert!(index(&[root, ("0/etc", Kind::SYMLINK), ("0/etc/passwd", Kind::FILE)]).is_err());
        assert!(index(&[root, ("0/a/b", Kind::FILE)]).is_err() && index(&[root, root]).is_err());
        let mut index = index(&[root, ("0/a", Kind::DIRECTORY), ("0/a/b", Kind::FILE)]).unwrap();
        let removed =
            ["0/a", "0/a/b", "0/a", "0/a", "0"].map(|name| index.remove_name(name.as_bytes()).is_ok());
        assert_eq!(removed, [false, true, true, false, false]);
    }

    #[test]
    fn dir_entries_lists_only_own_children() {
        let index = index(&["1", "10", "1/a", "10/b", "2"].map(|name| (name, Kind::DIRECTORY))).unwrap();
        let paths: Vec<&[u8]> = index.dir_entries(1).map(|(path, ..)| path).collect();
        assert_eq!(paths, [&b""[..], b"a"]);
    }
}
