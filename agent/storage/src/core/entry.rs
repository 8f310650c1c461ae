//! The metadata that a scan collects for each directory entry.

use std::collections::{BTreeMap, HashMap};

/// The type of a file, and those properties that cannot change while the file exists.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Kind {
    /// The bits `S_IFMT` of the mode.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Where a symbolic link points.
    #[prost(bytes = "vec", tag = "2")]
    pub target: Vec<u8>,
    /// The number of a device.
    #[prost(uint64, tag = "3")]
    pub device: u64,
}

impl Kind {
    pub const FORMAT: u32 = 0o170_000;
    pub const DIRECTORY: u32 = 0o040_000;
    pub const FILE: u32 = 0o100_000;
    pub const SYMLINK: u32 = 0o120_000;

    pub fn new(format: u32) -> Self {
        Self {
            format,
            ..Self::default()
        }
    }

    pub fn is_directory(&self) -> bool {
        self.format == Self::DIRECTORY
    }

    pub fn is_file(&self) -> bool {
        self.format == Self::FILE
    }
}

/// A timestamp, relative to the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct Time {
    #[prost(sint64, tag = "1")]
    pub seconds: i64,
    #[prost(uint32, tag = "2")]
    pub nanos: u32,
}

/// Identifies a file across all its hard links. File systems reuse inode numbers, so the identity includes
/// the birth time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Inode {
    pub device: u64,
    pub number: u64,
    pub created: Time,
}

/// The values that reveal whether a file has changed. Programs can set `modified`, but not `changed` (the
/// ctime).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    pub inode: Inode,
    /// The size in bytes. It is 0 for everything but regular files.
    pub size: u64,
    pub modified: Time,
    pub changed: Time,
}

#[derive(Clone, Debug, Default)]
pub struct Entry {
    pub kind: Kind,
    pub stamp: Stamp,
    pub accessed: Time,
    /// The permission bits, with setuid, setgid and sticky.
    pub mode: u32,
    pub owner: u32,
    pub group: u32,
    /// The number of hard links.
    pub links: u32,
    pub bytes_on_disk: u64,
}

impl Entry {
    pub fn is_hard_linked(&self) -> bool {
        self.links > 1 && !self.kind.is_directory()
    }
}

/// All entries of a directory tree, by path. A directory comes before its contents.
pub type Tree = BTreeMap<Vec<u8>, Entry>;

/// Estimates the memory, in bytes, that one path takes across all data structures of a transfer pass.
pub fn name_memory(path: &[u8]) -> u64 {
    1024 + 4 * path.len() as u64
}

/// Returns a file number for each path of the tree. Files are numbered from 0, in the order in which they
/// first appear. Hard links share a number.
pub fn number_files(tree: &Tree) -> Vec<usize> {
    let mut linked: HashMap<Inode, (usize, &Kind)> = HashMap::new();
    let mut count = 0;
    let numbers = tree.values().map(|entry| {
        if entry.is_hard_linked() {
            let (number, kind) = *linked.entry(entry.stamp.inode).or_insert((count, &entry.kind));
            // Reuse the number of an earlier path with this inode, unless the two differ in kind. They can
            // differ if the file system reused the inode for a new file during the scan.
            if number < count && *kind == entry.kind {
                return number;
            }
        }
        count += 1;
        count - 1
    });
    numbers.collect()
}
