//! The *replica* is the sender's in-memory model of the target's directory: its names, its files, and the
//! hashes of their blocks.
//!
//! The sender updates the replica with each change that it sends. If the target cannot apply a change, the
//! session ends. So the replica is always accurate in a live session.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use super::blocks::{self, BLOCKS_PER_SPAN, BlockHashes, Hash, SPAN_SIZE};
use super::checksum::{self, Checksum};
use super::entry::{Entry, Inode, Kind, Stamp, Time, name_memory};
use super::wire::{Hashes, ListEntry};
use crate::error::Error;

/// A file of any kind on the target.
#[derive(Debug, Default)]
pub struct File {
    pub kind: Kind,
    pub size: u64,
    pub blocks: BlockHashes,
    /// The file on the source that this file is a copy of.
    pub source: Option<Inode>,
    /// The source file's stamp (inode, size and timestamps) when it was last copied. While the source file
    /// keeps this stamp, both files have the same contents.
    pub synced_stamp: Option<Stamp>,
    /// The source file whose writes the kernel traces, if any. If this is set, the target's copy differs from
    /// the source file only in the parts that the trace reports as written.
    pub tracked: Option<Inode>,
    /// When passes stopped reading the entire file. Since then, they have read only the parts that the
    /// kernel's write trace reports. The clock is `io::tracer::now`.
    pub partly_read_since: Option<Duration>,
    /// The last values sent to the target: the hash of the attributes, and the access time. A write to the
    /// contents resets this field, because the write also updates the target's timestamps and can clear
    /// setuid bits.
    pub attributes: Option<(Hash, Time)>,
    /// Whether the standby has the checksum of the current contents.
    pub has_checksum: bool,
}

impl File {
    pub fn is_current(&self, source: &Entry) -> bool {
        self.synced_stamp == Some(source.stamp)
    }

    /// Whether a pass has nothing to read or send for this file.
    pub fn is_unchanged(&self, source: &Entry) -> bool {
        self.is_current(source)
            && self
                .attributes
                .is_some_and(|(_, accessed)| accessed == source.accessed)
    }

    /// Records a change of the contents, after which the attributes and the checksum must be sent again.
    pub fn mark_changed(&mut self) {
        self.attributes = None;
        self.has_checksum = false;
    }

    /// The checksum of the contents. It is valid only after a pass that has read all changes.
    pub fn checksum(&self) -> Checksum {
        let spans = self.blocks.spans();
        spans.fold(0, |sum, (span, hashes)| {
            sum ^ checksum::span_checksum(self.size, span, hashes)
        })
    }
}

#[derive(Debug, Default)]
pub struct Replica {
    /// For each path, an index into `files`.
    pub names: BTreeMap<Vec<u8>, usize>,
    pub files: Vec<File>,
    /// The estimated memory usage and its limit, in bytes.
    memory: u64,
    limit: u64,
}

impl Replica {
    pub fn new(memory_limit: u64) -> Self {
        Self {
            limit: memory_limit,
            ..Self::default()
        }
    }

    /// Adds a name from the file listing that the target has sent.
    pub fn add_name(&mut self, path: Vec<u8>, listed: ListEntry) -> Result<(), Error> {
        self.account_memory(name_memory(&path) + listed.kind.target.len() as u64, 0)?;
        if listed.file > self.files.len() as u64 || i64::try_from(listed.size).is_err() {
            return Err(Error::Protocol("the number or size of a file is out of range"));
        }
        if listed.file == self.files.len() as u64 {
            self.files.push(File {
                kind: listed.kind,
                size: listed.size,
                ..File::default()
            });
        }
        self.names.insert(path, listed.file as usize);
        Ok(())
    }

    /// Adds block hashes from the file listing that the target has sent.
    pub fn add_hashes(&mut self, listed: &Hashes) -> Result<(), Error> {
        let (hashes, rest) = listed.hashes.as_chunks::<16>();
        let file = self.files.get(listed.file as usize);
        let is_inside = file.is_some_and(|file| listed.span < file.size.div_ceil(SPAN_SIZE));
        if !is_inside || !rest.is_empty() || hashes.len() > BLOCKS_PER_SPAN {
            return Err(Error::Protocol("its hashes do not fit a file"));
        }
        let hashes: Vec<Hash> = hashes.iter().copied().map(Hash::from_le_bytes).collect();
        self.replace_span(listed.file as usize, listed.span, &hashes)
            .map(drop)
    }

    /// Stores the hashes of a span, and returns the earlier ones.
    pub fn replace_span(&mut self, file: usize, span: u64, hashes: &[Hash]) -> Result<Vec<Hash>, Error> {
        let old = self.files[file].blocks.replace(span, hashes);
        self.account_memory(blocks::span_memory(hashes), blocks::span_memory(&old))?;
        Ok(old)
    }

    /// Recomputes the memory usage after names and files have changed.
    pub fn recompute_memory(&mut self) -> Result<(), Error> {
        self.account_memory(self.estimate_memory(), self.memory)
    }

    /// Iterates over all names with their files.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &File)> {
        self.names
            .iter()
            .map(|(path, number)| (path.as_slice(), &self.files[*number]))
    }

    /// Moves `paths` and their files to a new replica, and returns it. `paths` must include all hard links of
    /// a file, or none. The moved files leave empty slots in `files` until the next
    /// [`sync_tree`](super::tree_diff::sync_tree).
    pub fn split_off(&mut self, paths: &BTreeSet<Vec<u8>>) -> Self {
        let mut subset = Self::default();
        let mut numbers = HashMap::new();
        for (path, old) in paths.iter().filter_map(|path| self.names.remove_entry(path)) {
            let new = numbers.entry(old).or_insert_with(|| {
                subset.files.push(std::mem::take(&mut self.files[old]));
                subset.files.len() - 1
            });
            subset.names.insert(path, *new);
        }
        subset.memory = subset.estimate_memory();
        self.memory = self.memory.saturating_sub(subset.memory);
        subset.limit = self.limit.saturating_sub(self.memory);
        subset
    }

    /// Reverses [`Self::split_off`].
    pub fn merge(&mut self, subset: Self) {
        let base = self.files.len();
        self.names.extend(
            subset
                .names
                .into_iter()
                .map(|(path, number)| (path, base + number)),
        );
        self.files.extend(subset.files);
        self.memory += subset.memory;
    }

    fn estimate_memory(&self) -> u64 {
        let names: u64 = self.names.keys().map(|path| name_memory(path)).sum();
        let hashes: u64 = self.files.iter().map(|file| file.blocks.memory()).sum();
        names + hashes
    }

    fn account_memory(&mut self, added: u64, freed: u64) -> Result<(), Error> {
        self.memory = (self.memory + added).saturating_sub(freed);
        if self.memory > self.limit {
            return Err(Error::TooLarge { limit: self.limit });
        }
        Ok(())
    }
}
